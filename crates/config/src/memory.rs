//! The memory of a server, from which the defaults of its budgets follow.
//!
//! Each budget declares its value for 512 MiB. Those values add up to about half of that. The other half is for the
//! program, its tables, and the one request that each I/O thread is building.

/// The memory for which budgets are declared.
const REFERENCE_BYTES: u64 = 512 << 20;
/// From this size on, no budget is lowered.
const AMPLE_BYTES: u64 = 8 << 30;
/// Below this size, a server cannot afford the memory that makes large messages faster.
const TIGHT_BYTES: u64 = 2 << 30;
/// A budget shrinks no further below this size, so that it never becomes zero.
const SMALLEST_BYTES: u64 = 128 << 20;
/// One direction of a socket gets this part of a tight limit: 128 KiB of 512 MiB.
const SOCKET_DIVISOR: u64 = 4096;
/// What a request may have besides the body of its message.
pub(crate) const REQUEST_OVERHEAD_BYTES: u32 = 1 << 20;

/// The memory that one role may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit {
    bytes: u64,
}

impl MemoryLimit {
    /// No limit: every budget has its usual value.
    pub const NONE: MemoryLimit = MemoryLimit { bytes: u64::MAX };

    /// The limit of a process that runs one role.
    pub fn new(bytes: u64) -> MemoryLimit {
        MemoryLimit { bytes }
    }

    /// The share of each of two roles in one process.
    pub fn halved(self) -> MemoryLimit {
        MemoryLimit { bytes: self.bytes / 2 }
    }

    /// A budget in proportion to this limit, but at most its `usual` value.
    pub fn budget<T: Into<u64> + TryFrom<u64> + Ord + Copy>(self, at_512_mib: T, usual: T) -> T {
        if self.bytes >= AMPLE_BYTES {
            return usual;
        }

        let scaled = u128::from(at_512_mib.into()) * u128::from(self.bytes.max(SMALLEST_BYTES));
        let scaled = u64::try_from(scaled / u128::from(REFERENCE_BYTES)).unwrap_or(u64::MAX);
        T::try_from(scaled).map_or(usual, |scaled| scaled.min(usual))
    }

    /// Like [`MemoryLimit::budget`], for a budget that is of no use below its value for 512 MiB.
    pub fn budget_from<T: Into<u64> + TryFrom<u64> + Ord + Copy>(self, at_512_mib: T, usual: T) -> T {
        self.budget(at_512_mib, usual).max(at_512_mib)
    }

    /// Whether memory that no budget counts could exceed the limit: what the allocator keeps, and socket buffers.
    pub fn is_tight(self) -> bool {
        self.bytes < TIGHT_BYTES
    }

    /// What the kernel may buffer in each direction of a client's connection. `None` leaves that to the kernel.
    pub fn socket_buffer_bytes(self) -> Option<usize> {
        self.is_tight().then(|| (self.bytes.max(REFERENCE_BYTES) / SOCKET_DIVISOR) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BrokerSettings, Environment, Properties, ProxySettings};

    const MIB: u64 = 1 << 20;

    fn environment(memory: MemoryLimit) -> Environment {
        Environment { memory, cores: 64, ..Environment::default() }
    }

    #[test]
    fn budgets_follow_the_limit_up_to_their_usual_values() {
        let at = |mib: u64| MemoryLimit::new(mib * MIB);
        for (memory, expected) in [
            (at(0), (1, 32, 8, 8, 1024)),
            (at(512).halved(), (1, 32, 8, 16, 2048)),
            (at(512), (1, 32, 8, 32, 4096)),
            (at(1024), (2, 64, 16, 64, 8192)),
            (at(4096), (8, 96, 64, 256, 32_768)),
            (at(8192), (8, 96, 64, 256, 65_536)),
            (MemoryLimit::NONE.halved(), (8, 96, 64, 256, 65_536)),
        ] {
            let BrokerSettings { server, broker, .. } = BrokerSettings::new(&environment(memory));
            let budgets = (
                server.io_threads,
                server.unfinished_bytes_max / MIB,
                server.outbox_bytes_max / MIB,
                broker.client_bytes_max / MIB,
                server.connections_max,
            );
            assert_eq!(budgets, expected, "{memory:?}");
        }
    }

    #[test]
    fn a_broker_beside_a_proxy_has_smaller_frames_unless_its_messages_need_more() {
        let frame_mib = |limit_mib: u64, pairs: &[(&str, &str)]| {
            let mut settings = BrokerSettings::beside_proxy(&environment(MemoryLimit::new(limit_mib * MIB)));
            settings.load(&Properties::from_pairs("the test", pairs.iter().copied())).unwrap();
            u64::from(settings.server.frame_bytes_max) / MIB
        };
        assert_eq!([frame_mib(512, &[]), frame_mib(1024, &[])], [8, 16]);
        assert_eq!(frame_mib(512, &[("maxMessageSize", "10MiB")]), 11);
        assert_eq!(frame_mib(512, &[("maxMessageSize", "100MiB")]), 16);
        assert_eq!(frame_mib(512, &[("maxMessageSize", "10MiB"), ("frameBytesMax", "8MiB")]), 8);
    }

    #[test]
    fn written_values_apply_under_any_limit() {
        let environment = environment(MemoryLimit::new(512 * MIB));
        let loaded = |pairs: &[(&str, &str)]| {
            let mut settings = ProxySettings::new(&environment);
            settings.load(&Properties::from_pairs("the test", pairs.iter().copied())).unwrap();
            (settings.server.outbox_bytes_max / MIB, u64::from(settings.proxy.grpc_max_inbound_message_size) / MIB)
        };
        assert_eq!(loaded(&[]), (8, 16));
        assert_eq!(loaded(&[("outboxBytesMax", "1GiB")]), (1024, 16));
        assert_eq!(loaded(&[("maxMessageSize", "40MiB")]), (8, 41));
        assert_eq!(loaded(&[("maxMessageSize", "1GiB")]), (8, 130));
        assert_eq!(loaded(&[("maxMessageSize", "40MiB"), ("grpcMaxInboundMessageSize", "8MiB")]), (8, 8));
    }
}
