//! The master's side of a connection.
//!
//! The appended watermark drives the stream. An append wakes the stream only after releasing the log's lock. A slow
//! slave is served from the log later, by a thread that may wait for the disk.
//!
//! A wake-up for each append can cost more than sending the bytes. Two kinds of slaves are therefore served at
//! intervals: a busy asynchronous slave (`STREAM_BYTES_PER_SECOND`), and a slave that the majority does not need
//! (`SURPLUS_INTERVAL`).

use std::convert::Infallible;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use raptormq_store::{ReadError, Watermark};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::fetcher::Fetcher;
use crate::frames::{Classic, Encoder, Frames};
use crate::options::Intervals;
use crate::port::{self, Port, Slot};
use crate::rejections::Rejection;
use crate::slaves::ConnectedSlave;
use crate::transport::Transport;
use crate::wire::last_report;
use crate::{Host, hello, secret, standby};

/// Maximum size of one write, which may contain several frames.
const WRITE_BYTES: usize = 512 << 10;
/// Above this rate, an asynchronous slave gets the log once per millisecond instead of after each append.
/// Otherwise wake-ups would dominate the cost on both sides, and take CPU time from producers.
const STREAM_BYTES_PER_SECOND: u64 = 8 << 20;
/// The interval between writes to a slave that the majority does not need. It saves that slave most wake-ups and syncs.
/// If another slave stalls, sends wait this long once.
const SURPLUS_INTERVAL: Duration = Duration::from_millis(10);
/// A sleep of this length lasts until the next tick of the runtime's clock, which counts whole milliseconds.
const TICK: Duration = Duration::from_nanos(1);

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Disconnect {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timed out: no data received for {0:?}")]
    TimedOut(Duration),
    #[error("connection closed by peer")]
    Closed,
    /// The master cannot serve this slave.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error("the store is closed")]
    Stopped,
    #[error("the epoch has ended")]
    EpochEnded,
    #[error("the slave has opened a newer connection")]
    Replaced,
}

/// Serves slaves for as long as this is polled, on a single-threaded runtime.
///
/// # Errors
/// A listener cannot be used.
pub async fn serve<H: Host>(host: Arc<H>, listeners: Vec<std::net::TcpListener>) -> io::Result<()> {
    let ports = listeners.into_iter().map(Port::tcp).collect::<io::Result<_>>()?;
    let fetcher = Arc::new(Fetcher::new(host.clone()));
    port::serve(host, ports, move |slot, transport| serve_connection(fetcher.clone(), slot, transport)).await;
    Ok(())
}

async fn serve_connection<H: Host>(fetcher: Arc<Fetcher<H>>, slot: Slot, transport: Transport) {
    let host = &*fetcher.host;
    let (mut transport, head) = match port::admit(host, &slot, transport).await {
        Ok(admitted) => admitted,
        Err(Disconnect::Rejected(rejection)) => {
            host.slaves().rejections.log(slot.address, &rejection);
            return;
        }
        Err(_) => return,
    };

    let end = match &mut transport {
        Transport::Plain(stream) => {
            let (reader, writer) = stream.split();
            serve_slave(&fetcher, &slot, head, (reader, writer), false).await
        }
        Transport::Boxed(stream) => {
            let (reader, writer) = tokio::io::split(stream);
            serve_slave(&fetcher, &slot, head, (reader, writer), true).await
        }
    };

    if let Disconnect::Rejected(rejection) = end {
        if matches!(rejection, Rejection::WriteTimeout(_)) {
            transport.reset();
        }
        host.slaves().rejections.log(slot.address, &rejection);
    }
}

async fn serve_slave<H: Host>(
    fetcher: &Fetcher<H>,
    slot: &Slot,
    head: Option<i64>,
    (reader, mut writer): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    is_encrypted: bool,
) -> Disconnect {
    let host = &fetcher.host;
    let address = slot.address;
    let slaves = host.slaves();
    let intervals = slaves.options.intervals();

    let mut reports = Reports::new(reader);
    let first = match head {
        Some(head) => Ok(head),
        None => reports.next(intervals.timeout).await,
    };
    let first = match first {
        Ok(first) => first,
        Err(end) => {
            tracing::debug!(peer = %address, reason = %end, "connection closed before the slave reported its offset");
            return end;
        }
    };
    slot.mark_active();
    if first == standby::GREETING {
        let Err(end) = serve_standby(fetcher, slot, reports, writer).await;
        return end;
    }

    let store = host.store();
    let from = match start_offset(store, first) {
        // Any file may have a backlog, because a broker does not know all of its consumers.
        Ok(_) if first == 0 && host.sends_whole_log() => store.log_min_offset(),
        Ok(from) => from,
        Err(rejection) => return rejection.into(),
    };

    tracing::info!(slave = %address, has = first, from, tls = is_encrypted, "slave connected");
    let registration = slaves.add(address, first.min(from));
    let record = |has| {
        slaves.acknowledge(&registration.slave, has);
        registration.review(stored(host).value());
    };
    record(first);

    let acknowledge = |has| {
        record(has);
        Ok(())
    };
    let end = tokio::select! {
        end = read(host, &mut reports, intervals.timeout, acknowledge) => end,
        end = write(fetcher, &mut writer, &registration.slave, from, (Classic, intervals)) => end,
    };
    tracing::info!(slave = %address, reason = %end, "slave disconnected");
    end
}

