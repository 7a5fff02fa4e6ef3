//! The requests of `mqadmin`, the console and `raptormq controllers`.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use raptormq_protocol::body::{
    BrokerGroupStatus, BrokerReplicasInfo, ControllerPeer, ControllerStatus, ReplicaIdentity, ReplicaStatus,
    ReplicasInfo,
};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::header::{CleanControllerBrokerDataRequestHeader, GetMetaDataResponseHeader};
use raptormq_protocol::{json, release};
use raptormq_remoting::{Request, Response};

use super::{Controller, Handled, header, success_with, system_error};
use crate::liveness::View;
use crate::policy::{GROUPS_MAX, Rejection, import, registry, reject};
use crate::roster::{Kind, Peer};
use crate::state::{BrokerId, Group, Replica};

/// How many imported groups are committed together.
const IMPORT_BATCH: usize = 64;

impl Controller {
    /// CONTROLLER_GET_METADATA_INFO (1005), at every controller.
    pub(super) fn metadata(&self) -> Response {
        let (roster, standing) = (self.consensus.roster(), self.consensus.standing().borrow().clone());
        let entry = |peer: &Peer| match roster.kind {
            Kind::DLedger => format!("{}:{};", peer.name, peer.address),
            Kind::JRaft => format!("{};", peer.address),
        };
        Response::new(ResponseCode::SUCCESS).with_header(&GetMetaDataResponseHeader {
            group: &roster.group,
            controller_leader_id: standing.leader.as_ref().map(|leader| leader.name.as_str()),
            controller_leader_address: standing.leader.as_ref().map(|leader| leader.address.as_str()),
            is_leader: standing.is_leader,
            peers: &standing.members.iter().map(entry).collect::<String>(),
            raptormq_version: Some(release::VERSION),
        })
    }

    /// GET_CONTROLLER_STATUS (29005), at every controller.
    pub(super) fn status(&self) -> ControllerStatus {
        let (roster, standing) = (self.consensus.roster(), self.consensus.standing().borrow().clone());
        let peer = |peer: Peer| ControllerPeer { address: peer.address, id: peer.name };
        ControllerStatus {
            group: roster.group.clone(),
            groups: self.groups().iter().map(|group| self.group_status(group)).collect(),
            id: roster.me.name.clone(),
            leader_id: standing.leader.map(|leader| leader.name),
            peers: standing.members.into_iter().map(peer).collect(),
            recent_elections: self.consensus.read(|state| state.elections.iter().cloned().collect()),
        }
    }

    /// CONTROLLER_GET_SYNC_STATE_DATA (1006).
    pub(super) async fn sync_state_data(&self, request: &Request) -> Handled {
        if request.body.is_empty() {
            return Err(system_error("not set any response code"));
        }
        let names: BTreeSet<String> = json::from_slice(&request.body)?;
        self.ensure_leader().await?;
        self.report(|| {
            let groups = names.iter().filter_map(|name| self.group(name));
            let replicas_info_table =
                groups.map(|group| (group.name.clone(), self.replicas_info(&group))).collect_tree();
            success_with(&BrokerReplicasInfo { replicas_info_table })
        })
        .await
    }

    /// Makes one report at a time, and lets other work go first. A burst of them would otherwise delay the polls of the
    /// other controllers until they elect a new leader.
    pub(super) async fn report(&self, make: impl FnOnce() -> Handled) -> Handled {
        let _turn = self.reporting.lock().await;
        tokio::task::yield_now().await;
        make()
    }

    /// CLEAN_BROKER_DATA (1011).
    pub(super) async fn clean_broker_data(self: &Arc<Self>, request: &Request) -> Handled {
        let fields: CleanControllerBrokerDataRequestHeader<'_> = header(request)?;
        let ids = fields.broker_controller_ids_to_clean.filter(|ids| !ids.trim().is_empty());
        let (name, ids) = (fields.broker_name, ids.map(parse_ids).transpose()?);
        let absent = reject(
            ResponseCode::CONTROLLER_INVALID_CLEAN_BROKER_METADATA,
            format!("Broker {name} is not existed,clean broker data failure."),
        );
        self.decide(name, absent, &|group, view, _| {
            registry::clean(group, view, ids.as_ref(), fields.is_clean_living_broker)
        })
        .await?;
        Ok(Response::new(ResponseCode::SUCCESS))
    }

