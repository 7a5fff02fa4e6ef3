//! The remoting port, for clients that use the proxy as their name server and as every broker.
//!
//! Each [`client`] gets dedicated connections to the brokers, so the proxy does not track groups. The brokers see every
//! client, whichever proxy it uses, and their own requests (rebalance, transaction check, reply) reach it the same way.
//! [`classify`] determines how a request is served, and [`admission`] checks it against the permissions and the
//! [`limits`], below which [`pacing`] keeps large ones. [`target`] finds its broker, and [`forward`], [`all_brokers`] and [`route`] serve it. [`register`] keeps
//! clients registered, and [`relay`] forwards the brokers' requests to them.

mod admission;
mod all_brokers;
mod checked_body;
mod client;
mod forward;
mod limits;
mod pacing;
mod pop;
mod pull;
mod register;
mod relay;
mod reported_subscriptions;
mod route;
mod target;
mod transaction;

use std::cell::RefCell;
use std::collections::HashMap;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use raptormq_config::ServerConfig;
use raptormq_protocol::code::{RequestCode as Code, ResponseCode};
use raptormq_protocol::command::{Command, Version};
use raptormq_protocol::remarks::NO_RESPONSE;
use raptormq_protocol::{body_limit, send_back};
use raptormq_remoting::task;
use raptormq_remoting::{
    CallError, Connection, Gate, Outcome, Output, Passwords, Perimeter, Request, Response, Server, ServerOptions,
    Service, StartError, Warnings,
};

use self::admission::{Admission, Admitted};
use self::client::Client;
use self::limits::Permits;
pub(crate) use self::limits::RequestLimits;
use self::pacing::Pacer;
use crate::Proxy;
use crate::access::{AccessError, Caller};
use crate::brokers::{Attributed, BrokerError};

/// How a request is served.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    /// Served from the name servers' route, with the proxy's address in place of each broker's.
    Route,
    /// Forwarded to the broker that it names.
    Broker,
    /// Like `Broker`, after checking that the message matches its topic's type.
    Send,
    /// Like `Broker`, but a long poll whose duration in milliseconds is in this field.
    Poll(&'static str),
    /// Forwarded to all brokers of the client, which has one address for them and names none.
    AllBrokers,
}

/// Administration requests are not served, as in RocketMQ. The Rust client reads its group's and its topic's
/// settings before it pops.
#[rustfmt::skip]
fn classify(code: Code) -> Option<RequestKind> {
    Some(match code {
        Code::GET_ROUTEINFO_BY_TOPIC => RequestKind::Route,
        Code::SEND_MESSAGE | Code::SEND_MESSAGE_V2 | Code::SEND_BATCH_MESSAGE => RequestKind::Send,
        Code::PULL_MESSAGE | Code::LITE_PULL_MESSAGE => RequestKind::Poll("suspendTimeoutMillis"),
        Code::POP_MESSAGE | Code::NOTIFICATION => RequestKind::Poll("pollTime"),
        Code::CONSUMER_SEND_MSG_BACK | Code::RECALL_MESSAGE | Code::END_TRANSACTION
        | Code::SEND_REPLY_MESSAGE | Code::SEND_REPLY_MESSAGE_V2
        | Code::ACK_MESSAGE | Code::BATCH_ACK_MESSAGE | Code::CHANGE_MESSAGE_INVISIBLETIME
        | Code::QUERY_CONSUMER_OFFSET | Code::UPDATE_CONSUMER_OFFSET | Code::LOCK_BATCH_MQ | Code::UNLOCK_BATCH_MQ
        | Code::SEARCH_OFFSET_BY_TIMESTAMP | Code::GET_MAX_OFFSET | Code::GET_MIN_OFFSET
        | Code::GET_EARLIEST_MSG_STORETIME | Code::GET_SUBSCRIPTIONGROUP_CONFIG
        | Code::GET_TOPIC_CONFIG => RequestKind::Broker,
        Code::HEART_BEAT | Code::UNREGISTER_CLIENT | Code::CHECK_CLIENT_CONFIG | Code::QUERY_ASSIGNMENT
        | Code::GET_CONSUMER_LIST_BY_GROUP | Code::GET_CONSUMER_CONNECTION_LIST => RequestKind::AllBrokers,
        _ => return None,
    })
}

/// Starts a server without a listener. It adopts the connections that turn out to use the remoting protocol.
pub(crate) fn server(
    proxy: Arc<Proxy>,
    limits: Arc<RequestLimits>,
    config: &ServerConfig,
    perimeter: Perimeter,
) -> Result<Server, StartError> {
    // The ports have checked the addresses, and access control checks them again if the passwords go away.
    let gate = Gate { perimeter, passwords: Passwords::On };
    let options = ServerOptions { gate, name: "proxy-io".to_owned(), shutdown_wait: Duration::ZERO, ..config.into() };
    let config = config.clone();
    Server::start(options, move |_| Thread {
        proxy: proxy.clone(),
        limits: limits.clone(),
        pacer: Rc::new(Pacer::new(&config)),
        warnings: Rc::default(),
        clients: RefCell::default(),
    })
}

