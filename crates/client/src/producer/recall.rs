//! Recalls a timer message before it is due.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::RecallMessageRequestHeader;
use raptormq_remoting::Request;

use super::{Producer, Shared};
use crate::client::for_broker;
use crate::error::{Error, ErrorKind, Result};

impl Producer {
    /// Cancels the delivery of a message that was sent with [`deliver_after`](crate::Message::deliver_after) or
    /// [`deliver_at`](crate::Message::deliver_at). `handle` is the [`recall_handle`](crate::SendReceipt::recall_handle)
    /// of its receipt, and can be stored and used by another process.
    ///
    /// Idempotent. A message that is recalled in the last moment may still be delivered.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidArgument`] if `handle` is not a recall handle. [`ErrorKind::Refused`] if the message is
    /// already due. [`ErrorKind::NotPermitted`] unless the broker has `recallMessageEnable=true`.
    #[doc(alias = "recallMessage")]
    pub async fn recall(&self, handle: &str) -> Result<()> {
        self.check_open()?;
        let Shared { client, settings, .. } = &*self.shared;
        let invalid = || Error::invalid("invalid recall handle: pass the recall_handle of a send receipt unchanged");
        let (topic, broker_name) = topic_and_broker(handle).ok_or_else(invalid)?;
        let route = match client.known_route(&topic) {
            Some(route) => Some(route),
            None => client.subscribe_route(&topic).await?,
        };
        let header =
            RecallMessageRequestHeader { producer_group: Some(&settings.group), topic: &topic, recall_handle: handle };
        let request = for_broker(Request::new(RequestCode::RECALL_MESSAGE).header(&header), &broker_name);
        let response = match route.as_ref().and_then(|route| route.master(&broker_name)) {
            Some(address) => client.call_within(address, request, settings.timeout).await,
            None => Err(Error::new(ErrorKind::NoRoute, format!("broker {broker_name} has no master for {topic}"))),
        };
        let Err(error) = response else { return Ok(()) };
        let error = match error.code() {
            Some(ResponseCode::SLAVE_NOT_AVAILABLE) => error.with_kind(ErrorKind::ServiceUnavailable),
            Some(ResponseCode::NO_PERMISSION) if error.text().ends_with("operation is forbidden") => {
                error.with_advice("set recallMessageEnable=true on the broker")
            }
            _ => error,
        };
        if error.is_retryable() {
            client.suspect_route(&topic);
        }
        Err(error)
    }
}

/// Decodes `v1 topic broker time id`. Java: `common/producer/RecallMessageHandle.java`.
fn topic_and_broker(handle: &str) -> Option<(String, String)> {
    let text = String::from_utf8(URL_SAFE_NO_PAD.decode(handle.trim_end_matches('=')).ok()?).ok()?;
    let ["v1", topic, broker_name, _, _] = text.splitn(5, ' ').collect::<Vec<_>>()[..] else { return None };
    Some((topic.to_owned(), broker_name.to_owned()))
}
