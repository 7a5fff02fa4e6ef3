//! Limits the memory of the large transaction checks that producers have not read yet. Each is a copy of its message.

use raptormq_remoting::Connection;

use crate::core::Core;

/// A check up to this size never waits for other producers.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// The limit, as a multiple of `outboxBytesMax`.
const OUTBOX_COUNT_MAX: u64 = 4;

/// The large checks that have made their connections congested, with their sizes.
#[derive(Default)]
pub(super) struct UnreadChecks(Vec<(Connection, usize)>);

impl UnreadChecks {
    /// Whether a check of this size may be sent now.
    pub(super) fn has_capacity(&mut self, core: &Core, bytes: usize) -> bool {
        if bytes <= SMALL_BYTES_MAX {
            return true;
        }

        self.forget_read();
        let unread_bytes: usize = self.0.iter().map(|(_, bytes)| bytes).sum();
        (unread_bytes as u64) < core.settings().server.outbox_bytes_max * OUTBOX_COUNT_MAX
    }

    /// Records a check that was queued on this connection.
    pub(super) fn add(&mut self, connection: &Connection, bytes: usize) {
        if bytes > SMALL_BYTES_MAX {
            self.0.push((connection.clone(), bytes));
        }
    }

    pub(super) fn forget_read(&mut self) {
        self.0.retain(|(connection, _)| !connection.is_closed() && connection.is_congested());
    }
}
