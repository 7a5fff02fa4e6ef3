//! The slave's side: follows a master. Java: `store/ha/DefaultHAClient.java`.
//!
//! Before each connection, the slave compares its last record with the master's. If they differ, the logs have
//! diverged. TLS (`haTlsMode`) is negotiated first, and then `haSharedSecret` authenticates both sides.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::BufMut as _;
use raptormq_config::backoff::Backoff;
use raptormq_store::{CopyError, EpochError, LogCopy, Term};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::Host;
use crate::options::Intervals;
use crate::rate::Rate;
use crate::secret::{AuthError, Secret};
use crate::standby::{self, SourceKind, Throttle};
use crate::transport::Transport;
use crate::wire::{Decoder, FrameError, FrameReader, Piece};

/// The timeout for connecting, and for each handshake.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before a reconnect. The maximum is that of Java's `closeMasterAndWait`.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(250), max: Duration::from_secs(5) };
/// Longest delay while the master is unreachable. It is short, because a restarted SYNC_MASTER needs its slave.
const BACKOFF_UNREACHABLE_MAX: Duration = Duration::from_secs(1);
/// The initial size of the read buffer.
const READ_BYTES_FIRST: usize = 16 << 10;
/// The size of the read buffer once a read has filled it.
const READ_BYTES: usize = 1 << 20;

/// A slave's master and the state of the connection to it. On a master, no address is set.
pub struct Following {
    master: watch::Sender<Option<String>>,
    is_connected: AtomicBool,
    /// Whether the master sent anything on the connection that ended last.
    pub(crate) has_streamed: AtomicBool,
    /// Set whenever the master has sent something.
    pub(crate) has_read: AtomicBool,
    pub(crate) is_unsteady: AtomicBool,
    last_read_ms: AtomicI64,
    last_write_ms: AtomicI64,
    rate: Rate,
}

