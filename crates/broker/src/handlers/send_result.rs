//! Writes the result of a send, in its turn or later.

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::CommandWriter;
use raptormq_protocol::frame::Serialization;
use raptormq_protocol::header::SendMessageResponseHeader;
use raptormq_remoting::{Connection, Exchange, Output, Responder};
use raptormq_store::PutStatus;

use super::staged::SendKind;
use crate::base::failure::{self, Failure};
use crate::core::Core;
use crate::core::role::Admission;

/// Rejects a send: to `out`, or else through a responder.
#[cold]
pub(crate) fn reject(core: &Core, peer: &Connection, out: Option<&mut Output>, to: Exchange, failure: &Failure) {
    match out {
        Some(out) => write_rejection(core, out, to, failure),
        None => reject_pending(core, peer.responder(to), failure),
    }
}

/// Rejects a send after its turn.
#[cold]
pub(super) fn reject_pending(core: &Core, responder: Responder, failure: &Failure) {
    responder.write_response(|to, out| write_rejection(core, out, to, failure));
}

/// A rejection has the shared fields too, because the Erlang client ignores a response without fields.
fn write_rejection(core: &Core, out: &mut Output, to: Exchange, failure: &Failure) {
    if let Some(writer) = out.write_response(to, failure.code, Some(&failure.remark)) {
        write_fields(core, writer);
    }
}

/// Whether a response has the form that [`ReadySent`](raptormq_protocol::command::ReadySent) writes.
#[inline(always)]
pub(super) fn is_usual(code: ResponseCode, kind: SendKind, key: &str, out: &Output) -> bool {
    code == ResponseCode::SUCCESS
        && kind == SendKind::Single
        && !key.is_empty()
        && out.serialization() == Serialization::Json
}

pub(super) fn write_sent(core: &Core, writer: CommandWriter<'_, '_>, header: &SendMessageResponseHeader<'_>) {
    write_fields(core, writer.header(header));
}

/// Writes the fields that all send responses share, and finishes the response.
pub(crate) fn write_fields(core: &Core, mut writer: CommandWriter<'_, '_>) {
    writer.ready_fields(&core.identity.precomputed.load().response_fields);
    writer.finish(&[]);
}

/// Converts the status of an append into RocketMQ's response.
#[inline]
pub(crate) fn put_result(core: &Core, status: PutStatus) -> Result<(), Failure> {
    match status {
        PutStatus::PutOk => Ok(()),
        PutStatus::CreateMappedFileFailed => {
            Err(Failure::system("create mapped file failed, server is busy or broken."))
        }
        PutStatus::ServiceNotAvailable => Err(not_available(core)),
        PutStatus::UnknownError | PutStatus::Staged => Err(not_appended(core)),
        PutStatus::QueueDeleted => Err(Failure::topic_deleted()),
    }
}

/// The store has given no reason, but the master may have been replaced since it admitted the send.
#[cold]
fn not_appended(core: &Core) -> Failure {
    match core.role.admission() {
        Admission::Closed(obstacle) => Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, obstacle.rejection()),
        Admission::Open | Admission::Checking => Failure::system("UNKNOWN_ERROR"),
    }
}

/// SERVICE_NOT_AVAILABLE (14): the disk is full or has failed, or this is a slave.
pub(crate) fn not_available(core: &Core) -> Failure {
    if core.is_fenced() {
        return failure::not_master();
    }
    let [log, root] = core.store.disk_usage().map_or([-1.0, -1.0], |usage| usage.map(|usage| usage.used_ratio()));
    let mut remark = format!(
        "service not available now. It may be caused by one of the following reasons: the broker's disk is full \
         [CL: {log:5.2} CQ: {root:5.2} INDEX: {root:5.2}], messages are put to the slave, message store has been shut \
         down, etc."
    );
    if core.store.lacks_lite_backlog() && !core.is_slave() {
        remark.push_str(" If the message is for a new lite topic: ");
        remark.push_str(crate::lite::backlog::NOT_COPIED);
    }
    if let Some(failure) = core.store.failure() {
        remark.push_str(" The disk has failed and the broker must be restarted: ");
        remark.push_str(failure);
    }
    Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, remark)
}
