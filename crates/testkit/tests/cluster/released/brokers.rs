//! The brokers of a recording with one or more members.

use std::path::{Path, PathBuf};

use raptormq_auth::Credentials;
use raptormq_broker::RunningBroker;
use raptormq_config::BrokerSettings;
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::json;
use raptormq_protocol::message::MessageExt;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::{Peer, until};

use super::Home;

pub(super) const ADMIN: &str = "operator";

pub(super) struct Brokers(Vec<(RunningBroker, Peer)>);

impl Brokers {
    pub(super) fn start(home: &Home, later_ms: i64, settings: impl Fn(&Path) -> BrokerSettings) -> Brokers {
        Brokers(members(home).map(|member| home.start(settings(&member), later_ms)).collect())
    }

    /// The master's response.
    pub(super) async fn call(&self, request: Request) -> Response {
        let role_errors = [ResponseCode::SERVICE_NOT_AVAILABLE, ResponseCode::SLAVE_NOT_AVAILABLE];
        self.call_until(request, |response| !role_errors.contains(&response.code)).await
    }

    pub(super) async fn call_until(&self, request: Request, is_wanted: impl Fn(&Response) -> bool) -> Response {
        let mut last = None;
        until("the expected response from the master", async || {
            if let Some(master) = self.master().await {
                last = Some(self.0[master].1.call(request.clone()).await);
            }
            last.take_if(|response| is_wanted(response)).ok_or_else(|| format!("{last:?}"))
        })
        .await
    }

    async fn master(&self) -> Option<usize> {
        for (member, (_, peer)) in self.0.iter().enumerate() {
            let status = peer.ok(signed(ADMIN, Request::new(RequestCode::GET_BROKER_RUNTIME_INFO))).await;
            if json::from_slice::<KVTable>(&status.body).unwrap().table["brokerActive"] == "true" {
                return Some(member);
            }
        }
        None
    }

    pub(super) async fn stop_master(&mut self) {
        let master = until("a master", async || self.master().await).await;
        self.0.remove(master).0.shutdown().await;
    }

    pub(super) async fn stop(self) {
        for (broker, _) in self.0 {
            broker.shutdown().await;
        }
    }
}

pub(super) fn members(home: &Home) -> impl Iterator<Item = PathBuf> {
    (0..home.recording["members"].as_u64().unwrap()).map(|id| home.directory.path().join(format!("n{id}")))
}

pub(super) fn signed(user: &str, request: Request) -> Request {
    let signature = Credentials::new(user, &format!("{user}-secret")).sign(request.fields.iter(), &request.body);
    signature.into_iter().fold(request, |request, (key, value)| request.field(key, &value))
}

pub(super) fn bodies(response: &Response) -> Vec<String> {
    let messages = MessageExt::decode_all(&response.body, 1 << 20).unwrap();
    messages.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()).collect()
}
