//! The requests that a broker sends to a controller. Java: `broker/out/BrokerOuterAPI.java`.

use std::fmt::Display;
use std::time::Duration;

use raptormq_protocol::body::{BrokerReplicasInfo, ReplicaIdentity, SyncStateSet};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::header::{
    AlterSyncStateSetRequestHeader, AlterSyncStateSetResponseHeader, ApplyBrokerIdRequestHeader,
    BrokerHeartbeatRequestHeader, ElectMasterRequestHeader, ElectedMasterHeader, GetMetaDataResponseHeader,
    GetReplicaInfoRequestHeader, NextBrokerIdHeader, RegisterBrokerToControllerRequestHeader,
};
use raptormq_protocol::json;
use raptormq_remoting::{CallError, Request, Response};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::Node;
use super::identity::Application;
use super::leader::{Links, Metadata, Status};
use super::view::{GroupState, Master, SetChange, Vendor};
use crate::missing::Missing;
use crate::{Condition, Epoch, Guidance, MemberId, ReplicaReport, SyncState, voters};

/// The timeout of a request, as in RocketMQ.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
/// While the leader takes longer than this to respond, the agent searches for a new leader at this interval.
const SLOW_RESPONSE: Duration = Duration::from_millis(100);
/// The broker id in an election that no broker has asked for.
const NOBODY: i64 = -1;
/// The limit for the part of a remark that is shown.
const REMARK_CHARS_MAX: usize = 1000;

/// Why a request did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Failure {
    #[error("{0}")]
    NotSent(String),
    #[error("{0}")]
    NoResponse(String),
    #[error("the controller {address} denies access: {remark}")]
    Denied { address: String, remark: String },
    #[error("the controller {address} responds with code {}: {remark}", code.0)]
    Rejected { address: String, code: ResponseCode, remark: String },
    #[error("the controller {address} sent an invalid response: {reason}")]
    Invalid { address: String, reason: String },
}

impl Failure {
    pub(super) fn code(&self) -> Option<ResponseCode> {
        if let Failure::Rejected { code, .. } = self { Some(*code) } else { None }
    }

    /// Whether the request will never take effect. `CONTROLLER_NOT_LEADER` does not guarantee that, because a
    /// controller also sends that code when it has lost the leadership after proposing the change.
    pub(super) fn is_final(&self) -> bool {
        match self {
            Failure::NotSent(_) | Failure::Denied { .. } => true,
            Failure::NoResponse(_) | Failure::Invalid { .. } => false,
            Failure::Rejected { code, .. } => {
                let verdicts =
                    ResponseCode::CONTROLLER_FENCED_MASTER_EPOCH.0..=ResponseCode::CONTROLLER_BROKER_ID_INVALID.0;
                verdicts.contains(&code.0) && *code != ResponseCode::CONTROLLER_NOT_LEADER
            }
        }
    }

    /// Whether the controller is unreachable or no longer the leader.
    fn suggests_new_leader(&self) -> bool {
        matches!(self, Failure::NotSent(_) | Failure::NoResponse(_))
            || self.code() == Some(ResponseCode::CONTROLLER_NOT_LEADER)
    }

    /// Whether the controller does not know this broker or its group.
    pub(super) fn is_unknown_broker(&self) -> bool {
        matches!(
            self.code(),
            Some(
                ResponseCode::CONTROLLER_BROKER_METADATA_NOT_EXIST
                    | ResponseCode::CONTROLLER_BROKER_NEED_TO_BE_REGISTERED
            )
        )
    }
}

/// The controller that was the leader when a sequence of requests began.
pub(super) struct Leader<'a> {
    pub node: &'a Node,
    pub address: String,
    pub vendor: Vendor,
}

