//! Raft's calls between members.

use std::io;
use std::sync::Arc;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::type_config::alias::VoteOf;
use openraft::{EmptyNode, Raft, RaftNetworkFactory, RaftNetworkV2};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::storage::{Applied, Snapshot, Storage};
use super::{CALL_TIMEOUT, Types};
use crate::dledger::election::Election;
use crate::raft_wire::{AppendResponse, VoteCall};
use crate::{BoxFuture, MemberId};

/// Carries a request to [`super::Consensus::respond`] of another member, and the response back.
pub(crate) trait Transport: Send + Sync {
    fn send(&self, to: MemberId, call: RaftCall) -> BoxFuture<'_, io::Result<Vec<u8>>>;
}

#[derive(Serialize, Deserialize)]
pub(crate) enum RaftCall {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteCall<Types>),
    Snapshot(VoteOf<Types>, Applied),
}

pub(super) async fn respond(raft: &Raft<Types, Storage>, call: RaftCall) -> io::Result<Vec<u8>> {
    let encoded = match call {
        RaftCall::Append(request) => {
            let result = raft.append_entries(request).await.map_err(io::Error::other)?;
            serde_json::to_vec(&AppendResponse::<Types>::of(result))?
        }
        RaftCall::Vote(request) => {
            let response = request.deliver(raft).await.map_err(io::Error::other)?;
            serde_json::to_vec(&response)?
        }
        RaftCall::Snapshot(vote, applied) => {
            let response = raft.install_full_snapshot(vote, applied.into_snapshot()).await.map_err(io::Error::other)?;
            serde_json::to_vec(&response)?
        }
    };
    Ok(encoded)
}

pub(super) struct Peers(pub Arc<dyn Transport>);

impl RaftNetworkFactory<Types> for Peers {
    type Network = Client;

    async fn new_client(&mut self, to: u64, _: &EmptyNode) -> Client {
        Client { transport: self.0.clone(), to: to as MemberId }
    }
}

pub(super) struct Client {
    transport: Arc<dyn Transport>,
    to: MemberId,
}

impl Client {
    async fn call<T: DeserializeOwned>(&self, call: RaftCall) -> Result<T, Unreachable<Types>> {
        self.exchange(call).await.map_err(|error| Unreachable::new(&error))
    }

    async fn exchange<T: DeserializeOwned>(&self, call: RaftCall) -> io::Result<T> {
        let response = tokio::time::timeout(CALL_TIMEOUT, self.transport.send(self.to, call)).await??;
        Ok(serde_json::from_slice(&response)?)
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = Option<Election>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        let response: AppendResponse<Types> = self.call(RaftCall::Append(request)).await?;
        Ok(response.into_result(previous, last)?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(RaftCall::Vote(request.into())).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.call(RaftCall::Snapshot(vote, Applied { meta: snapshot.meta, election: snapshot.snapshot })).await?)
    }
}
