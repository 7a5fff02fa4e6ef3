//! Relays brokers' requests as commands on Telemetry streams: transaction checks (39), a consumer's running info (307),
//! a message to consume directly (309), and changes of lite subscriptions that others have made (200073).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raptormq_grpc::telemetry_command::Command;
use raptormq_grpc::{self as pb, Code};
use raptormq_protocol::body::{CMResult, ConsumeMessageDirectlyResult, ConsumerRunningInfo};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::collections::DynSort;
use raptormq_protocol::header::{
    CheckTransactionStateRequestHeader, ConsumeMessageDirectlyResultRequestHeader, GetConsumerRunningInfoRequestHeader,
    Header, LiteSessionHeader, NotifyUnsubscribeLiteRequestHeader,
};
use raptormq_protocol::heartbeat::ConsumeType;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::{command, json};
use raptormq_remoting::task;
use raptormq_remoting::{Connection, Inbound, Output, Request, Responder, Response};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout};

use super::table::Client;
use super::telemetry::Outbox;
use crate::access::Want;
use crate::produce::TransactionId;
use crate::{Proxy, message};

/// The maximum number of requests waiting to be relayed.
const REQUESTS_MAX: usize = 4096;
const RELAYED: [RequestCode; 4] = [
    RequestCode::CHECK_TRANSACTION_STATE,
    RequestCode::GET_CONSUMER_RUNNING_INFO,
    RequestCode::CONSUME_MESSAGE_DIRECTLY,
    RequestCode::NOTIFY_UNSUBSCRIBE_LITE,
];

/// Its text becomes the remark of the response.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The other end of [`inbound`], for [`super::run`].
pub(crate) struct FromBrokers {
    pub(super) requests: mpsc::Receiver<(Request, Responder)>,
    pub(super) disconnected: Arc<Notify>,
}

struct ToSessions {
    requests: mpsc::Sender<(Request, Responder)>,
    disconnected: Arc<Notify>,
}

/// Creates the handler for requests that arrive on the proxy's connections to brokers.
pub(crate) fn inbound() -> (Arc<dyn Inbound>, FromBrokers) {
    let ((sender, requests), disconnected) = (mpsc::channel(REQUESTS_MAX), Arc::default());
    (
        Arc::new(ToSessions { requests: sender, disconnected: Arc::clone(&disconnected) }),
        FromBrokers { requests, disconnected },
    )
}

impl Inbound for ToSessions {
    fn handle(&self, broker: &Connection, command: &command::Command<'_>, out: &mut Output) {
        let code = RequestCode(command.code);
        if !RELAYED.contains(&code) {
            return out.respond(
                command,
                ResponseCode::REQUEST_CODE_NOT_SUPPORTED,
                Some("not supported by gRPC clients"),
            );
        }
        let Ok(permit) = self.requests.try_reserve() else {
            return out.respond(
                command,
                ResponseCode::SYSTEM_BUSY,
                Some("too many requests are queued for gRPC clients"),
            );
        };
        let request = command.fields.iter().fold(Request::new(code), |request, (key, value)| request.field(key, value));
        permit.send((request.body(Bytes::copy_from_slice(command.body)), broker.responder(command)));
    }

    fn closed(&self, _address: &str, _reason: &str) {
        self.disconnected.notify_one();
    }
}

pub(super) async fn run(proxy: &Arc<Proxy>, mut requests: mpsc::Receiver<(Request, Responder)>) {
    let mut random = fastrand::Rng::with_seed(0);
    while let Some((request, responder)) = requests.recv().await {
        if request.code == RequestCode::NOTIFY_UNSUBSCRIBE_LITE {
            if let Err(reason) = unsubscribe(proxy, &request, responder.connection()) {
                tracing::debug!(%reason, "cannot report a lost lite topic; the broker will repeat it at the next sync");
            }
        } else if request.code != RequestCode::CHECK_TRANSACTION_STATE {
            // These tasks are bounded: each ends within its timeout, and brokers limit how many tools may wait.
            task::spawn(respond(Arc::clone(proxy), request, responder));
        } else {
            match check(proxy, &request, responder.connection(), &mut random) {
                Ok(code) => responder.respond(code, None),
                Err(reason) => {
                    tracing::info!(%reason, "cannot forward a transaction check; the broker will retry");
                    responder.respond(ResponseCode::SYSTEM_ERROR, Some(&reason.to_string()));
                }
            }
        }
    }
}

