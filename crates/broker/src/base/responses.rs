//! Writers for the responses that many requests share.

use bytes::Bytes;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{FieldSink, FieldValue, Header};
use raptormq_protocol::pop_space;
use raptormq_remoting::{Exchange, Output, Responder};

use super::failure::Failure;

/// Writes a SUCCESS response.
pub(crate) fn write_success(to: Exchange, out: &mut Output) {
    out.respond(to, ResponseCode::SUCCESS, None);
}

/// Writes a SUCCESS response with a body.
pub(crate) fn write_body(body: Bytes, to: Exchange, out: &mut Output) {
    if let Some(writer) = out.write_response(to, ResponseCode::SUCCESS, None) {
        writer.finish_detached(body.len());
        out.attach(body);
    }
}

/// Writes a SUCCESS response with a header and slices of the commit log.
pub(crate) fn write_slices<'h>(header: &impl Header<'h>, slices: Vec<Bytes>, to: Exchange, out: &mut Output) {
    write_remarked(header, None, slices, to, out);
}

/// Like [`write_slices`], with a remark.
#[inline]
pub(crate) fn write_remarked<'h>(
    header: &impl Header<'h>,
    remark: Option<&str>,
    slices: Vec<Bytes>,
    to: Exchange,
    out: &mut Output,
) {
    if let Some(writer) = out.write_response(to, ResponseCode::SUCCESS, remark) {
        writer.header(header).finish_detached(slices.iter().map(Bytes::len).sum());
        slices.into_iter().for_each(|slice| out.attach(slice));
    }
}

/// Whether a request is a producer's send, whose responses all have the fields `MSG_REGION` and `TRACE_ON`.
pub(crate) fn is_send(code: i32) -> bool {
    matches!(
        RequestCode(code),
        RequestCode::SEND_MESSAGE
            | RequestCode::SEND_MESSAGE_V2
            | RequestCode::SEND_BATCH_MESSAGE
            | RequestCode::SEND_REPLY_MESSAGE
            | RequestCode::SEND_REPLY_MESSAGE_V2
    )
}

/// Writes an error response.
pub(crate) fn reject(out: &mut Output, to: Exchange, failure: &Failure) {
    if let Some(mut writer) = out.write_response(to, failure.code, Some(&failure.remark)) {
        if let Some(what) = failure.forbidden {
            writer.field("forbiddenType", FieldValue::Integer(what as i64));
        }
        if let Some(log2) = failure.needed_bytes_log2 {
            writer.field(pop_space::NEEDED_FIELD, FieldValue::Integer(1 << log2.get()));
        }
        writer.finish(&[]);
    }
}

/// Sends an error response to a pending request.
pub(crate) fn reject_pending(responder: Responder, failure: &Failure) {
    responder.write_response(|to, out| reject(out, to, failure));
}
