//! The system calls that differ between operating systems. `linux` and `portable` have the same functions.
//!
//! Syncs are not among them: on macOS, where `fsync` leaves data in the drive's cache, the standard library's
//! `sync_all` and `sync_data` use `F_FULLFSYNC`.

use std::sync::LazyLock;

#[cfg(target_os = "linux")]
mod linux;
// Its tests also run on Linux.
#[cfg(any(test, not(target_os = "linux")))]
mod portable;

#[cfg(target_os = "linux")]
pub(super) use self::linux::*;
#[cfg(not(target_os = "linux"))]
pub(super) use self::portable::*;

/// Bytes of memory: the machine's, or the limit of this process's container or service if that is less.
pub(crate) static MEMORY_BYTES: LazyLock<i64> = LazyLock::new(memory_bytes);