/// The state of a slave's connection to its master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FollowingStatus {
    /// The master's address, as host:port of its `haListenPort`.
    pub master: Option<String>,
    /// Whether a connection to the master is open.
    pub is_connected: bool,
    /// The time of the last read, in milliseconds since the Unix epoch; 0 for never.
    pub last_read_ms: i64,
    /// The time of the last write.
    pub last_write_ms: i64,
    /// Bytes read in the last whole second.
    pub bytes_per_second: u64,
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Disconnect {
    #[error("cannot connect: {0}")]
    Connect(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timed out: no data received for {0:?}")]
    TimedOut(Duration),
    #[error("connection closed by peer")]
    Closed,
    #[error("the master has changed")]
    MasterChanged,
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The master has rejected this slave, or a setting of this broker does not allow the connection.
    #[error("{0}")]
    Rejected(String),
    #[error("the commit log has diverged from the master's: {0}")]
    Diverged(String),
    #[error("{0}")]
    Auth(AuthError),
    #[error("{0}")]
    Tls(io::Error),
    #[error("{0}; the data was not appended")]
    Copy(#[from] CopyError),
    #[error("the store has stopped")]
    Stopped,
    #[error(transparent)]
    Epoch(#[from] EpochError),
}

impl Following {
    /// Starts with this master's address, if it is known.
    pub fn new(master: Option<String>) -> Following {
        Following {
            master: watch::Sender::new(master.filter(|address| !address.is_empty())),
            is_connected: AtomicBool::new(false),
            has_streamed: AtomicBool::new(false),
            has_read: AtomicBool::new(false),
            is_unsteady: AtomicBool::new(false),
            last_read_ms: AtomicI64::new(0),
            last_write_ms: AtomicI64::new(0),
            rate: Rate::default(),
        }
    }

    /// Sets the master's address, as host:port of its `haListenPort`. A connection to another master is closed.
    pub fn set_master(&self, address: &str) {
        self.master.send_if_modified(|master| {
            if master.as_deref() == Some(address) {
                return false;
            }
            tracing::info!(from = master.as_deref().unwrap_or("none"), to = address, "master address changed");
            *master = Some(address.to_owned());
            true
        });
    }

    /// Clears the master's address.
    pub fn forget_master(&self) {
        self.master.send_if_modified(|master| {
            let Some(previous) = master.take() else { return false };
            tracing::info!(from = previous.as_str(), "no master to replicate from");
            true
        });
    }

    /// With elections: whether the broker is stalled or was recently, which makes it a last resort as a master.
    pub fn is_unsteady(&self) -> bool {
        self.is_unsteady.load(Ordering::Relaxed)
    }

    /// The current state.
    pub fn status(&self) -> FollowingStatus {
        FollowingStatus {
            master: self.master.borrow().clone(),
            is_connected: self.is_connected.load(Ordering::Acquire),
            last_read_ms: self.last_read_ms.load(Ordering::Acquire),
            last_write_ms: self.last_write_ms.load(Ordering::Acquire),
            bytes_per_second: self.rate.per_second(),
        }
    }
}

/// Replicates from the master for as long as this is polled, and reconnects whenever needed.
pub async fn follow<H: Host>(host: Arc<H>) {
    let mut masters = host.following().master.subscribe();
    let mut last_logged = String::new();
    let mut backoff = BACKOFF.min;
    loop {
        let Some(master) = masters.borrow_and_update().clone() else {
            // The sender lives as long as the host.
            let _ = masters.changed().await;
            continue;
        };

        let before = host.store().log_max_offset();
        // The receiver is cloned so that `masters` does not mark changes as seen. A master that has returned meanwhile
        // then still ends the delay below.
        let end = follow_one(&host, &master, &mut masters.clone()).await;
        let has_grown = host.store().log_max_offset() > before;

        let text = end.to_string();
        // Repeated failures without progress are logged once for each reason.
        let is_expected = matches!(end, Disconnect::Diverged(_)) && host.is_rejoining();
        if !is_expected && (has_grown || text != last_logged) {
            log_disconnect(&master, &end, &text);
        }
        last_logged = text;

        if has_grown {
            backoff = BACKOFF.min;
        } else if matches!(end, Disconnect::Connect(_) | Disconnect::TimedOut(_)) {
            backoff = backoff.min(BACKOFF_UNREACHABLE_MAX);
        }

        if !matches!(end, Disconnect::MasterChanged) {
            // A new master ends the delay early.
            let _ = timeout(backoff, masters.changed()).await;
        }
        backoff = BACKOFF.after(backoff);
    }
}

fn log_disconnect(master: &str, end: &Disconnect, reason: &str) {
    match end {
        Disconnect::Diverged(_)
        | Disconnect::Copy(_)
        | Disconnect::Frame(_)
        | Disconnect::Auth(_)
        | Disconnect::Tls(_) => {
            tracing::error!(master, reason, "cannot replicate from the master; retrying");
        }
        _ => tracing::warn!(master, reason, "cannot replicate from the master; retrying"),
    }
}

/// Compares the logs, and replicates until the connection ends or `masters` names another master.
async fn follow_one<H: Host>(host: &Arc<H>, master: &str, masters: &mut watch::Receiver<Option<String>>) -> Disconnect {
    let checking = async {
        host.prepare_connection().await.map_err(Disconnect::Connect)?;
        host.same_past(master).await.map_err(Disconnect::Diverged)
    };
    let checked = tokio::select! {
        checked = checking => checked,
        _ = masters.changed() => return Disconnect::MasterChanged,
    };
    if let Err(end) = checked {
        return end;
    }

    // Only a different address ends the connection, not a missing address: a stopping master unregisters before it
    // appends its last records. A name server's late response may also bring the same address back.
    let is_another = |known: &Option<_>| known.as_deref().is_some_and(|known| known != master);
    let master_change = async { drop(masters.wait_for(is_another).await) };
    tokio::select! {
        end = replicate(host, master) => end,
        () = master_change => Disconnect::MasterChanged,
    }
}

async fn replicate<H: Host>(host: &Arc<H>, master: &str) -> Disconnect {
    let frames = FrameReader::default();
    let intervals = host.slaves().options.intervals();
    let Err(end) = match connect_without_epoch(&**host, master).await {
        Ok(Transport::Plain(stream)) => Link::new(host, stream, frames, None).run(master, intervals).await,
        Ok(Transport::Boxed(stream)) => Link::new(host, stream, frames, None).run(master, intervals).await,
        Err(end) => return end,
    };
    end
}

async fn connect_without_epoch(host: &impl Host, master: &str) -> Result<Transport, Disconnect> {
    let mut transport = connect(host, master).await?;
    if host.standby().is_some_and(|link| link.source == SourceKind::RaptorMq) {
        let greeting = timeout(CONNECT_TIMEOUT, standby::greet(transport.stream())).await;
        greeting.map_err(|_| Disconnect::TimedOut(CONNECT_TIMEOUT))??;
    }
    Ok(transport)
}

/// Connects to the master, negotiates TLS, and proves `haSharedSecret` or the inner credentials.
pub(crate) async fn connect(host: &impl Host, master: &str) -> Result<Transport, Disconnect> {
    let sends_proof = host.slaves().options.shared_secret.is_empty() && host.master_takes_proof(master).await;

    let connecting = async { TcpStream::connect(host.resolve(master).await?.as_slice()).await };
    let connected = timeout(CONNECT_TIMEOUT, connecting).await;
    let stream = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(Disconnect::Connect)?;
    stream.set_nodelay(true)?;

    let timed_out = |_| Disconnect::TimedOut(CONNECT_TIMEOUT);
    let mut transport = match host.tls() {
        None => Transport::Plain(stream),
        Some(tls) => match timeout(CONNECT_TIMEOUT, tls.connect(stream, master)).await.map_err(timed_out)? {
            Ok(connection) => Transport::of(connection)?,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(Disconnect::Tls(error)),
            Err(error) => return Err(Disconnect::Connect(error)),
        },
    };
    if sends_proof && let Some(passwords) = host.passwords() {
        timeout(CONNECT_TIMEOUT, crate::proof::send(passwords, transport.stream())).await.map_err(timed_out)??;
    }
    authenticate(host, transport).await
}

/// Proves `haSharedSecret`, if it is set.
pub(crate) async fn authenticate(host: &impl Host, mut transport: Transport) -> Result<Transport, Disconnect> {
    if let Some(secret) = Secret::new(&host.slaves().options.shared_secret) {
        let alternate = Secret::new(&host.alternate_secret());
        let proof = timeout(CONNECT_TIMEOUT, secret.authenticate_master(alternate, transport.stream())).await;
        proof.map_err(|_| Disconnect::TimedOut(CONNECT_TIMEOUT))?.map_err(Disconnect::Auth)?;
    }
    Ok(transport)
}

/// A connection to the master.
pub(crate) struct Link<'a, H: Host, S, D> {
    host: &'a Arc<H>,
    stream: S,
    in_epoch: Option<InEpoch>,
    copy: LogCopy,
    /// The last reported offset, and its time.
    reported: i64,
    reported_at: Instant,
    frames: D,
    /// Whether data from this connection has been appended.
    has_appended: bool,
    /// At a standby of RocketMQ: the offset that every report has, whatever has arrived since.
    repeated_report: Option<i64>,
}

/// The additional state of a connection to an elected master.
pub(crate) struct InEpoch {
    pub(crate) term: Arc<Term>,
    /// Where the master's log ended at the handshake. `None` once this log has reached that offset.
    pub(crate) filled_at: Option<i64>,
}

impl<H: Host, S, D> Drop for Link<'_, H, S, D> {
    fn drop(&mut self) {
        let following = self.host.following();
        let was_connected = following.is_connected.swap(false, Ordering::AcqRel);
        following.has_streamed.store(was_connected, Ordering::Relaxed);
    }
}

impl<'a, H: Host, S: AsyncRead + AsyncWrite + Unpin, D: Decoder> Link<'a, H, S, D> {
    pub(crate) fn new(host: &'a Arc<H>, stream: S, frames: D, in_epoch: Option<InEpoch>) -> Self {
        let copy = match &in_epoch {
            Some(InEpoch { term, .. }) => host.store().log_copy_in(term.clone()),
            None => host.store().log_copy(),
        };
        let repeated_report = match host.standby().map(|link| link.source) {
            Some(SourceKind::RocketMq { log_start }) if copy.next() == 0 => Some(log_start),
            Some(SourceKind::RocketMq { .. }) => Some(copy.next()),
            Some(SourceKind::RaptorMq) | None => None,
        };

        Link {
            host,
            stream,
            in_epoch,
            copy,
            reported: -1,
            reported_at: Instant::now(),
            frames,
            has_appended: false,
            repeated_report,
        }
    }

    pub(crate) async fn run(
        &mut self,
        master: &str,
        intervals: Intervals,
    ) -> Result<std::convert::Infallible, Disconnect> {
        let Intervals { heartbeat, timeout: read_timeout } = intervals;
        let following = self.host.following();
        let from = self.host.store().log_max_offset();
        self.report_progress().await?;

        let mut buffer = Vec::with_capacity(READ_BYTES_FIRST);
        let mut last_read_at = Instant::now();
        let mut throttle = self.host.standby().map(|_| Throttle::new());
        let mut read_bytes_max = usize::MAX;
        loop {
            let mut space = (&mut buffer).limit(read_bytes_max);
            let count = match timeout_at(self.reported_at + heartbeat, self.stream.read_buf(&mut space)).await {
                Ok(read) => read?,
                Err(_) if last_read_at.elapsed() >= read_timeout => return Err(Disconnect::TimedOut(read_timeout)),
                Err(_) => {
                    // Repeat the last report as a heartbeat.
                    self.report(self.reported).await?;
                    continue;
                }
            };
            if count == 0 {
                return Err(Disconnect::Closed);
            }

            following.is_connected.store(true, Ordering::Release);
            following.has_read.store(true, Ordering::Relaxed);
            last_read_at = Instant::now();
            following.last_read_ms.store(self.host.now_ms(), Ordering::Release);
            following.rate.add(count as u64);

            self.append_frames(&mut buffer)?;
            buffer.clear();
            if count == buffer.capacity() {
                buffer.reserve_exact(READ_BYTES);
            }

            let has_advanced = self.report_progress().await?;
            if has_advanced && !self.has_appended {
                self.has_appended = true;
                tracing::info!(master, from, "replicating from the master");
            }

            if let Some(throttle) = &mut throttle {
                read_bytes_max = throttle.wait(&**self.host, count).await;
                // A large record may take longer than the source waits for a report.
                if self.reported_at.elapsed() >= heartbeat {
                    self.report(self.reported).await?;
                }
            }
        }
    }

    /// Appends the received frames. Consecutive payloads are first joined in place, because frames are small and each
    /// append is a system call.
    fn append_frames(&mut self, bytes: &mut [u8]) -> Result<(), Disconnect> {
        // The range of `bytes` to append next, and its log offset.
        let mut joined = 0..0;
        let mut start = 0;

        let mut at = 0;
        let result = loop {
            let mut rest = &bytes[at..];
            let piece = self.frames.decode(&mut rest);
            at = bytes.len() - rest.len();
            match piece {
                Ok(Some(Piece::Bytes(log_offset, piece))) => {
                    let range = at - piece.len()..at;
                    if joined.is_empty() {
                        joined = range;
                        start = log_offset;
                    } else {
                        let end = joined.end + range.len();
                        bytes.copy_within(range, joined.end);
                        joined.end = end;
                    }
                }
                Ok(Some(Piece::Begin(log_offset))) => {
                    let follows = !joined.is_empty() && start.saturating_add(joined.len() as i64) == log_offset;
                    if !follows {
                        self.append(start, &bytes[std::mem::take(&mut joined)])?;
                        self.check_offset(log_offset)?;
                    }
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(error.into()),
            }
        };

        self.append(start, &bytes[joined])?;
        if let Some(InEpoch { term, .. }) = &self.in_epoch
            && let Some(confirmed) = self.frames.confirmed()
        {
            self.host.store().confirm(term, confirmed);
        }
        result
    }

    fn append(&mut self, log_offset: i64, bytes: &[u8]) -> Result<(), Disconnect> {
        if bytes.is_empty() {
            return Ok(());
        }
        let host = self.host;
        let mut arrived = |arrivals: &[raptormq_store::Arrival<'_>]| host.arrived(arrivals);
        Ok(host.store().append_copy(&mut self.copy, log_offset, bytes, &mut arrived)?)
    }

    /// Checks that a frame continues this log. Heartbeats carry an offset, too.
    fn check_offset(&self, log_offset: i64) -> Result<(), Disconnect> {
        let expected = self.copy.next();
        if expected != 0 && log_offset != expected {
            return Err(CopyError::Elsewhere { expected, got: log_offset }.into());
        }
        Ok(())
    }

    /// Reports the end of this log if it has advanced since the last report. Returns whether a report was sent.
    async fn report_progress(&mut self) -> Result<bool, Disconnect> {
        let store = self.host.store();
        let end = store.log_max_offset();
        if end <= self.reported {
            return Ok(false);
        }

        if self.host.slaves().options.is_sync_flush {
            store.flush_soon();
            store.watermarks().flushed.reached(end).await.map_err(|_| Disconnect::Stopped)?;
        } else if self.in_epoch.is_some() && self.host.take_sync_request() {
            let host = Arc::clone(self.host);
            #[allow(clippy::disallowed_methods, reason = "one call at a time, in a pool that the host bounds")]
            let syncing = tokio::task::spawn_blocking(move || host.store().sync_log());
            syncing.await.map_err(|_| Disconnect::Stopped)??;
        }

        self.report(end).await?;
        Ok(true)
    }

    async fn report(&mut self, log_offset: i64) -> Result<(), Disconnect> {
        if let Some(InEpoch { term, filled_at }) = &mut self.in_epoch {
            if term.is_over() {
                // The offset may be that of another master's records.
                return Err(Disconnect::MasterChanged);
            }
            if filled_at.is_some_and(|filled_at| log_offset >= filled_at) {
                *filled_at = None;
                self.host.store().note_filled(term)?;
            }
        }

        let report = self.repeated_report.unwrap_or(log_offset);
        self.stream.write_all(D::report(report).as_ref()).await?;
        self.reported = log_offset;
        self.reported_at = Instant::now();
        self.host.following().last_write_ms.store(self.host.now_ms(), Ordering::Release);
        Ok(())
    }
}