/// Sends the check to the producer that it names, or else to any producer of the half message's topic. That is chosen at
/// random, so that repeated checks do not all go to one that cannot respond.
///
/// A broker that names a producer waits for the returned code. After SYSTEM_BUSY it repeats the check without counting it.
fn check(
    proxy: &Proxy,
    request: &Request,
    from: &Connection,
    random: &mut fastrand::Rng,
) -> Result<ResponseCode, Failure> {
    let header = CheckTransactionStateRequestHeader::decode(request.fields.iter())?;
    let half = RecordView::parse(&request.body)?;
    if Properties(&half.properties()).get(name::PGROUP) != Some(half.topic) {
        return Err("the half message is from a remoting producer".into());
    }
    let broker = header.broker_name.map(str::to_owned).or_else(|| proxy.brokers.name_of(from));
    let id = TransactionId {
        log_offset: header.commit_log_offset,
        queue_offset: header.tran_state_table_offset,
        broker: &broker.ok_or("the broker that sent the check is not a master")?,
    };
    let command = || {
        Command::RecoverOrphanedTransactionCommand(pb::RecoverOrphanedTransactionCommand {
            message: Some(message::to_client(proxy, &half, &request.body)),
            transaction_id: id.to_string(),
        })
    };
    let client_id = request.fields.get("clientId");
    let is_repeatable = client_id.is_some();
    let send = |stream: &Arc<Outbox>| {
        let must_wait = is_repeatable && stream.is_busy();
        !must_wait && stream.caller.has(Want::publish(half.topic)) && stream.send(command())
    };
    let named = client_id.and_then(|id| proxy.sessions.find(id));
    if named.is_some_and(|(_, streams)| streams.last().is_some_and(send)) {
        return Ok(ResponseCode::SUCCESS);
    }
    let mut producers = proxy.sessions.producers(half.topic);
    random.shuffle(&mut producers);
    producers.dyn_sort_by_cached_key(|stream| stream.is_busy());
    match producers.iter().any(send) {
        true => Ok(ResponseCode::SUCCESS),
        false if is_repeatable => Ok(ResponseCode::SYSTEM_BUSY),
        false if producers.is_empty() => Err(format!("no producer of {} has a Telemetry stream", half.topic).into()),
        false => Err(format!("the producers of {} have too many unread checks, or no permission", half.topic).into()),
    }
}

fn unsubscribe(proxy: &Proxy, request: &Request, from: &Connection) -> Result<(), Failure> {
    const GONE: &str = "the client is no longer connected to the proxy";
    let NotifyUnsubscribeLiteRequestHeader { client_id, consumer_group, lite_topic } =
        Header::decode(request.fields.iter())?;
    let subscriber = proxy.sessions.subscriber(client_id, consumer_group).ok_or(GONE)?;
    let report = LiteSessionHeader::decode(request.fields.iter())?;
    if lite_topic.is_empty() {
        subscriber.note_foreign_change(&report);
        return Ok(());
    }
    if proxy.brokers.name_of(from).is_some_and(|broker| subscriber.has_regained(&broker, lite_topic, &report)) {
        return Ok(());
    }
    subscriber.lose(lite_topic);
    let (client, streams) = proxy.sessions.find(client_id).ok_or(GONE)?;
    let command = pb::NotifyUnsubscribeLiteCommand { lite_topic: lite_topic.to_owned() };
    let stream = streams.iter().rfind(|stream| client.roles.check(&stream.caller).is_ok());
    match stream.is_some_and(|stream| stream.send(Command::NotifyUnsubscribeLiteCommand(command))) {
        true => Ok(()),
        false => Err("the client has no Telemetry stream".into()),
    }
}

