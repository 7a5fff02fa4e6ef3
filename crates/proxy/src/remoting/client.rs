//! A remoting client's connection: who sends on it, and its connections to brokers.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::{Command, CommandWriter, Head, Language};
use raptormq_protocol::frame;
use raptormq_protocol::header::{FieldSink as _, FieldValue};
use raptormq_remoting::{Connection, Request};
use tokio::sync::watch;

use super::register::Registration;
use super::relay::Relay;
use super::{Failure, anonymous};
use crate::Proxy;
use crate::access::Origin;
use crate::brokers::Brokers;

/// Lives until its connection has ended and its last request is passed on. Then the brokers see it go.
pub(super) struct Client {
    pub(super) proxy: Arc<Proxy>,
    pub(super) connection: Connection,
    pub(super) brokers: Brokers,
    /// The brokers that it has reached, or whose topics it subscribes to.
    pub(super) used: RefCell<BTreeSet<String>>,
    /// For requests that name no broker: the broker of each topic that last had only one.
    pub(super) only_brokers: RefCell<HashMap<String, String>>,
    pub(super) registration: Arc<Registration>,
    has_left: watch::Sender<bool>,
}

impl Client {
    pub(super) fn new(proxy: Arc<Proxy>, connection: Connection, language: Language) -> Client {
        let registration = Arc::<Registration>::default();
        let relay = Relay { proxy: proxy.clone(), client: connection.clone(), registration: registration.clone() };
        let brokers = proxy.brokers.with_own_connections(language, Arc::new(relay));
        let (used, only_brokers, has_left) = Default::default();
        Client { proxy, connection, brokers, used, only_brokers, registration, has_left }
    }

    /// Checks signature and rights. Returns the request for the brokers, in which only the proxy says whose it is.
    pub(super) fn admit(&self, command: &Command<'_>) -> Result<Request, Failure> {
        let from = Origin { peer: self.connection.peer_addr().ip(), client: self.connection.client_addr().ip() };
        let caller =
            self.proxy.access.remoting(command, from).map_err(|refused| Failure::new(refused.code(), &refused))?;
        Ok(caller.fields().iter().fold(anonymous(command), |request, (key, value)| request.field(key, value)))
    }

    /// Checks a refused request once more: its user may be newer than what the proxy had fetched.
    pub(super) async fn admit_later(&self, Kept(bytes): Kept) -> Result<Request, Failure> {
        Box::pin(self.proxy.access.refresh()).await;
        let frame = frame::split(&bytes, bytes.len())
            .ok()
            .flatten()
            .ok_or_else(|| Failure::system("the header is too long"))?;
        let mut buffer = Vec::new();
        let command = Command::decode(&bytes, &frame, &mut buffer).map_err(Failure::system)?;
        self.admit(&command).inspect_err(|failure| {
            let from = Origin { peer: self.connection.peer_addr().ip(), client: self.connection.client_addr().ip() };
            let (user, request) = (command.fields.get("AccessKey"), RequestCode(command.code));
            self.proxy.access.log_rejection(from, user, request, &failure.remark);
        })
    }

    pub(super) fn leave(&self) {
        self.has_left.send_replace(true);
    }

    pub(super) async fn left(&self) {
        // The sender is `self`'s, so this cannot fail.
        drop(self.has_left.subscribe().wait_for(|has_left| *has_left).await);
    }
}

/// A request as a frame of its own, because a [`Command`] borrows from its connection.
pub(super) struct Kept(Vec<u8>);

impl Kept {
    pub(super) fn new(command: &Command<'_>) -> Kept {
        let mut bytes = Vec::new();
        let mut writer = CommandWriter::new(&mut bytes, command.serialization, Head::request(command.code, 0));
        command.fields.iter().for_each(|(key, value)| writer.field(key, FieldValue::Text(value)));
        writer.finish(command.body);
        Kept(bytes)
    }
}
