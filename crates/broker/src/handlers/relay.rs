//! Requests that the broker relays from a tool to one client: running information (307) and direct consumption of a
//! message (309). The client's request is built from the typed header, so it carries none of the tool's credentials.
//! Java: `processor/AdminBrokerProcessor.java`, `client/net/Broker2Client.java`.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Version;
use raptormq_protocol::header::{ConsumeMessageDirectlyResultRequestHeader, GetConsumerRunningInfoRequestHeader};
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_remoting::task;
use raptormq_remoting::{CallError, Request, Responder};
use tokio::sync::oneshot;

use super::call::{Call, Reply};
use crate::access::sender::Sender;
use crate::base::failure::Failure;
use crate::base::limits::Permit;
use crate::base::responses::reject_pending;
use crate::broker::Broker;
use crate::consume::clients::Member;

/// The timeout for the client's response. Java: `Broker2Client.callClient`.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

/// GET_CONSUMER_RUNNING_INFO (307).
pub(crate) fn running_info(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: GetConsumerRunningInfoRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let member = find_member(broker, header.consumer_group, header.client_id)?;
    let request = Request::new(RequestCode::GET_CONSUMER_RUNNING_INFO).header(&header);
    let relay = Relay { member, group: header.consumer_group.to_owned(), _permit: broker.core.limits.admin.acquire() };
    task::spawn_local(relay.run(request, call.responder()));
    Ok(Reply::Done)
}

/// CONSUME_MESSAGE_DIRECTLY (309): the message is looked up by its id and handed to the client.
pub(crate) fn consume_directly(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: ConsumeMessageDirectlyResultRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let sender = Sender::of(&broker.core, call.incoming())?;
    let id = header.msg_id.unwrap_or_default();
    let message_id: OffsetMessageId = id.parse().map_err(|error| Failure::system(format!("{id}: {error}")))?;
    let member = find_member(broker, header.consumer_group, header.client_id.unwrap_or_default());
    let topic = header.topic.and_then(|topic| broker.core.topics.get(topic));
    let group = broker.core.groups.get(header.consumer_group);
    let request =
        Request::new(RequestCode::CONSUME_MESSAGE_DIRECTLY).header(&ConsumeMessageDirectlyResultRequestHeader {
            broker_name: Some(&broker.core.settings().broker.broker_name),
            topic_sys_flag: topic.map(|topic| topic.config.topic_sys_flag).or(header.topic_sys_flag),
            group_sys_flag: group.map(|group| group.group_sys_flag).or(header.group_sys_flag),
            ..header
        });
    let (group, waits) = (header.consumer_group.to_owned(), broker.core.limits.admin.acquire());
    // A read pool thread loads the message; the I/O thread then calls the client.
    let (found, reading) = oneshot::channel();
    broker.consumers.read_pools.admin.run(&broker.this, call.responder(), move |broker, responder| {
        let record = match super::store_reads::record_at(&broker.core, message_id.log_offset) {
            Ok(record) => record,
            Err(failure) => return reject_pending(responder, &failure),
        };
        if let Some(Err(failure)) = record.as_ref().map(|record| sender.may_read(&broker.core, record)) {
            return reject_pending(responder, &failure);
        }
        // The receiver is dropped only when the I/O thread stops.
        let _ = found.send((record, responder));
    });
    task::spawn_local(async move {
        // If the sender was dropped, the request has already been rejected.
        let Ok((record, responder)) = reading.await else { return };
        let not_found = || Failure::system(format!("can not find message by the offset, {}", message_id.log_offset));
        match record.ok_or_else(not_found).and_then(|record| Ok((record, member?))) {
            Ok((record, member)) => Relay { member, group, _permit: waits }.run(request.body(record), responder).await,
            Err(failure) => reject_pending(responder, &failure),
        }
    });
    Ok(Reply::Done)
}

fn find_member(broker: &Broker, group: &str, client_id: &str) -> Result<Arc<Member>, Failure> {
    let members = broker.consumers.clients.consumer_group(group).map(|group| group.clients()).unwrap_or_default();
    let member = members.into_iter().find(|member| *member.client_id == *client_id);
    let member = member.ok_or_else(|| Failure::system(format!("The Consumer <{group}> <{client_id}> not online")))?;
    if member.version < Version::V3_1_8_SNAPSHOT {
        let remark = format!(
            "The Consumer <{client_id}> Version <{}> too low to finish, please upgrade it to V3_1_8_SNAPSHOT",
            member.version
        );
        return Err(Failure::system(remark));
    }
    Ok(member)
}

/// A request in flight to a client on behalf of a tool.
struct Relay {
    member: Arc<Member>,
    group: String,
    _permit: Permit,
}

impl Relay {
    /// Sends the request to the client and relays its response.
    async fn run(self, request: Request, responder: Responder) {
        let (group, client_id) = (&self.group, &self.member.client_id);
        match self.member.connection.call(request, CLIENT_TIMEOUT).await {
            Ok(response) => responder.respond_with(&response),
            Err(error @ CallError::Timeout { .. }) => {
                let remark = format!("consumer <{group}> <{client_id}> Timeout: {error}");
                responder.respond(ResponseCode::CONSUME_MSG_TIMEOUT, Some(&remark));
            }
            Err(error) => {
                let remark = format!("invoke consumer <{group}> <{client_id}> Exception: {error}");
                responder.respond(ResponseCode::SYSTEM_ERROR, Some(&remark));
            }
        }
    }
}
