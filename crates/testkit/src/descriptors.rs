//! Keeps the tests of one program within its limit of open files, which is often 1,024.

use std::sync::LazyLock;

use parking_lot::{Condvar, Mutex};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Enough for a test with a group of brokers, their controllers and its clients.
const FILES_PER_TEST: u64 = 320;
/// A lower soft limit is raised to this, as far as the hard limit allows.
const FILES_WANTED: u64 = 8192;

static FREE_SHARES: LazyLock<Mutex<u64>> = LazyLock::new(|| Mutex::new((raised_limit() / FILES_PER_TEST).max(1)));
static RETURNED: Condvar = Condvar::new();

/// Waits until the calling test has a share of the open files. It keeps that until its thread ends.
pub(crate) fn reserve() {
    thread_local!(static SHARE: Share = Share::take());
    // A test's thread is named after its path. A thread that the test has started must not wait for a second share.
    if std::thread::current().name().is_some_and(|name| name.contains("::")) {
        SHARE.with(|_| ());
    }
}

struct Share;

impl Share {
    fn take() -> Share {
        let mut free = FREE_SHARES.lock();
        RETURNED.wait_while(&mut free, |free| *free == 0);
        *free -= 1;
        Share
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        *FREE_SHARES.lock() += 1;
        RETURNED.notify_one();
    }
}

fn raised_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let current = limit.current.unwrap_or(u64::MAX);
    let wanted = current.max(FILES_WANTED).min(limit.maximum.unwrap_or(u64::MAX));
    setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit }).map_or(current, |()| wanted)
}