/// Serves a standby that has sent its greeting. An empty standby always gets the whole log.
async fn serve_standby<H: Host>(
    fetcher: &Fetcher<H>,
    slot: &Slot,
    mut reports: Reports<impl AsyncRead + Unpin>,
    mut writer: impl AsyncWrite + Unpin,
) -> Result<Infallible, Disconnect> {
    let store = fetcher.host.store();
    let intervals = fetcher.host.slaves().options.intervals();
    writer.write_i64(standby::GREETING).await?;

    let from = match reports.next(intervals.timeout).await? {
        0 => store.log_min_offset(),
        has => start_offset(store, has)?,
    };
    Err(standby::serve(fetcher, slot.address, from, (reports, writer), (Classic, intervals.heartbeat)).await)
}

/// The offset from which to serve a slave whose log ends at `has`.
pub(crate) fn start_offset(store: &raptormq_store::Store, has: i64) -> Result<i64, Rejection> {
    let min = store.log_min_offset();
    let max = store.log_max_offset();
    match has {
        // Any file may have pending messages, and those are not in the bucket.
        0 if store.keeps_pending() && store.has_archive() => Ok(min),
        // An empty slave starts at the last file, as in RocketMQ. It starts earlier if older files have waiting timer
        // messages, or records that are not archived yet.
        0 => {
            let needed_from = store.log_last_file_start().min(store.archived_to()).min(store.retained_from());
            Ok(file_start(store, needed_from))
        }
        has if secret::is_greeting(has) => Err(Rejection::ExpectsSecret),
        hello::GREETING => Err(Rejection::ExpectsControllerMode),
        has if has < 0 => Err(Rejection::Negative(has)),
        has if has > max => Err(Rejection::Ahead { has, max }),
        has if has < min => Err(Rejection::Deleted { has, min }),
        has => Ok(has),
    }
}

/// The start of the file that has this offset, or of the log if that file is deleted.
fn file_start(store: &raptormq_store::Store, log_offset: i64) -> i64 {
    (log_offset - log_offset % store.log_file_bytes() as i64).max(store.log_min_offset())
}

/// Reads a slave's reports.
pub(crate) struct Reports<R> {
    reader: R,
    buffer: [u8; 4096],
    filled: usize,
    decode: DecodeReports,
}

/// Returns the last complete report, and the number of bytes consumed.
type DecodeReports = fn(&[u8]) -> Option<(i64, usize)>;

impl<R: AsyncRead + Unpin> Reports<R> {
    pub(crate) fn new(reader: R) -> Reports<R> {
        Reports::decoded_by(reader, last_report)
    }

    pub(crate) fn decoded_by(reader: R, decode: DecodeReports) -> Reports<R> {
        Reports { reader, buffer: [0; 4096], filled: 0, decode }
    }

    /// Waits for at least one complete report, and returns the newest.
    pub(crate) async fn next(&mut self, read_timeout: Duration) -> Result<i64, Disconnect> {
        loop {
            let read = timeout(read_timeout, self.reader.read(&mut self.buffer[self.filled..]));
            match read.await.map_err(|_| Disconnect::TimedOut(read_timeout))?? {
                0 => return Err(Disconnect::Closed),
                count => self.filled += count,
            }

            if let Some((log_offset, used)) = (self.decode)(&self.buffer[..self.filled]) {
                self.buffer.copy_within(used..self.filled, 0);
                self.filled -= used;
                return Ok(log_offset);
            }
        }
    }
}

