//! Reads that must not block an I/O thread, and reads that may.

/// Whether a read may block on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// Read only from memory, and return `WouldBlock` otherwise.
    Memory,
    /// Read from disk if necessary.
    Disk,
}