/// The clients of one I/O thread, by connection id. Their requests run as tasks on that thread, and start in order.
struct Thread {
    proxy: Arc<Proxy>,
    limits: Arc<RequestLimits>,
    pacer: Rc<Pacer>,
    warnings: Rc<Warnings>,
    clients: RefCell<HashMap<u64, Rc<Client>>>,
}

impl Service for Thread {
    type Ticket = Infallible;

    fn handle(&self, peer: &Connection, command: &Command<'_>, out: &mut Output) -> Outcome<Infallible> {
        if let Err(failure) = self.begin(peer, command)
            && let Some(response) = Requester::of(command).response(Err(failure), peer, &self.warnings)
        {
            out.respond_with(command, &with_region(&self.proxy, response));
        }
        Outcome::Done
    }

    #[inline]
    fn poll_read_limit(&self, peer: &Connection, frame_bytes: usize, context: &mut Context<'_>) -> Poll<usize> {
        self.pacer.poll_read_limit(peer.id(), frame_bytes, context)
    }

    fn end_turn(&self) {}

    fn finish(&self, _: &Connection, _: Infallible, _: &mut Output) {}

    fn closed(&self, peer: &Connection) {
        if let Some(client) = self.clients.borrow_mut().remove(&peer.id()) {
            client.leave();
        }
    }
}

impl Thread {
    fn begin(&self, peer: &Connection, command: &Command<'_>) -> Result<(), Failure> {
        let kind = classify(Code(command.code)).ok_or_else(|| {
            let remark = format!(" request type {} not supported by a proxy; connect to the name server", command.code);
            Failure::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED, remark)
        })?;
        body_limit::check(command.code, command.body).map_err(Failure::system)?;
        self.limits.check_running(command.version)?;
        let new = || {
            let client = Rc::new(Client::new(self.proxy.clone(), peer.clone(), command.language));
            task::spawn_local(register::follow_masters(client.clone()));
            task::spawn_local(client.clone().close_when_evicted());
            task::spawn_local(client.clone().leave_when_drained(self.limits.clone()));
            client
        };
        let client = self.clients.borrow_mut().entry(peer.id()).or_insert_with(new).clone();
        let admission = Admission::begin(&self.limits, &client, kind, command)?;
        let requester = Requester::of(command);
        let responder = match kind {
            // A list of connections may exceed a frame.
            RequestKind::AllBrokers => peer.table_responder(command),
            _ => peer.responder(command),
        };
        let (limits, warnings) = (self.limits.clone(), self.warnings.clone());
        let serving = async move {
            // The permits last until the response is queued, because a stop waits for them.
            let (result, _permits) = match admission.complete(&limits, &client, kind).await {
                Ok(Admitted { request, caller, mut permits }) => {
                    (serve(&client, kind, (request, &caller), requester, &mut permits).await, Some(permits))
                }
                Err(failure) => (Err(failure), None),
            };
            if let Some(response) = requester.response(result, &client.connection, &warnings) {
                responder.respond_with(&client.charged(with_region(&client.proxy, response)));
            }
        };
        match self.pacer.count(command.body.len()) {
            Some(paced) => tokio::task::spawn_local(paced.during(serving)),
            None => tokio::task::spawn_local(serving),
        };
        Ok(())
    }
}

async fn serve(
    client: &Rc<Client>,
    kind: RequestKind,
    (mut request, caller): (Attributed, &Caller),
    Requester { version, is_oneway, .. }: Requester,
    permits: &mut Permits,
) -> Result<Response, Failure> {
    if request.code == Code::HEART_BEAT {
        return all_brokers::heartbeat(client, request, caller, version, permits).await;
    }
    checked_body::apply(&mut request, caller, permits)?;
    let broker = match kind {
        RequestKind::Route => return route::serve(client, &request, version).await,
        RequestKind::AllBrokers => return all_brokers::forward(client, request, permits).await,
        RequestKind::Broker | RequestKind::Send | RequestKind::Poll(_) => {
            target::broker_of(client, &mut request).await?
        }
    };
    let share = permits.share(&broker);
    if let Some(failure) = share.excess()
        && has_several_brokers(&client.proxy).await
    {
        return Err(failure);
    }
    let response = match kind {
        RequestKind::Send => forward::send(client, &broker, request, is_oneway).await,
        RequestKind::Poll(field) => forward::poll(client, &broker, (request, caller), field).await,
        _ if is_oneway => forward::oneway(client, &broker, request).await,
        _ => forward::call(client, &broker, request).await,
    }?;
    drop(share);
    client.used.borrow_mut().insert(broker);
    Ok(response)
}