impl Leader<'_> {
    pub(super) async fn next_id(&self) -> Result<MemberId, Failure> {
        let (cluster_name, broker_name) = self.names();
        let header = NextBrokerIdHeader { cluster_name, broker_name, next_broker_id: None };
        let response = self.call(self.with_report(RequestCode::CONTROLLER_GET_NEXT_BROKER_ID).header(&header)).await?;
        let header: NextBrokerIdHeader = response.header().map_err(|error| self.invalid(error))?;
        self.id(header.next_broker_id.unwrap_or(NOBODY))
    }

    /// Returns false if the id belongs to another broker.
    pub(super) async fn apply_for_id(&self, application: &Application) -> Result<bool, Failure> {
        let (cluster_name, broker_name) = self.names();
        let header = ApplyBrokerIdRequestHeader {
            cluster_name,
            broker_name,
            applied_broker_id: Some(application.id.into()),
            register_check_code: &application.check_code,
        };
        match self.call(self.with_report(RequestCode::CONTROLLER_APPLY_BROKER_ID).header(&header)).await {
            Ok(_) => Ok(true),
            Err(failure) if failure.code() == Some(ResponseCode::CONTROLLER_BROKER_ID_INVALID) => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    pub(super) async fn register(&self, id: MemberId) -> Result<(), Failure> {
        let (cluster_name, broker_name) = self.names();
        let header = RegisterBrokerToControllerRequestHeader {
            cluster_name,
            broker_name,
            broker_id: Some(id.into()),
            broker_address: &self.node.options().broker_address,
            invoke_time: self.node.platform.now_ms(),
        };
        self.call(self.with_report(RequestCode::CONTROLLER_REGISTER_BROKER).header(&header)).await.map(drop)
    }

    pub(super) async fn group_state(&self) -> Result<GroupState, Failure> {
        let header = GetReplicaInfoRequestHeader { broker_name: &self.node.options().broker_name };
        let response = self.call(Request::new(RequestCode::CONTROLLER_GET_REPLICA_INFO).header(&header)).await?;
        let header: ElectedMasterHeader = response.header().map_err(|error| self.invalid(error))?;
        let set: SyncStateSet = json::from_slice(&response.body).map_err(|error| self.invalid(error))?;

        let master_epoch = header.master_epoch.filter(|it| *it >= 0).ok_or_else(|| self.invalid("no masterEpoch"))?;
        let members = set.sync_state_set.iter().map(|id| self.id(*id)).collect::<Result<_, _>>()?;
        let master = match header.master_broker_id {
            Some(id) if master_epoch > 0 => {
                let address = header.master_address.filter(|it| !it.is_empty());
                let address = address.ok_or_else(|| self.invalid(format!("the master {id} is not registered")))?;
                let boot = response.fields.get("masterBoot").and_then(|boot| boot.parse().ok());
                Some(Master { id: self.id(id)?, address: address.to_owned(), boot })
            }
            _ => None,
        };

        let guidance = response.fields.get(Guidance::FIELD).and_then(|json| serde_json::from_str(json).ok());
        let voters = response.fields.get(voters::FIELD).and_then(|json| serde_json::from_str(json).ok());
        Ok(GroupState {
            master,
            sync_state: SyncState { master_epoch, epoch: set.sync_state_set_epoch, members },
            hand_over_to: header.hand_over_to.map(|id| self.id(id)).transpose()?,
            guidance: guidance.unwrap_or_default(),
            voters: voters.unwrap_or_default(),
        })
    }

    /// All registered replicas of the group.
    pub(super) async fn replicas(&self) -> Result<Vec<ReplicaIdentity>, Failure> {
        let name = self.node.options().broker_name.as_str();
        let response = self.call(Request::new(RequestCode::CONTROLLER_GET_SYNC_STATE_DATA).body(body(&[name]))).await?;
        let mut groups: BrokerReplicasInfo = json::from_slice(&response.body).map_err(|error| self.invalid(error))?;
        let group = groups.replicas_info_table.remove(name).unwrap_or_default();
        Ok([group.in_sync_replicas, group.not_in_sync_replicas].concat())
    }

    /// Returns the epoch of the new set.
    pub(super) async fn alter_sync_state(&self, id: MemberId, change: &SetChange) -> Result<i32, Failure> {
        let SetChange { current, members, eligible } = change;
        let header = AlterSyncStateSetRequestHeader {
            broker_name: &self.node.options().broker_name,
            master_broker_id: Some(id.into()),
            master_epoch: Some(current.master_epoch),
            invoke_time: self.node.platform.now_ms(),
        };
        let sync_state_set = members.iter().copied().map(i64::from).collect_tree();
        let set = SyncStateSet { sync_state_set, sync_state_set_epoch: current.epoch };
        let mut request = Request::new(RequestCode::CONTROLLER_ALTER_SYNC_STATE_SET).header(&header).body(body(&set));
        if let Some(eligible) = eligible {
            request = request.field(Condition::ELIGIBLE_FIELD, &String::from_utf8_lossy(&body(eligible)));
        }

        let response = self.call(request).await?;
        let header: AlterSyncStateSetResponseHeader = response.header().map_err(|error| self.invalid(error))?;
        if header.new_sync_state_set_epoch <= current.epoch {
            return Err(self.invalid("newSyncStateSetEpoch has not risen"));
        }
        Ok(header.new_sync_state_set_epoch)
    }

    /// Succeeds if the group has a master afterwards.
    pub(super) async fn ask_for_election(&self, id: MemberId) -> Result<(), Failure> {
        let header = ElectMasterRequestHeader { broker_id: id.into(), designate_elect: false, ..self.election() };
        self.elect(&header, ResponseCode::CONTROLLER_MASTER_STILL_EXIST).await
    }

    /// Requests the election of `successor`. With `None` the controller chooses, which only RaptorMQ's can do.
    pub(super) async fn hand_over(&self, epoch: Epoch, successor: Option<MemberId>) -> Result<(), Failure> {
        let header = ElectMasterRequestHeader {
            broker_id: successor.map_or(NOBODY, i64::from),
            designate_elect: successor.is_some(),
            drained_epoch: Some(epoch),
            ..self.election()
        };
        self.elect(&header, ResponseCode::CONTROLLER_MASTER_STILL_EXIST).await
    }

    /// Asks for the election of nobody. RocketMQ's controller then starts an epoch without a master, and keeps the set.
    pub(super) async fn end_epoch(&self) -> Result<(), Failure> {
        self.elect(&self.election(), ResponseCode::CONTROLLER_MASTER_NOT_AVAILABLE).await
    }

    fn election(&self) -> ElectMasterRequestHeader<'_> {
        let (cluster_name, broker_name) = self.names();
        ElectMasterRequestHeader {
            cluster_name,
            broker_name,
            broker_id: NOBODY,
            designate_elect: true,
            invoke_time: self.node.platform.now_ms(),
            drained_epoch: None,
        }
    }

    async fn elect(&self, header: &ElectMasterRequestHeader<'_>, also_success: ResponseCode) -> Result<(), Failure> {
        match self.call(Request::new(RequestCode::CONTROLLER_ELECT_MASTER).header(header)).await {
            Err(failure) if failure.code() != Some(also_success) => Err(failure),
            _ => Ok(()),
        }
    }

    /// Sends a request to the leader. Fails as soon as another controller is the leader.
    async fn call(&self, request: Request) -> Result<Response, Failure> {
        let Leader { node, address, .. } = self;
        let is_leader = |links: &Links| links.leader().is_some_and(|(leader, _)| leader == address);
        let replaced = || format!("{address} is no longer the leader of the controllers");
        if !node.links.read(is_leader) {
            return Err(Failure::NotSent(replaced()));
        }

        let search = async {
            loop {
                sleep(SLOW_RESPONSE).await;
                node.search_leader();
            }
        };
        let result = tokio::select! {
            biased;
            result = call(node, address, request) => result,
            _ = node.links.run_while(is_leader, search) => return Err(Failure::NoResponse(replaced())),
        };

        if let Err(failure) = &result
            && failure.suggests_new_leader()
        {
            node.set_status(address, Status::Down(failure.to_string()));
            node.search_leader();
        }
        result
    }

    fn with_report(&self, code: RequestCode) -> Request {
        let report = self.node.view().read(|view| view.report());
        Request::new(code).body(body(&report))
    }

    /// The cluster name and the broker name.
    fn names(&self) -> (&str, &str) {
        (&self.node.options().cluster_name, &self.node.options().broker_name)
    }

    fn id(&self, id: i64) -> Result<MemberId, Failure> {
        match MemberId::try_from(id) {
            Ok(id) if id > 0 => Ok(id),
            _ => Err(self.invalid(format!("broker id {id}"))),
        }
    }

    fn invalid(&self, reason: impl Display) -> Failure {
        invalid(&self.address, reason)
    }
}

