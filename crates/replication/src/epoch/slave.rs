//! The slave of an epoch.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use raptormq_store::{MasterLog, Resumption, Store};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::time::{Instant, timeout};

use super::StreamEnd;
use super::handshake::{self, Request, Response};
use crate::Host;
use crate::options::Intervals;
use crate::slave::{Disconnect, InEpoch, Link};
use crate::wire::{Decoder, FrameReader};

/// Replicates from the master of an epoch, until the connection fails or the store is fenced for a later epoch. Records
/// that the master lacks are truncated first, which blocks on the disk. `master` names the master in logs and in the
/// status.
pub async fn follow_epoch<H: Host, S>(host: &Arc<H>, stream: S, epoch: i32, master: &str) -> StreamEnd
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    follow_from(host, stream, epoch, master, Start::Resume).await
}

/// Where a slave starts to copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// Where the two logs diverge.
    Resume,
    /// At the master's first file, if that file has records that the slave lacks. After the deadline it may no longer
    /// be safe to drop the log, because another slave may have dropped its log too.
    Refill { deadline: Instant },
}

impl Start {
    /// Whether the slave asks to drop a log from which it could resume.
    pub(crate) fn drops_log(self, store: &Store, master: &MasterLog) -> bool {
        self != Start::Resume && store.coverage().is_some_and(|own| master.min < own.intact_from)
    }

    pub(crate) fn check_deadline(self) -> io::Result<()> {
        if let Start::Refill { deadline } = self
            && Instant::now() > deadline
        {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the handshake took too long to copy the log again"));
        }
        Ok(())
    }
}

/// [`follow_epoch`], with a choice of where to start.
pub(super) async fn follow_from<H: Host, S>(
    host: &Arc<H>,
    stream: S,
    epoch: i32,
    master: &str,
    start: Start,
) -> StreamEnd
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    host.following().set_master(master);
    let Err(end) = follow(host, BufReader::new(stream), epoch, master, start).await;
    StreamEnd::of_slave(&**host, end)
}

async fn follow<H: Host, S>(
    host: &Arc<H>,
    mut stream: S,
    epoch: i32,
    master: &str,
    start: Start,
) -> Result<Infallible, Disconnect>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let intervals = host.slaves().options.intervals();
    let in_epoch = timeout(intervals.timeout, shake_hands(host.store(), &mut stream, epoch, start))
        .await
        .map_err(|_| Disconnect::TimedOut(intervals.timeout))??;
    copy(host, stream, in_epoch, master, (FrameReader::in_epoch(), intervals)).await
}

/// Copies the master's log after the handshake, until the connection fails or the term ends.
pub(crate) async fn copy<H: Host>(
    host: &Arc<H>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    in_epoch: InEpoch,
    master: &str,
    (frames, intervals): (impl Decoder, Intervals),
) -> Result<Infallible, Disconnect> {
    let term = in_epoch.term.clone();
    let mut link = Link::new(host, stream, frames, Some(in_epoch));
    tokio::select! {
        biased;
        () = term.over() => Err(Disconnect::MasterChanged),
        ended = link.run(master, intervals) => ended,
    }
}

async fn shake_hands(
    store: &Store,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    epoch: i32,
    start: Start,
) -> Result<InEpoch, Disconnect> {
    let log = handshake::read_log(stream).await?;
    if log.epoch() != Some(epoch) {
        return Err(Disconnect::MasterChanged);
    }

    let resumption = store.resumption(&log)?;
    let is_refill = resumption == Resumption::Refill || start.drops_log(store, &log);
    let request = Request::new(store, resumption, is_refill)?;
    stream.write_all(&request.encode()).await?;

    let response = Response::read(stream).await?;
    if !response.is_same_record {
        return Err(Disconnect::Diverged(format!(
            "the records at log offset {} differ. This slave's store is unchanged; run `raptormq replicas resume` to \
             copy the master's, unless the master has lost its store",
            request.last_record
        )));
    }

    start.check_deadline()?;
    let queues = &response.empty_queues;
    let term = if is_refill { store.refill(&log, queues)? } else { store.follow(&log, queues)? };
    response.continue_batch_queues(store, &log)?;
    Ok(InEpoch { term, filled_at: Some(log.end) })
}
