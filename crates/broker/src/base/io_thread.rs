//! Keeps work that grows with the broker's state off the I/O threads, where it would delay sends.

use std::rc::Rc;

thread_local! {
    static SERVICES: Rc<()> = Rc::default();
}

/// Marks the current thread as an I/O thread until it is dropped.
pub(crate) struct IoThreadMark {
    _service: Rc<()>,
}

pub(crate) fn mark() -> IoThreadMark {
    IoThreadMark { _service: SERVICES.with(Rc::clone) }
}

/// For a function that visits a whole table. In a debug build, every test checks this.
#[track_caller]
pub(crate) fn assert_off_io_thread() {
    debug_assert!(
        !SERVICES.try_with(Rc::strong_count).is_ok_and(|count| count > 1),
        "an I/O thread must not walk a table; give the request a pool in request/dispatch.rs"
    );
}
