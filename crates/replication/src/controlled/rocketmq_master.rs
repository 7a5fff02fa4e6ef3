//! A slave of a RocketMQ master.
//!
//! RocketMQ's handshake neither says where the master's log begins, nor compares any record. The slave finds out both by
//! reading a little of the log on a second connection, as a learner without an id.

use std::convert::Infallible;
use std::io;

use raptormq_controller::Connection;
use raptormq_store::{MasterLog, Resumption};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::ControlledHost;
use super::slave::Session;
use crate::auto_switch::{self, AutoSwitchDecoder, Header, MasterEpochs};
use crate::epoch::slave::copy;
use crate::slave::{Disconnect, InEpoch};
use crate::transport::Transport;
use crate::wire::Decoder as _;

/// The broker id that the slave sends on a second connection.
const NO_ID: i64 = -1;
/// The maximum number of bytes that are skipped on a second connection to reach a record.
const SKIPPED_BYTES_MAX: i64 = 64 << 20;

/// Replicates until the connection fails or the store is fenced for a later epoch.
pub(super) async fn follow<H: ControlledHost>(
    session: &Session<'_, H>,
    stream: &mut dyn Connection,
) -> Result<Infallible, Disconnect> {
    let host = &session.mode.host;
    let intervals = host.slaves().options.intervals();
    let (in_epoch, decoder) = timeout(intervals.timeout, shake_hands(session, stream))
        .await
        .map_err(|_| Disconnect::TimedOut(intervals.timeout))??;
    copy(host, stream, in_epoch, session.ha_address, (decoder, intervals)).await
}

async fn shake_hands<H: ControlledHost>(
    session: &Session<'_, H>,
    stream: &mut dyn Connection,
) -> Result<(InEpoch, AutoSwitchDecoder), Disconnect> {
    let store = session.mode.host.store();
    let applicant = session.applicant();
    stream.write_all(&auto_switch::encode_hello(applicant.id.into(), applicant.is_learner, false)).await?;
    let MasterEpochs { log_end, last_epoch, entries, labelled_from } = MasterEpochs::read(stream).await?;
    // A lower epoch proves nothing, because RocketMQ does not list an epoch that follows an epoch without records.
    if last_epoch > session.epoch {
        return Err(Disconnect::MasterChanged);
    }

    let min = if log_end > 0 { first_offset(session, applicant.starts_at_last_file).await? } else { 0 };
    let log = MasterLog { entries, min, end: log_end };
    let sendable_from = min.max(labelled_from);
    // The master cannot start to send at an offset that has no label, except at 0.
    let can_send_from = |log_offset| log_offset == 0 || log_offset >= labelled_from;

    let mut comparison = store.compare_with(session.epoch, &log, sendable_from)?;
    let from = loop {
        match comparison.propose()? {
            Resumption::Refill => break min,
            Resumption::At { log_offset, last_record } => {
                let is_comparable = last_record >= min.max(store.log_min_offset()) && can_send_from(last_record);
                if !is_comparable || has_same_record(session, last_record, sendable_from).await? {
                    break log_offset;
                }
            }
        }
    };
    if !can_send_from(from) {
        return Err(Disconnect::Rejected(format!(
            "it is a RocketMQ broker that has no epoch for log offset {from}, and cannot send its log from there. Stop \
             this broker and copy the master's store, or use syncFromLastFile=true with an empty store"
        )));
    }

    let in_epoch = InEpoch { term: comparison.follow(&[])?, filled_at: Some(log_end) };
    Ok((in_epoch, AutoSwitchDecoder::new(last_epoch)))
}

/// Where the master starts to fill an empty slave.
async fn first_offset<H: ControlledHost>(session: &Session<'_, H>, is_last_file: bool) -> Result<i64, Disconnect> {
    let mut transport = read_from(session, 0, is_last_file).await?;
    Ok(Header::read(transport.stream()).await?.log_offset)
}

/// Whether the master has the same record at `log_offset` as this slave. The master cannot send anything before
/// `sendable_from`.
async fn has_same_record<H: ControlledHost>(
    session: &Session<'_, H>,
    log_offset: i64,
    sendable_from: i64,
) -> Result<bool, Disconnect> {
    let store = session.mode.host.store();
    let own = store.local_record(log_offset).map_err(io::Error::other)?;

    // With `inSyncReplicas`, the master counts every report as an acknowledgement. The report on the second connection
    // should therefore not claim records that may differ.
    let confirmed = store.confirmed().map_or(0, |confirmed| confirmed.value());
    let mut next = confirmed.max(sendable_from).max(log_offset - SKIPPED_BYTES_MAX).min(log_offset);
    let mut transport = read_from(session, next, false).await?;

    let stream = transport.stream();
    let mut theirs = Vec::new();
    while theirs.len() < own.len() {
        let header = Header::read(stream).await?;
        if header.len < 0 || header.log_offset != next {
            return Err(io::Error::other(format!("the master cannot send its log from offset {next}")).into());
        }

        let len = header.len as u64;
        let skipped = len.min((log_offset - next).max(0) as u64);
        tokio::io::copy(&mut stream.take(skipped), &mut tokio::io::sink()).await?;
        let wanted = (len - skipped).min((own.len() - theirs.len()) as u64);
        stream.take(wanted).read_to_end(&mut theirs).await?;
        next += len as i64;
    }
    Ok(theirs == own)
}

/// Opens a second connection, on which the master sends its log from an offset on.
async fn read_from<H: ControlledHost>(
    session: &Session<'_, H>,
    log_offset: i64,
    is_last_file: bool,
) -> Result<Transport, Disconnect> {
    let mut transport = session.mode.dial(session.ha_address).await?;
    let stream = transport.stream();
    stream.write_all(&auto_switch::encode_hello(NO_ID, true, is_last_file)).await?;
    MasterEpochs::read(stream).await?;
    stream.write_all(AutoSwitchDecoder::report(log_offset).as_ref()).await?;
    Ok(transport)
}
