//! Replication settings. The comments name the configuration keys.

use std::time::Duration;

/// Smallest and largest frame. A Java slave's read buffer is 4 MiB.
const FRAME_BYTES: std::ops::RangeInclusive<usize> = 1024..=(2 << 20);
/// Shortest interval and timeout. With less, connections would be busy with heartbeats alone.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// Settings of both sides.
#[derive(Clone, Debug)]
pub struct Options {
    /// An idle connection sends an empty frame or a report at this interval (`haSendHeartbeatInterval`).
    pub heartbeat_interval: Duration,
    /// A connection that receives nothing for this long is closed (`haHousekeepingInterval`).
    pub housekeeping_interval: Duration,
    /// Maximum size of a frame (`haTransferBatchSize`).
    pub frame_bytes: usize,
    /// Maximum bytes per second to a slave (`haFlowControlEnable`, `maxHaTransferByteInSecond`).
    pub bytes_per_second_max: Option<u64>,
    /// A slave that lags by fewer bytes than this is in sync (`haMaxGapNotInSync`).
    pub gap_max: i64,
    /// Maximum number of open connections (`haConnectionsMax`).
    pub connections_max: usize,
    /// The secret that both sides must know. It must be empty if a peer is a Java broker (`haSharedSecret`).
    pub shared_secret: String,
    /// A slave reports, and a master without epochs sends, only data that it has flushed (`flushDiskType` is
    /// `SYNC_FLUSH`).
    pub is_sync_flush: bool,
    /// Sends wait until slaves have the message (`brokerRole` is `SYNC_MASTER` or not set), so frames that they wait
    /// for are never delayed for batching.
    pub sends_wait: bool,
}

/// The part of [`Options`] that can change while connections are open.
#[derive(Clone, Copy)]
pub(crate) struct Flow {
    pub(crate) frame_bytes: usize,
    pub(crate) bytes_per_second_max: Option<u64>,
    pub(crate) sends_wait: bool,
}

/// The timing of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Intervals {
    /// See [`Options::heartbeat_interval`].
    pub(crate) heartbeat: Duration,
    /// See [`Options::housekeeping_interval`].
    pub(crate) timeout: Duration,
}

impl Options {
    pub(crate) fn intervals(&self) -> Intervals {
        Intervals { heartbeat: self.heartbeat_interval, timeout: self.housekeeping_interval }
    }

    pub(crate) fn flow(&self) -> Flow {
        let Options { frame_bytes, bytes_per_second_max, sends_wait, .. } = *self;
        Flow { frame_bytes, bytes_per_second_max, sends_wait }
    }

    /// Clamps the frame size and the intervals to usable values.
    pub(crate) fn checked(mut self) -> Options {
        self.frame_bytes = self.frame_bytes.clamp(*FRAME_BYTES.start(), *FRAME_BYTES.end());
        self.heartbeat_interval = self.heartbeat_interval.max(INTERVAL_MIN);
        self.housekeeping_interval = self.housekeeping_interval.max(INTERVAL_MIN);
        self
    }
}
