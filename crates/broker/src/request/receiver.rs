//! Rejects requests for the offsets of another broker. Containers exchange addresses, and a client keeps its route for
//! a while. It would otherwise move this broker's consumer offsets, and take this broker's offsets to its own queues.
//!
//! Sends, pops and acks are not checked: a message may be stored at any broker, and a receipt names the one that issued it.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;
use raptormq_protocol::names::is_logical_broker;

use crate::base::failure::Failure;
use crate::core::Core;
use crate::handlers::call::Reply;

/// Whether a request carries or returns an offset, which is valid only at one broker.
pub(super) const fn is_checked(code: RequestCode) -> bool {
    matches!(
        code,
        RequestCode::PULL_MESSAGE
            | RequestCode::LITE_PULL_MESSAGE
            | RequestCode::CONSUMER_SEND_MSG_BACK
            | RequestCode::QUERY_CONSUMER_OFFSET
            | RequestCode::UPDATE_CONSUMER_OFFSET
            | RequestCode::SEARCH_OFFSET_BY_TIMESTAMP
            | RequestCode::GET_MAX_OFFSET
            | RequestCode::GET_MIN_OFFSET
    )
}

/// The broker that the request names, if that is neither this one nor the logical broker of a static topic.
#[inline]
pub(super) fn other_broker<'r>(core: &Core, request: &Command<'r>) -> Option<&'r str> {
    let name = request.fields.get("bname")?;
    (name != core.settings().broker.broker_name && !name.is_empty() && !is_logical_broker(name)).then_some(name)
}

/// An offset query gets no response, because clients treat any error as "no offset" and skip to the end of the queue.
#[cold]
pub(super) fn reject(request: &Command<'_>, name: &str) -> Result<Reply, Failure> {
    if RequestCode(request.code) == RequestCode::QUERY_CONSUMER_OFFSET {
        return Ok(Reply::Done);
    }
    // At the words "reaches no master", a proxy holds the request until the broker has a new address.
    let remark =
        format!("the request reaches no master of {name:.127}: another broker has this address now; refresh the route");
    Err(Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, remark))
}
