//! EndTransaction.
//!
//! The proxy keeps no state for a transaction, because its id encodes the location of the half message. So it can be
//! ended at any proxy, and after a restart. A forged id cannot reach another topic: the broker compares the half
//! message's producer group.

use std::fmt;

use raptormq_grpc::{self as pb, Code, TransactionResolution};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::EndTransactionRequestHeader;
use raptormq_protocol::message::sys_flag;
use raptormq_remoting::Request;

use super::trace;
use crate::access::Want;
use crate::brokers::success;
use crate::call::Call;
use crate::status::{RpcError, require};
use crate::{Proxy, validate};

/// The location of a half message.
pub(crate) struct TransactionId<'a> {
    pub(crate) log_offset: i64,
    pub(crate) queue_offset: i64,
    pub(crate) broker: &'a str,
}

/// Responds after the broker has applied the resolution.
pub(crate) async fn end_transaction(
    proxy: &Proxy,
    call: &Call,
    request: pb::EndTransactionRequest,
) -> Result<pb::EndTransactionResponse, RpcError> {
    let topic = validate::topic(&request.topic)?;
    call.caller.may(Want::publish(topic))?;
    require!(!request.transaction_id.trim().is_empty(), Code::InvalidTransactionId, "transaction id cannot be empty");
    let half = TransactionId::parse(&request.transaction_id).ok_or_else(|| {
        RpcError::new(
            Code::InvalidTransactionId,
            "invalid transaction id; use the id from a send result or a transaction check of this proxy",
        )
    })?;
    // Truncated because it goes into a header: an oversized header makes the broker close the connection that all
    // clients share.
    let message_id = &request.message_id[..request.message_id.floor_char_boundary(256)];
    let done = || {
        if proxy.config.grpc_msg_trace_enable {
            trace::resolved(proxy, call, &request, half.broker);
        }
        pb::EndTransactionResponse { status: Some(pb::Status::ok()) }
    };
    let header = EndTransactionRequestHeader {
        topic: Some(topic),
        producer_group: topic,
        tran_state_table_offset: half.queue_offset,
        commit_log_offset: half.log_offset,
        commit_or_rollback: match request.resolution() {
            TransactionResolution::Commit => sys_flag::TRANSACTION_COMMIT,
            TransactionResolution::Rollback => sys_flag::TRANSACTION_ROLLBACK,
            // The producer has not decided yet. The broker will check again.
            TransactionResolution::Unspecified => return Ok(done()),
        },
        from_transaction_check: request.source() == pb::TransactionSource::SourceServerCheck,
        msg_id: message_id,
        transaction_id: Some(message_id),
    };
    let end = call.on_behalf(Request::new(RequestCode::END_TRANSACTION).header(&header));
    let response = proxy.brokers.call(half.broker, end, call.timeout(super::TIMEOUT)).await?;
    require!(
        response.code != ResponseCode::ILLEGAL_OPERATION,
        Code::BadRequest,
        "the transaction's recovery duration has expired; only the transaction checker can resolve it now"
    );
    success(response)?;
    Ok(done())
}

impl TransactionId<'_> {
    fn parse(text: &str) -> Option<TransactionId<'_>> {
        let mut parts = text.splitn(3, '-');
        let (log_offset, queue_offset) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(TransactionId { log_offset, queue_offset, broker: parts.next()? })
    }
}

impl fmt::Display for TransactionId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.log_offset, self.queue_offset, self.broker)
    }
}
