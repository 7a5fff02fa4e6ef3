//! RecallMessage: cancels a delayed message on the broker that its handle names.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use raptormq_grpc::{self as pb, Code};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{RecallMessageRequestHeader, RecallMessageResponseHeader};
use raptormq_remoting::Request;

use crate::access::Want;
use crate::brokers::{BrokerError, TopicType, success};
use crate::call::Call;
use crate::status::RpcError;
use crate::{Proxy, validate};

const HANDLE_BYTES_MAX: usize = 64 * 1024;

/// The broker rejects a handle of another topic.
pub(crate) async fn recall(
    proxy: &Proxy,
    call: &Call,
    request: pb::RecallMessageRequest,
) -> Result<pb::RecallMessageResponse, RpcError> {
    let topic = validate::topic(&request.topic)?;
    call.caller.may(Want::publish(topic))?;
    super::check_type(proxy, topic, TopicType::Delay).await?;
    let recall_handle = &request.recall_handle;
    let broker = broker_of(recall_handle).ok_or_else(|| RpcError::new(Code::BadRequest, "recall handle is invalid"))?;
    let header = RecallMessageRequestHeader { producer_group: Some(topic), topic, recall_handle };
    let request = call.on_behalf(Request::new(RequestCode::RECALL_MESSAGE).header(&header));
    let response = success(proxy.brokers.call(&broker, request, call.timeout(super::TIMEOUT)).await?)?;
    let RecallMessageResponseHeader { msg_id } = response.header().map_err(BrokerError::malformed)?;
    Ok(pb::RecallMessageResponse { status: Some(pb::Status::ok()), message_id: msg_id.to_owned() })
}

/// A handle is `v1 topic broker time key` in Base64.
fn broker_of(handle: &str) -> Option<String> {
    if handle.len() > HANDLE_BYTES_MAX {
        return None;
    }
    let bytes = URL_SAFE_NO_PAD.decode(handle.trim_end_matches('=')).ok()?;
    Some(str::from_utf8(&bytes).ok()?.strip_prefix("v1 ")?.split(' ').nth(1)?.to_owned())
}