/// Asks a controller which controller is the leader. Only the connection's timeout applies.
pub(super) async fn metadata(node: &Node, address: &str) -> Result<Metadata, Failure> {
    let request = Request::new(RequestCode::CONTROLLER_GET_METADATA_INFO);
    let response = check(address, node.platform.call(address, request).await)?;
    let header: GetMetaDataResponseHeader = response.header().map_err(|error| invalid(address, error))?;
    Ok(Metadata {
        vendor: if header.raptormq_version.is_some() { Vendor::RaptorMq } else { Vendor::RocketMq },
        is_leader: header.is_leader,
        leader_address: header.controller_leader_address.filter(|it| !it.is_empty()).map(str::to_owned),
        peers: header.peers.split_terminator(';').map(str::to_owned).collect_tree(),
    })
}

/// The body of a heartbeat.
#[derive(Serialize)]
struct Reports {
    #[serde(flatten)]
    report: ReplicaReport,
    #[serde(flatten)]
    condition: Condition,
}

/// Builds a heartbeat. Also returns the view's report and condition, so that the caller can tell when they change.
pub(super) fn heartbeat(node: &Node) -> (Request, (ReplicaReport, Condition)) {
    // The confirm offset is read first, because it must not exceed the reported end of the log.
    let confirm_offset = node.host.confirm_offset();
    node.read_replica();
    let (id, log, coverage) = node.view().read(|view| (view.id, view.replica.log, view.coverage));
    let (report, condition) = node.view().read(|view| (view.report(), view.condition));

    let options = node.options();
    let header = BrokerHeartbeatRequestHeader {
        cluster_name: &options.cluster_name,
        broker_addr: &options.broker_address,
        broker_name: &options.broker_name,
        broker_id: id.map(i64::from),
        // RocketMQ reports -1 for a log without epochs.
        epoch: Some(if log.epoch > 0 { log.epoch } else { -1 }),
        max_offset: Some(log.end),
        confirm_offset,
        heartbeat_timeout_mills: options.heartbeat_timeout.as_millis().try_into().ok(),
        election_priority: Some(options.election_priority),
    };

    let body = body(&Reports { report: ReplicaReport { coverage, ..report.clone() }, condition });
    let request = Request::new(RequestCode::BROKER_HEARTBEAT).header(&header).body(body);
    let missing = Missing::of_host(&*node.host, &condition);
    (missing.write_header(request), (report, condition))
}

