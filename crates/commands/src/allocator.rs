//! Returns the free memory of the binary's allocator, mimalloc, to the operating system.

use std::convert::Infallible;
use std::time::Duration;

const PURGE_INTERVAL: Duration = Duration::from_secs(5);
/// A size for which mimalloc creates a page of its own.
const OWN_PAGE_BYTES: usize = 1 << 20;

/// Returns free memory to the operating system for as long as this is polled.
///
/// mimalloc releases the pages of all threads that have been free for a second, but only checks for them when a thread
/// frees another page. A server that falls idle after a burst would keep its peak size, so this frees a page regularly.
/// The page is never written.
pub(crate) async fn purge_regularly() -> Infallible {
    loop {
        tokio::time::sleep(PURGE_INTERVAL).await;
        drop(std::hint::black_box(Vec::<u8>::with_capacity(OWN_PAGE_BYTES)));
    }
}