/// Validates each report and passes it to `acknowledge`.
pub(crate) async fn read<H: Host>(
    host: &Arc<H>,
    reports: &mut Reports<impl AsyncRead + Unpin>,
    read_timeout: Duration,
    acknowledge: impl Fn(i64) -> Result<(), Disconnect>,
) -> Disconnect {
    loop {
        let acknowledged = match reports.next(read_timeout).await {
            Ok(has) if has < 0 => return Rejection::Negative(has).into(),
            Ok(has) if has > host.store().log_max_offset() => return Rejection::Beyond(has).into(),
            Ok(has) => acknowledge(has),
            Err(end) => return end,
        };
        if let Err(end) = acknowledged {
            return end;
        }
    }
}

/// Streams the log to a slave, starting at `from`, until the connection ends.
pub(crate) async fn write<H: Host>(
    fetcher: &Fetcher<H>,
    writer: &mut (impl AsyncWrite + Unpin),
    slave: &ConnectedSlave,
    from: i64,
    (encoder, intervals): (impl Encoder, Intervals),
) -> Disconnect {
    let host = &fetcher.host;
    // A slave that has rejected a damaged record reconnects just before it.
    host.store().suspect_log_from(from);

    let mut next = from;
    let mut is_catching_up = true;
    let mut written_at = Instant::now();

    loop {
        let flow = host.slaves().flow();
        if let Some(pause) = flow.bytes_per_second_max.and_then(|max| slave.rate.pause(max)) {
            sleep(pause).await;
        }

        // After a failed sync, the page cache may lose what was not flushed.
        let sends_unflushed = encoder.sends_unflushed() && host.store().failure().is_none();
        let source = if sends_unflushed { host.store().watermarks().appended } else { stored(host) };
        if slave.is_surplus() && !is_catching_up && written_at.elapsed() < SURPLUS_INTERVAL {
            tokio::select! {
                biased;
                // The slave's last acknowledgement completed a majority, so sends now wait for this slave.
                () = slave.became_needed.notified() => {}
                _ = source.reached(next + WRITE_BYTES as i64) => {}
                () = sleep_until(written_at + SURPLUS_INTERVAL) => {}
            }
        } else if !flow.sends_wait && !is_catching_up && slave.rate.per_second() >= STREAM_BYTES_PER_SECOND {
            sleep(TICK).await;
        }

        let mut frames = Frames::default();
        match read_part(fetcher, next..source.value()).await {
            Ok(None) => {}
            Ok(Some(part)) => {
                encoder.part(&mut frames, next, &part, flow.frame_bytes);
                next += part.len() as i64;
            }
            Err(ReadError::NotThere(_)) if !host.store().is_writeable() => return Disconnect::Stopped,
            Err(error) => return Rejection::Unreadable(error).into(),
        }
        if frames.is_empty() {
            match timeout(intervals.heartbeat, source.reached(next + 1)).await {
                Ok(Ok(())) => continue,
                Ok(Err(_)) => return Disconnect::Stopped,
                Err(_) => encoder.heartbeat(&mut frames, next),
            }
        }
        if !encoder.finish(&mut frames) {
            return Disconnect::EpochEnded;
        }

        let len = frames.len();
        slave.rate.add(len as u64);
        // Without a timeout, a slave that reports but never reads would pin a part of the log forever.
        while frames.has_remaining() {
            match timeout(intervals.timeout, writer.write_buf(&mut frames)).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return error.into(),
                Err(_) => return Rejection::WriteTimeout(intervals.timeout).into(),
            }
        }

        slave.sent.store(next, Ordering::Release);
        is_catching_up = len >= WRITE_BYTES;
        written_at = Instant::now();
    }
}

/// The watermark up to which this broker has stored the log as `flushDiskType` promises.
pub(crate) fn stored<H: Host>(host: &Arc<H>) -> &Watermark {
    let watermarks = host.store().watermarks();
    if host.slaves().options.is_sync_flush { watermarks.flushed } else { watermarks.appended }
}

/// Returns the first part of `unsent`, once that part is in memory. Returns `None` if there is nothing to send.
async fn read_part<H: Host>(fetcher: &Fetcher<H>, unsent: Range<i64>) -> Result<Option<Bytes>, ReadError> {
    let store = fetcher.host.store();
    let from = unsent.start;
    let len_max = usize::try_from(unsent.end - from).unwrap_or(0).min(WRITE_BYTES);
    if len_max == 0 {
        return Ok(None);
    }

    if let Some(placeholder) = store.placeholder_part(from, len_max) {
        return Ok(Some(placeholder));
    }

    let Some(part) = store.log_part(from, len_max)? else { return Ok(None) };
    let len = part.len();
    assert!(len <= len_max, "a slave would get a part of the log that the master may still lose");

    if !store.is_log_cached(from, len)? {
        fetcher.fetch(from, len).await?;
    }
    Ok(Some(part))
}
