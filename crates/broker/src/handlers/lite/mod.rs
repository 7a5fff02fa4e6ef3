//! Requests about lite topics. Ordinary requests that name one in the field `liteTopic` are passed here by their
//! handlers.

mod ack;
pub(crate) mod info;
mod pop;
mod pull;
mod subscription;

pub(super) use self::ack::{ack, change};
pub(super) use self::pop::notification;
pub(crate) use self::pop::pop;
pub(super) use self::pull::{pull, pull_by_queue_name};
pub(crate) use self::subscription::{subscribe, trigger};
use super::call::Call;

/// The lite topic that an ordinary request addresses, if any. The request's topic is its parent.
#[inline]
pub(super) fn named_in<'c>(call: &Call<'c, '_>) -> Option<&'c str> {
    call.request.fields.get("liteTopic").filter(|name| !name.trim().is_empty())
}
