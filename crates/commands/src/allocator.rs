//! Returns the free memory of the binary's allocator, mimalloc, to the operating system.

use std::convert::Infallible;
use std::time::Duration;

use crate::machine;

/// The milliseconds for which mimalloc keeps free memory. It reads them when the process starts.
const PURGE_DELAY: &str = "MIMALLOC_PURGE_DELAY";
const PURGE_INTERVAL: Duration = Duration::from_secs(5);
/// A size for which mimalloc creates a page of its own.
const OWN_PAGE_BYTES: usize = 1 << 20;

/// Under a tight memory limit, starts the process again with an allocator that returns free memory at once. No budget
/// counts that memory, and a second's worth of large requests can exceed the limit. Returns a warning if that fails.
pub(crate) fn follow_memory_limit() -> Result<(), String> {
    if !machine::memory().is_tight() || std::env::var_os(PURGE_DELAY).is_some() {
        return Ok(());
    }

    let error = machine::restart_with(PURGE_DELAY, "0");
    Err(format!("cannot restart with {PURGE_DELAY}=0 ({error}); set it, or large messages can exceed the memory limit"))
}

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
