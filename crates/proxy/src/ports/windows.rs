//! Adjusts a connection's flow-control windows while some of its requests wait for memory.
//!
//! A waiting request fills the window of its stream, so those windows shrink as the waiting data grows. They shrink no
//! further than necessary, because HTTP/2 has one setting for all streams. Waiting data also uses up the window of the
//! connection, which therefore grows, so that other calls can go on.

use std::sync::atomic::Ordering::Relaxed;

use crate::connection::{Connection, Use};

/// The window per call is halved for each such part of the connection's share that is withheld, down to 32 KiB.
const SHARE_PARTS: usize = 4;
const HALVINGS_MAX: usize = 5;
const STREAM_BYTES_MIN: u32 = 32 << 10;
/// Well below the limit of HTTP/2.
const EXTENSION_BYTES_MAX: usize = 1 << 30;

/// The sizes that `h2` has been given.
pub(super) struct Windows {
    /// The usual window for requests, per call and per connection.
    usual_bytes: u32,
    stream_bytes: u32,
    connection_bytes: u32,
}

impl Windows {
    pub(super) fn new(usual_bytes: u32) -> Windows {
        Windows { usual_bytes, stream_bytes: usual_bytes, connection_bytes: usual_bytes }
    }

    /// Returns whether `h2` has new frames to write.
    pub(super) fn adjust<T>(
        &mut self,
        h2: &mut h2::server::Connection<T, bytes::Bytes>,
        connection: &Connection,
    ) -> bool
    where
        T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    {
        let (before, withheld) = ((self.stream_bytes, self.connection_bytes), connection.bytes(Use::Withheld));
        let halvings = (withheld / (connection.share_bytes() / SHARE_PARTS)).min(HALVINGS_MAX);
        let stream_bytes = (self.usual_bytes >> halvings).max(STREAM_BYTES_MIN);
        // This fails until the client has acknowledged the previous settings.
        if stream_bytes != self.stream_bytes && h2.set_initial_window_size(stream_bytes).is_ok() {
            self.stream_bytes = stream_bytes;
        }
        // Requests with reservations must be able to finish, even while memory is scarce.
        let is_extended = connection.bytes(Use::Expected) > 0
            || (connection.is_authenticated.load(Relaxed) && !connection.is_memory_scarce());
        let extension = if is_extended { withheld.min(EXTENSION_BYTES_MAX) } else { 0 };
        let connection_bytes = self.usual_bytes + extension as u32;
        if std::mem::replace(&mut self.connection_bytes, connection_bytes) != connection_bytes {
            h2.set_target_window_size(connection_bytes);
        }
        before != (self.stream_bytes, self.connection_bytes)
    }

    /// Whether the windows are not the usual ones, so that a change may be outstanding.
    pub(super) fn are_adjusted(&self) -> bool {
        (self.stream_bytes, self.connection_bytes) != (self.usual_bytes, self.usual_bytes)
    }
}
