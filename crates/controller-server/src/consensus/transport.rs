//! The calls between controllers: request 29008, with a JSON body.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::type_config::alias::VoteOf;
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use raptormq_controller::{AppendResponse, VoteCall};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::peers::{Peers, Watch};
use super::storage::{Applied, Snapshot};
use super::{Consensus, NodeId, Types};
use crate::roster::Peer;
use crate::state::State;

/// The timeout of an append. Raft repeats it, and the second attempt finds the entries written.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a vote or a snapshot, which must allow for a slow disk.
const LONG_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(super) enum Call {
    /// Asks for the receiver's status.
    Watch(Watch),
    /// A Raft message for one node of one group.
    Raft { to: NodeId, group_id: Option<u64>, message: Box<Message> },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Message {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteCall<Types>),
    Snapshot(VoteOf<Types>, Box<Applied>),
}

impl Call {
    pub(super) fn request(&self) -> Request {
        let body = serde_json::to_vec(self).expect("all keys are strings or numbers");
        Request::new(RequestCode::CONTROLLER_PEER_CALL).body(body)
    }
}

impl Consensus {
    /// Handles the body of a call from another controller, and returns the body of the response.
    pub(crate) async fn respond(&self, body: &[u8]) -> Result<Vec<u8>, String> {
        match serde_json::from_slice(body).map_err(|error| format!("invalid call from a controller: {error}"))? {
            Call::Watch(watch) => encode(Ok::<_, String>(self.peers.respond(watch).await)),
            Call::Raft { to, group_id, message } => {
                let own_group_id = self.read(|state| state.group_id);
                if to != self.storage.node_id() || group_id.zip(own_group_id).is_some_and(|(one, other)| one != other) {
                    return Err("the call is meant for another controller, or for this one's earlier data".to_owned());
                }
                // The sender has given up by then. While the disk fails, its calls would crowd out the polls.
                let delivered = tokio::time::timeout(LONG_TIMEOUT, self.deliver(*message)).await;
                delivered.unwrap_or_else(|_| Err(self.delay_reason()))
            }
        }
    }

    async fn deliver(&self, message: Message) -> Result<Vec<u8>, String> {
        match message {
            Message::Append(request) => {
                encode(self.raft.append_entries(request).await.map(AppendResponse::<Types>::of))
            }
            Message::Vote(request) => encode(request.deliver(&self.raft).await),
            Message::Snapshot(vote, applied) => {
                encode(self.raft.install_full_snapshot(vote, applied.into_snapshot()).await)
            }
        }
    }
}

fn encode(result: Result<impl Serialize, impl ToString>) -> Result<Vec<u8>, String> {
    serde_json::to_vec(&result.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
}

pub(super) struct Transport(pub Arc<Peers>);

impl RaftNetworkFactory<Types> for Transport {
    type Network = Client;

    async fn new_client(&mut self, to: NodeId, _: &Peer) -> Client {
        Client { peers: self.0.clone(), to }
    }
}

pub(super) struct Client {
    peers: Arc<Peers>,
    to: NodeId,
}

impl Client {
    async fn call<T: DeserializeOwned>(&self, message: Message, timeout: Duration) -> Result<T, Unreachable<Types>> {
        let call = async {
            // Waiting for the node, not retrying, costs nothing while it is down and no time when it returns.
            let address = tokio::time::timeout(CALL_TIMEOUT, self.peers.address_of(self.to)).await?;
            let call = Call::Raft { to: self.to, group_id: self.peers.group_id(), message: Box::new(message) };
            let response = self.peers.network.call(&address, call.request(), timeout).await?;
            match response.is_success() {
                true => Ok(serde_json::from_slice(&response.body)?),
                false => Err(std::io::Error::other(response.remark.unwrap_or_default())),
            }
        };
        call.await.map_err(|error| Unreachable::new(&error))
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = State;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        let response: AppendResponse<Types> = self.call(Message::Append(request), CALL_TIMEOUT).await?;
        Ok(response.into_result(previous, last)?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(Message::Vote(request.into()), LONG_TIMEOUT).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let applied = Box::new(Applied { meta: snapshot.meta, state: snapshot.snapshot });
        Ok(self.call(Message::Snapshot(vote, applied), LONG_TIMEOUT).await?)
    }
}