    /// IMPORT_CONTROLLER_STATE (29006). Nothing is imported if a group is invalid.
    pub(super) async fn import(self: &Arc<Self>, request: &Request) -> Handled {
        let groups: Vec<BrokerGroupStatus> = json::from_slice(&request.body)?;
        if groups.len() > GROUPS_MAX {
            return reject(ResponseCode::CONTROLLER_INVALID_REQUEST, format!("expected at most {GROUPS_MAX} groups"));
        }
        self.ensure_leader().await?;
        let blank = |imported: &BrokerGroupStatus| Group::new(&imported.cluster_name, &imported.broker_name);
        for imported in &groups {
            import::import(self.group(&imported.broker_name).as_deref().unwrap_or(&blank(imported)), imported)?;
        }
        let mut changed_count = 0;
        for batch in groups.chunks(IMPORT_BATCH) {
            let mut imports = FuturesUnordered::new();
            for imported in batch {
                imports.push(async move {
                    let policy = |group: &Group, _: &View<'_>, _| import::import(group, imported);
                    self.decide(&imported.broker_name, Ok(blank(imported)), &policy).await
                });
            }
            while let Some(decided) = imports.next().await {
                changed_count += usize::from(decided?.is_changed);
            }
        }
        let remark =
            format!("broker groups imported: {changed_count}; already up to date: {}", groups.len() - changed_count);
        Ok(Response::new(ResponseCode::SUCCESS).remark(remark))
    }

    /// CHANGE_CONTROLLER_PEERS (29007).
    pub(super) async fn change_peers(&self, request: &Request) -> Handled {
        let invalid = |remark: String| Rejection { code: ResponseCode::CONTROLLER_INVALID_REQUEST, remark };
        let field = |key| request.fields.get(key).ok_or_else(|| invalid(format!("the field {key} is missing")));
        let (action, name, kind) = (field("action")?, field("id")?, self.consensus.roster().kind);
        self.ensure_leader().await?;
        let settings = format!("the controllers' {} and the brokers' controllerAddr", kind.peers_key());
        let remark = match action {
            "add" => {
                let address = field("address")?.to_owned();
                let peer_address = match kind {
                    Kind::DLedger => address.clone(),
                    Kind::JRaft => request.fields.get("peerAddress").unwrap_or(name).to_owned(),
                };
                self.consensus
                    .add_member(Peer { name: name.to_owned(), address, peer_address })
                    .await
                    .map_err(invalid)?;
                format!("{name} is a member; add it to {settings}")
            }
            "remove" => {
                self.consensus.remove_member(name).await.map_err(invalid)?;
                format!("{name} was removed; stop it, and remove it from {settings}")
            }
            _ => return Err(invalid("expected the action add or remove".to_owned())),
        };
        Ok(Response::new(ResponseCode::SUCCESS).remark(remark))
    }

    fn group_status(&self, group: &Group) -> BrokerGroupStatus {
        let replicas = self.observe(group, |view, _| {
            let replica = |(&id, replica): (&BrokerId, &Replica)| ReplicaStatus {
                alive: view.alive(id).is_some(),
                broker_address: replica.address.clone(),
                broker_id: id,
                in_sync: group.sync_state_set.contains(&id),
                learner: view.is_learner(id),
                max_offset: view.replicas[&id].heartbeat.map(|heartbeat| heartbeat.max_offset),
            };
            group.replicas.iter().map(replica).collect()
        });
        BrokerGroupStatus {
            broker_name: group.name.clone(),
            cluster_name: group.cluster.clone(),
            master_broker_id: group.master,
            master_epoch: group.master_epoch,
            next_broker_id: registry::next_id(group),
            replicas,
            sync_state_set_epoch: group.sync_state_set_epoch,
        }
    }

    fn replicas_info(&self, group: &Group) -> ReplicasInfo {
        let replicas = self.group_status(group).replicas;
        let identities = |in_sync: bool| {
            let identity = |replica: &ReplicaStatus| ReplicaIdentity {
                alive: replica.alive,
                broker_address: replica.broker_address.clone(),
                broker_id: replica.broker_id,
                broker_name: group.name.clone(),
            };
            replicas.iter().filter(|replica| replica.in_sync == in_sync).map(identity).collect()
        };
        ReplicasInfo {
            in_sync_replicas: identities(true),
            master_address: group.master_address().map(str::to_owned),
            master_broker_id: group.master,
            master_epoch: group.master_epoch,
            not_in_sync_replicas: identities(false),
            sync_state_set_epoch: group.sync_state_set_epoch,
        }
    }
}

fn parse_ids(text: &str) -> Result<BTreeSet<BrokerId>, Rejection> {
    let parse = |id: &str| {
        id.trim().parse().map_err(|_| Rejection {
            code: ResponseCode::CONTROLLER_INVALID_CLEAN_BROKER_METADATA,
            remark: format!(
                "Please set the option <brokerControllerIdsToClean> according to the format, exception: \
                 java.lang.NumberFormatException: For input string: \"{id}\""
            ),
        })
    };
    text.trim_end_matches(';').split(';').map(parse).collect()
}