/// Whether the broker at `address` has taken the master role. Only a master reports its replication address.
pub(super) async fn is_master(node: &Node, address: &str) -> Result<bool, Failure> {
    let response = call(node, address, Request::new(RequestCode::EXCHANGE_BROKER_HA_INFO)).await?;
    Ok(response.fields.get("masterHaAddress").is_some_and(|it| !it.is_empty()))
}

async fn call(node: &Node, address: &str, request: Request) -> Result<Response, Failure> {
    let result = timeout(TIMEOUT, node.platform.call(address, request)).await.map_err(|_| timed_out(address))?;
    check(address, result)
}

pub(super) fn timed_out(address: &str) -> Failure {
    Failure::NoResponse(format!("{address} has not responded within {TIMEOUT:?}"))
}

/// Converts a failed call or an error response into a [`Failure`].
pub(super) fn check(address: &str, result: Result<Response, CallError>) -> Result<Response, Failure> {
    let response = match result {
        Ok(response) => response,
        Err(error) if error.outcome_unknown() => return Err(Failure::NoResponse(error.to_string())),
        Err(error) => return Err(Failure::NotSent(error.to_string())),
    };
    if response.is_success() {
        return Ok(response);
    }

    let address = address.to_owned();
    let remark = printable(response.remark.as_deref().unwrap_or_default());
    Err(match response.code {
        ResponseCode::NO_PERMISSION => Failure::Denied { address, remark },
        code => Failure::Rejected { address, code, remark },
    })
}

/// Shortens a remark and replaces its control characters, so that it fits into a log line.
fn printable(remark: &str) -> String {
    remark.trim().chars().take(REMARK_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn invalid(address: &str, reason: impl Display) -> Failure {
    Failure::Invalid { address: address.to_owned(), reason: reason.to_string() }
}

fn body(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the bodies have no maps")
}
