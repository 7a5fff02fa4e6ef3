//! A scripted server that registers as a broker without belonging to the cluster.

use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::Command;
use raptormq_protocol::header::RegisterBrokerRequestHeader;
use raptormq_remoting::{Connection, Listen, Outcome, Output, Request, Response, Server, ServerOptions, Service};

use crate::{Peer, until};

/// Records every request, and responds as its script says or relays the request to a real broker.
pub struct Impostor {
    server: Server,
    script: Arc<Script>,
    /// These connections stay open, because a name server unregisters a broker that disconnects.
    registration: Mutex<Vec<Peer>>,
}

type Respond = Box<dyn Fn(&Request) -> Option<Response> + Send + Sync>;

struct Script {
    respond: Respond,
    real_broker: Peer,
    exchanges: Mutex<Vec<(Request, Response)>>,
    senders: Mutex<Vec<(Request, Connection)>>,
}

impl Impostor {
    /// Listens on a free port. A request for which `respond` returns `None` goes to `real_broker` unchanged.
    pub fn start(
        real_broker: &str,
        respond: impl Fn(&Request) -> Option<Response> + Send + Sync + 'static,
    ) -> Impostor {
        let script = Script {
            respond: Box::new(respond),
            real_broker: Peer::new(real_broker),
            exchanges: Mutex::default(),
            senders: Mutex::default(),
        };
        let script = Arc::new(script);
        let listen = Listen { address: ([127, 0, 0, 1], 0).into(), key: "listenPort" };
        let options = ServerOptions { listen: vec![listen], io_threads: 1, ..ServerOptions::default() };
        let shared = Arc::clone(&script);
        let server = Server::start(options, move |_| Scripted(Arc::clone(&shared))).expect("a free port");
        Impostor { server, script, registration: Mutex::default() }
    }

    /// Its address, as `host:port`.
    pub fn addr(&self) -> String {
        self.server.local_addrs()[0].to_string()
    }

    /// Registers as the master of `broker_name` in `DefaultCluster`, with the topics `T` and `U`.
    pub async fn register(&self, name_server: &str, broker_name: &str) {
        let address = self.addr();
        let header = RegisterBrokerRequestHeader {
            broker_name,
            broker_addr: &address,
            cluster_name: "DefaultCluster",
            ha_server_addr: "127.0.0.1:1",
            ..RegisterBrokerRequestHeader::default()
        };
        let topic =
            |name| format!(r#""{name}":{{"topicName":"{name}","perm":6,"readQueueNums":1,"writeQueueNums":1}}"#);
        let (t, u) = (topic("T"), topic("U"));
        let body = format!(
            r#"{{"topicConfigSerializeWrapper":{{"dataVersion":{{"counter":1}},"topicConfigTable":{{{t},{u}}}}}}}"#
        );
        let peer = Peer::new(name_server);
        peer.ok(Request::new(RequestCode::REGISTER_BROKER).header(&header).body(body)).await;
        self.registration.lock().push(peer);
    }

    /// The requests so far, each with the response that it got.
    pub fn exchanges(&self) -> Vec<(Request, Response)> {
        self.script.exchanges.lock().clone()
    }

    /// The connection on which the last matching request has arrived.
    pub fn sender_of(&self, matches: impl Fn(&Request) -> bool) -> Option<Connection> {
        let senders = self.script.senders.lock();
        senders.iter().rfind(|(request, _)| matches(request)).map(|(_, connection)| connection.clone())
    }

    /// Waits until it has responded to `count` requests with this code, and returns the last of them.
    pub async fn received(&self, code: RequestCode, count: usize) -> Request {
        let nth = async || self.exchanges().into_iter().filter(|(request, _)| request.code == code).nth(count - 1);
        until(&format!("{count} requests with code {code}"), nth).await.0
    }
}

struct Scripted(Arc<Script>);

impl Service for Scripted {
    type Ticket = ();

    fn handle(&self, peer: &Connection, command: &Command<'_>, _: &mut Output) -> Outcome<()> {
        let request = Request::new(RequestCode(command.code)).body(command.body.to_vec());
        let request = command.fields.iter().fold(request, |request, (key, value)| request.field(key, value));
        self.0.senders.lock().push((request.clone(), peer.clone()));
        let (script, responder) = (Arc::clone(&self.0), peer.responder(command));
        tokio::task::spawn_local(async move {
            let response = match (script.respond)(&request) {
                Some(response) => Ok(response),
                None => script.real_broker.try_call(request.clone()).await,
            };
            if let Ok(response) = response {
                script.exchanges.lock().push((request, response.clone()));
                responder.respond_with(&response);
            }
        });
        Outcome::Done
    }

    fn end_turn(&self) {}

    fn finish(&self, _: &Connection, (): (), _: &mut Output) {}

    fn closed(&self, _: &Connection) {}
}