async fn respond(proxy: Arc<Proxy>, request: Request, responder: Responder) {
    let body = async {
        match request.code {
            RequestCode::GET_CONSUMER_RUNNING_INFO => running_info(&proxy, &request).await,
            _ => consume_directly(&proxy, &request).await,
        }
    };
    match timeout(Duration::from_secs(proxy.config.grpc_proxy_relay_request_timeout_in_seconds), body).await {
        Ok(Ok(body)) => responder.respond_with(&Response::new(ResponseCode::SUCCESS).body(body)),
        Ok(Err(failure)) => responder.respond(ResponseCode::SYSTEM_ERROR, Some(&failure.to_string())),
        Err(_) => responder.respond(ResponseCode::SYSTEM_BUSY, Some("call remote timeout")),
    }
}

/// Returns the session's data, and the client's stack trace if that is requested.
async fn running_info(proxy: &Proxy, request: &Request) -> Result<Vec<u8>, Failure> {
    let header = GetConsumerRunningInfoRequestHeader::decode(request.fields.iter())?;
    let (client, streams) =
        proxy.sessions.find(header.client_id).ok_or("the client is no longer connected to the proxy")?;
    let is_push = client.roles.consumes.iter().any(|consumer| consumer.consume_type == ConsumeType::ConsumePassively);
    let properties = [
        ("PROP_CLIENT_VERSION", client.version.to_string()),
        ("PROP_CONSUMER_START_TIMESTAMP", client.since_ms.to_string()),
        ("PROP_CONSUME_TYPE", if is_push { "CONSUME_PASSIVELY" } else { "CONSUME_ACTIVELY" }.to_owned()),
    ];
    let mut info = ConsumerRunningInfo {
        properties: properties.map(|(key, value)| (key.to_owned(), value)).into(),
        subscription_set: client.roles.subscriptions().to_vec(),
        ..Default::default()
    };
    if header.jstack_enable == Some(true) {
        let command = |nonce| Command::PrintThreadStackTraceCommand(pb::PrintThreadStackTraceCommand { nonce });
        if let Some(Command::ThreadStackTrace(trace)) = call_client(&client, streams, command).await?.command {
            info.jstack = trace.thread_stack_trace;
        }
    }
    Ok(json::to_vec(&info)?)
}

async fn consume_directly(proxy: &Proxy, request: &Request) -> Result<Vec<u8>, Failure> {
    let header = ConsumeMessageDirectlyResultRequestHeader::decode(request.fields.iter())?;
    let (client, mut streams) = header
        .client_id
        .and_then(|id| proxy.sessions.find(id))
        .ok_or("the client is no longer connected to the proxy")?;
    streams.retain(|stream| stream.caller.has(Want::group(header.consumer_group)));
    let message = Some(message::to_client(proxy, &RecordView::parse(&request.body)?, &request.body));
    let began = Instant::now();
    let command = |nonce| Command::VerifyMessageCommand(pb::VerifyMessageCommand { nonce, message });
    let result = match call_client(&client, streams, command).await?.status.unwrap_or_default().code() {
        Code::Ok => CMResult::CrSuccess,
        Code::FailedToConsumeMessage => CMResult::CrLater,
        Code::MessageCorrupted => CMResult::CrReturnNull,
        code => return Err(format!("the client responded with {}", code.as_str_name()).into()),
    };
    Ok(json::to_vec(&ConsumeMessageDirectlyResult {
        consume_result: Some(result),
        remark: Some("from gRPC client".to_owned()),
        spent_time_mills: began.elapsed().as_millis() as i64,
        ..Default::default()
    })?)
}

/// Sends a command on the newest stream whose user has the permissions for the client's roles, and waits for the
/// result.
async fn call_client(
    client: &Client,
    streams: Vec<Arc<Outbox>>,
    with_nonce: impl FnOnce(String) -> Command,
) -> Result<pb::TelemetryCommand, Failure> {
    const NO_STREAM: &str = "the client has no Telemetry stream, or is not reading it";
    let stream = streams.into_iter().rfind(|stream| client.roles.check(&stream.caller).is_ok());
    let result = stream.and_then(|stream| stream.call_client(with_nonce)).ok_or(NO_STREAM)?;
    Ok(result.await.map_err(|_| NO_STREAM)?)
}