/// The properties of a request that determine which responses its sender can handle.
#[derive(Clone, Copy)]
struct Requester {
    code: Code,
    version: Version,
    is_oneway: bool,
    ignores_errors: bool,
}

impl Requester {
    fn of(command: &Command<'_>) -> Requester {
        let (code, version) = (Code(command.code), command.version);
        // The 4.x clients for Java and C++ take any error for a missing offset, and skip to the end of the queue. Without
        // a response, they ask again.
        let skips_backlog =
            code == Code::QUERY_CONSUMER_OFFSET && version < Version::V5_0_0 && command.language.name() != "GO";
        let ignores_errors = skips_backlog || send_back::ignores_errors(command);
        Requester { code, version, is_oneway: command.is_oneway(), ignores_errors }
    }

    /// The response to send, if any. A failure that cannot be reported to the client is logged.
    fn response(self, result: Result<Response, Failure>, peer: &Connection, warnings: &Warnings) -> Option<Response> {
        // Of the proxy's own failures, only a missing permission is final, and an ambiguous broker for an offset query.
        let is_withheld = self.ignores_errors
            && match &result {
                Ok(response) => send_back::is_temporary(response.code) || response.code == ResponseCode::GO_AWAY,
                Err(Failure { code: ResponseCode::VERSION_NOT_SUPPORTED, .. }) => {
                    self.code != Code::QUERY_CONSUMER_OFFSET
                }
                Err(failure) => failure.code != ResponseCode::NO_PERMISSION,
            };
        let response = result.unwrap_or_else(Response::from);
        if !is_withheld && !self.is_oneway {
            return Some(response);
        }
        if !response.is_success()
            && let Some(suppressed) = warnings.allow()
        {
            let (request, client, code) = (self.code, peer.client_addr(), response.code);
            let reason = format!("{:.500}", response.remark.unwrap_or_default());
            tracing::warn!(%request, %client, %code, reason, suppressed, "request failed; no response is sent to the client");
        }
        None
    }
}

async fn has_several_brokers(proxy: &Proxy) -> bool {
    proxy.brokers.cluster().await.is_ok_and(|cluster| cluster.broker_addr_table.len() > 1)
}

/// Copies a request without the fields that identify its sender.
fn anonymous(command: &Command<'_>) -> Request {
    let request = Request::new(Code(command.code)).body(command.body.to_vec());
    let fields = command.fields.iter().filter(|(key, _)| !raptormq_auth::is_identity_field(key));
    fields.fold(request, |request, (key, value)| request.field(key, value))
}

/// Overrides the broker's region and tracing fields with the proxy's.
fn with_region(proxy: &Proxy, mut response: Response) -> Response {
    let config = &proxy.config;
    let own = [("MSG_REGION", config.region_id.as_str()), ("TRACE_ON", if config.trace_on { "true" } else { "false" })];
    let fields = std::mem::take(&mut response.fields);
    let others = fields.iter().filter(|(key, _)| own.iter().all(|(name, _)| name != key));
    others.chain(own).fold(response, |response, (key, value)| response.field(key, value))
}

/// An error response that the proxy generates.
struct Failure {
    code: ResponseCode,
    remark: String,
}

impl Failure {
    fn new(code: ResponseCode, remark: impl ToString) -> Failure {
        Failure { code, remark: remark.to_string() }
    }

    fn system(remark: impl ToString) -> Failure {
        Failure::new(ResponseCode::SYSTEM_ERROR, remark)
    }
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Failure {
        match error {
            BrokerError::Rejected { code, remark } => Failure { code, remark },
            BrokerError::NoRoute(_) => Failure::new(ResponseCode::TOPIC_NOT_EXIST, error),
            BrokerError::Call(cause) if !matches!(*cause, CallError::TooLong { .. }) => {
                Failure::system(format!("{NO_RESPONSE}: {cause}"))
            }
            _ => Failure::system(error),
        }
    }
}

impl From<AccessError> for Failure {
    fn from(rejection: AccessError) -> Failure {
        Failure::new(rejection.code(), &rejection)
    }
}

impl From<Failure> for Response {
    fn from(failure: Failure) -> Response {
        Response::new(failure.code).remark(failure.remark)
    }
}

#[cfg(test)]
mod tests {
    use raptormq_testkit::request_table::check_requests;

    use super::*;

    /// One test for both columns, because each writes the whole page when it is updated.
    #[test]
    fn the_manual_lists_how_every_request_is_forwarded_and_repeated() {
        check_requests("Proxy", |code| {
            let place = match classify(code) {
                None => "–",
                Some(RequestKind::Route) => "name server",
                Some(RequestKind::Broker | RequestKind::Send | RequestKind::Poll(_)) => "its broker",
                Some(RequestKind::AllBrokers) => "all brokers",
            };
            place.to_owned()
        });
        check_requests("Retry", |code| {
            if crate::brokers::REPEATABLE.contains(&code) { "always" } else { "once" }.to_owned()
        });
    }
}
