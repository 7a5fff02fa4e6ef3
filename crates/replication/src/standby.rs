//! A standby in another cluster. It receives the log as a slave does, but its source never counts it or waits for it.
//!
//! After TLS and `haSharedSecret`, a standby sends [`GREETING`]. A source with a configured role repeats it, and one in
//! controller mode continues with the usual [hello](crate::hello). Earlier releases reject the greeting, so no source can mistake a standby for a slave.
//!
//! RocketMQ counts every connection as a slave. A standby therefore repeats its first report there, and so acknowledges
//! nothing that it receives.

use std::net::SocketAddr;
use std::time::Duration;

use raptormq_controller::Connection;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, sleep_until};

use crate::Host;
use crate::fetcher::Fetcher;
use crate::frames::Encoder;
use crate::master::{self, Disconnect, Reports};
use crate::options::Intervals;
use crate::slaves::ConnectedSlave;

/// Negative, so that it cannot be mistaken for a report.
pub(crate) const GREETING: i64 = i64::from_be_bytes(*b"RaptorSB") | i64::MIN;

/// How long a write to a standby may make no progress. A throttled standby empties the socket's buffers slowly.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);
/// A throttled standby reads what it may read in one second in this many parts.
const READS_PER_SECOND: u64 = 10;

/// How a standby copies its source's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StandbyLink {
    /// The server from which the log is read.
    pub source: SourceKind,
    /// `standbyBytesPerSecond`.
    pub bytes_per_second_max: Option<u64>,
}

/// The implementation of a standby's source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceKind {
    /// A master of RaptorMQ.
    RaptorMq,
    /// A broker of RocketMQ.
    RocketMq {
        /// Where an empty standby begins. For the offset 0, RocketMQ would skip to its last file.
        log_start: i64,
    },
}

/// At a standby: tells a source with a configured role that this connection is not a slave's.
pub(crate) async fn greet(stream: &mut dyn Connection) -> std::io::Result<()> {
    stream.write_i64(GREETING).await?;
    match stream.read_i64().await {
        Ok(GREETING) => Ok(()),
        _ => Err(std::io::Error::other(
            "no response to a standby's greeting; see the source's log, because haSharedSecret or haTlsMode may differ",
        )),
    }
}

/// At a source: streams the log from the offset `from` on, until the connection ends.
pub(crate) async fn serve<H: Host>(
    fetcher: &Fetcher<H>,
    address: SocketAddr,
    from: i64,
    (mut reports, mut writer): (Reports<impl AsyncRead + Unpin>, impl AsyncWrite + Unpin),
    (encoder, heartbeat): (impl Encoder, Duration),
) -> Disconnect {
    let host = &fetcher.host;
    let read_timeout = host.slaves().options.housekeeping_interval;
    let intervals = Intervals { heartbeat, timeout: WRITE_TIMEOUT };

    // No send waits for a standby, so it gets the log in batches.
    let standby = ConnectedSlave::new(address, from);
    standby.set_surplus(true);

    tracing::info!(standby = %address, from, "standby connected");
    let end = tokio::select! {
        biased;
        end = master::read(host, &mut reports, read_timeout, |_| Ok(())) => end,
        end = master::write(fetcher, &mut writer, &standby, from, (encoder, intervals)) => end,
    };
    tracing::info!(standby = %address, reason = %end, "standby disconnected");
    end
}

/// Limits how fast a standby reads. TCP then slows the source down.
pub(crate) struct Throttle {
    next_read_at: Instant,
}

impl Throttle {
    pub(crate) fn new() -> Throttle {
        Throttle { next_read_at: Instant::now() }
    }

    /// Waits until the `last_read_bytes` are paid for, and returns the size limit of the next read.
    pub(crate) async fn wait(&mut self, host: &impl Host, last_read_bytes: usize) -> usize {
        let Some(rate) = host.standby().and_then(|link| link.bytes_per_second_max) else { return usize::MAX };

        // An idle link saves up no more than one read.
        let earliest = Instant::now() - Duration::from_millis(1000 / READS_PER_SECOND);
        let cost = Duration::from_secs_f64(last_read_bytes as f64 / rate as f64).min(Duration::from_secs(1));
        self.next_read_at = self.next_read_at.max(earliest) + cost;
        sleep_until(self.next_read_at).await;

        usize::try_from(rate.div_ceil(READS_PER_SECOND)).unwrap_or(usize::MAX)
    }
}
