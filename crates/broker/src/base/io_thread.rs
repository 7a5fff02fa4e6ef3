//! Keeps work that grows with the broker's state off the I/O threads, where it would delay sends.

/// For a function that visits a whole table. In a debug build, every test checks this.
#[track_caller]
pub(crate) fn assert_off_io_thread() {
    debug_assert!(
        !std::thread::current().name().is_some_and(|name| name.starts_with("broker-io")),
        "an I/O thread must not walk a table; give the request a pool in request/dispatch.rs"
    );
}
