//! The requests with which brokers get an id, register, report and follow their group.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raptormq_config::TERMINAL;
use raptormq_controller::{Condition, Guidance, Missing, ReplicaReport, voters};
use raptormq_protocol::body::EpochEntryCache;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{
    AlterSyncStateSetRequestHeader, AlterSyncStateSetResponseHeader, ApplyBrokerIdRequestHeader,
    BrokerHeartbeatRequestHeader, ElectedMasterHeader, GetReplicaInfoRequestHeader, NextBrokerIdHeader,
    RegisterBrokerToControllerRequestHeader,
};
use raptormq_protocol::json;
use raptormq_remoting::{Request, Response};

use super::decide::{master_header, sync_state_set};
use super::{Controller, Handled, header, success_with, system_error};
use crate::liveness::{DEFAULT_TIMEOUT, DISCOVERY, Heartbeat, RECONNECTION, Sender};
use crate::policy::registry::{self, check_cluster, check_text};
use crate::policy::sync_state::{self, Alteration};
use crate::policy::{EPOCH_MAX, REPLICAS_MAX, Rejection, guidance, reject};
use crate::state::{BrokerId, Group, Replica};

/// The bounds of a broker's heartbeat timeout.
const TIMEOUT_MS: (i64, i64) = (100, 24 * 3600 * 1000);
/// The largest report. One with the largest set has 3 KiB.
const REPORT_BYTES_MAX: usize = 8 << 10;
/// How long a request for a new group's first id is held while the controller listens for running brokers.
const HOLD_MAX: Duration = Duration::from_secs(2);
/// The timeout for asking a member whether it is running. With the commit, it must fit into the master's 3 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How many different rejections are logged in the life of the process.
const LOGGED_MAX: usize = 1024;

impl Controller {
    /// BROKER_HEARTBEAT (904), at every controller.
    pub(super) fn heartbeat(&self, connection: u64, request: &Request) -> Handled {
        let fields: BrokerHeartbeatRequestHeader<'_> = header(request)?;
        let Some(id) = fields.broker_id else {
            return reject(ResponseCode::CONTROLLER_INVALID_REQUEST, "Heart beat with empty brokerId");
        };
        check_names(fields.cluster_name, fields.broker_name)?;
        check_text("brokerAddr", fields.broker_addr)?;
        let timeout = |ms: i64| Duration::from_millis(ms.clamp(TIMEOUT_MS.0, TIMEOUT_MS.1).unsigned_abs());
        let report = report(request)?;
        let condition = if request.body.is_empty() { Condition::default() } else { from_json(&request.body)? };
        let heartbeat = Heartbeat {
            epoch: fields.epoch.unwrap_or(0).max(0),
            max_offset: fields.max_offset.unwrap_or(0).max(0),
            confirm_offset: fields.confirm_offset.unwrap_or(0),
            priority: fields.election_priority.unwrap_or(i32::MAX),
            timeout: fields.heartbeat_timeout_mills.map_or(DEFAULT_TIMEOUT, timeout),
            missing: Missing::of_heartbeat(request, &condition),
            report,
            condition,
        };
        let set_epoch = heartbeat.mastership().map_or(0, |mastership| mastership.sync_state_set_epoch);
        if heartbeat.highest_epoch().max(set_epoch) >= EPOCH_MAX {
            return reject(ResponseCode::CONTROLLER_INVALID_REQUEST, format!("expected epochs below {EPOCH_MAX}"));
        }
        if registry::is_valid_id(id) {
            let sender = Sender { cluster: fields.cluster_name.to_owned(), id, address: fields.broker_addr.to_owned() };
            let group = self.group(fields.broker_name);
            let is_stale = |replica: &Replica| replica.address == sender.address && !heartbeat.is_of(replica.boot);
            // A broker whose id another has taken meanwhile learns that when it registers.
            let is_displaced = |group: &Group| {
                group.address_of(id) != Some(&sender.address) && self.observe(group, |view, _| view.alive(id).is_some())
            };
            let must_register = heartbeat.report.is_some()
                && group
                    .as_ref()
                    .is_none_or(|group| group.replicas.get(&id).is_some_and(is_stale) || is_displaced(group));
            let group = (fields.broker_name, group.as_deref());
            if self.liveness(|liveness| liveness.record(group, sender, connection, heartbeat)) {
                self.news.notify_one();
                self.progress.send_replace(());
            }
            // RaptorMQ's brokers read the response, and need not wait for their next poll to learn this.
            if must_register && self.consensus.standing().borrow().is_deciding {
                return reject(ResponseCode::CONTROLLER_BROKER_NEED_TO_BE_REGISTERED, "Broker hasn't been registered");
            }
        }
        Ok(Response::new(ResponseCode::SUCCESS).remark("Heart beat success"))
    }

    /// CONTROLLER_GET_NEXT_BROKER_ID (1012).
    pub(super) async fn next_broker_id(&self, request: &Request) -> Handled {
        let NextBrokerIdHeader { cluster_name, broker_name, .. } = header(request)?;
        self.admit(cluster_name, broker_name, request).await?;
        let next_broker_id = Some(self.group(broker_name).map_or(1, |group| registry::next_id(&group)));
        Ok(Response::new(ResponseCode::SUCCESS).with_header(&NextBrokerIdHeader {
            cluster_name,
            broker_name,
            next_broker_id,
        }))
    }

    /// CONTROLLER_APPLY_BROKER_ID (1013).
    pub(super) async fn apply_broker_id(self: &Arc<Self>, request: &Request) -> Handled {
        let ApplyBrokerIdRequestHeader { cluster_name, broker_name, applied_broker_id, register_check_code } =
            header(request)?;
        self.admit(cluster_name, broker_name, request).await?;
        self.decide(broker_name, Ok(Group::new(cluster_name, broker_name)), &|group, _, _| {
            check_cluster(group, cluster_name)?;
            registry::apply_id(group, applied_broker_id.unwrap_or(-1), register_check_code)
        })
        .await?;
        let fields = NextBrokerIdHeader { cluster_name, broker_name, next_broker_id: None };
        Ok(Response::new(ResponseCode::SUCCESS).with_header(&fields))
    }

    /// CONTROLLER_REGISTER_BROKER (1003).
    pub(super) async fn register(self: &Arc<Self>, request: &Request) -> Handled {
        let fields: RegisterBrokerToControllerRequestHeader<'_> = header(request)?;
        let (cluster, name) = (fields.cluster_name, fields.broker_name);
        check_names(cluster, name)?;
        let boot = report(request)?.map(|report| report.boot);
        let decided = self
            .decide(name, Ok(Group::new(cluster, name)), &|group, view, context| {
                check_cluster(group, cluster)?;
                registry::register(group, view, context, (fields.broker_id.unwrap_or(-1), fields.broker_address, boot))
            })
            .await?;
        let group = &decided.group;
        let has_master = group.master.is_some_and(|id| self.observe(group, |view, _| view.alive(id).is_some()));
        let master = if has_master { master_header(group) } else { ElectedMasterHeader::default() };
        let fields = ElectedMasterHeader { cluster_name: Some(cluster), broker_name: Some(name), ..master };
        Ok(success_with(&sync_state_set(group))?.with_header(&fields))
    }

    /// CONTROLLER_GET_REPLICA_INFO (1004).
    pub(super) async fn replica_info(&self, request: &Request) -> Handled {
        let GetReplicaInfoRequestHeader { broker_name } = header(request)?;
        self.ensure_leader().await?;
        let Some(group) = self.group(broker_name) else {
            return reject(ResponseCode::CONTROLLER_BROKER_METADATA_NOT_EXIST, "Broker metadata is not existed");
        };
        let hand_over_to = self.requested_handover(&group).map(|handover| handover.successor);
        let fields = ElectedMasterHeader { sync_state_set_epoch: None, hand_over_to, ..master_header(&group) };
        let mut response = success_with(&sync_state_set(&group))?.with_header(&fields);
        let guidance = self.observe(&group, |view, _| guidance::guidance(&group, view));
        if guidance != Guidance::default() {
            response = response.field(Guidance::FIELD, &serde_json::to_string(&guidance).map_err(system_error)?);
        }
        if !group.voters.is_empty() {
            response = response.field(voters::FIELD, &serde_json::to_string(&group.voters).map_err(system_error)?);
        }
        // A broker that has restarted since must not take the role: it may have lost the log that it was elected for.
        Ok(match group.master_boot {
            Some(boot) => response.field("masterBoot", &boot.to_string()),
            None => response,
        })
    }

    /// CONTROLLER_ALTER_SYNC_STATE_SET (1001).
    pub(super) async fn alter_sync_state_set(self: &Arc<Self>, request: &Request) -> Handled {
        let fields: AlterSyncStateSetRequestHeader<'_> = header(request)?;
        let alteration = Alteration {
            sender: fields.master_broker_id,
            master_epoch: fields.master_epoch.unwrap_or(0),
            wanted: json::from_slice(&request.body)?,
            eligible: request.fields.get(Condition::ELIGIBLE_FIELD).map(|ids| from_json(ids.as_bytes())).transpose()?,
        };
        self.check_leaving_members(fields.broker_name, &alteration.wanted.sync_state_set).await?;
        let absent = reject(ResponseCode::CONTROLLER_ALTER_SYNC_STATE_SET_FAILED, "Broker metadata is not existed");
        let decided = self
            .decide(fields.broker_name, absent, &|group, view, context| {
                sync_state::alter(group, view, context, &alteration)
            })
            .await?;
        let group = decided.group;
        if group.master_epoch != alteration.master_epoch {
            let remark = "the master has been replaced, because it reaches none of its slaves";
            return reject(ResponseCode::CONTROLLER_FENCED_MASTER_EPOCH, remark);
        }
        let fields = AlterSyncStateSetResponseHeader { new_sync_state_set_epoch: group.sync_state_set_epoch };
        Ok(success_with(&sync_state_set(&group))?.with_header(&fields))
    }

    /// Keeps a member in an inherited set while it runs without contacting these controllers. The earlier ones may have
    /// elected it, and then only the wait for it keeps the former master from acknowledging sends too.
    async fn check_leaving_members(&self, name: &str, wanted: &BTreeSet<BrokerId>) -> Result<(), Rejection> {
        self.ensure_leader().await?;
        let Some(group) = self.group(name).filter(|group| group.is_set_inherited) else { return Ok(()) };
        let addresses: Vec<&str> = self.observe(&group, |view, _| {
            let is_unheard = |id: &&BrokerId| view.replicas.get(*id).is_some_and(|seen| seen.heartbeat.is_none());
            // A replica with a new disk has a new id at its old address.
            let is_reused = |address: &str| view.all_alive().any(|(id, _)| group.address_of(id) == Some(address));
            let unheard = group.sync_state_set.difference(wanted).filter(is_unheard);
            unheard.filter_map(|id| group.address_of(*id)).filter(|address| !is_reused(address)).collect()
        });
        let mut probes = Vec::new();
        for address in &addresses {
            probes.push(self.is_running(name, address));
        }
        let Some(at) = join_all(probes).await.into_iter().position(|is_running| is_running) else { return Ok(()) };
        let remark = format!(
            "the broker at {} is running, but has not contacted these controllers, so it stays in the sync state set; \
             stop the earlier controllers, and correct its controllerAddr",
            addresses[at]
        );
        reject(ResponseCode::CONTROLLER_ALTER_SYNC_STATE_SET_FAILED, remark)
    }

    /// Whether a server responds at `address`, unless it says that it has another broker name.
    async fn is_running(&self, name: &str, address: &str) -> bool {
        let request = Request::new(RequestCode::GET_BROKER_EPOCH_CACHE);
        let Ok(response) = self.network.call(address, request, PROBE_TIMEOUT).await else { return false };
        let cache = json::from_slice::<EpochEntryCache>(&response.body).ok().filter(|_| response.is_success());
        cache.is_none_or(|cache| cache.broker_name == name)
    }

    /// Logs why a broker cannot join, once. It keeps trying, and RocketMQ's reports the reason only in its own log.
    pub(super) fn log_rejection(&self, request: RequestCode, rejection: &Rejection) {
        let needs_operator = match request {
            RequestCode::CONTROLLER_REGISTER_BROKER => {
                [ResponseCode::CONTROLLER_INVALID_REQUEST, ResponseCode::CONTROLLER_BROKER_ID_INVALID]
                    .contains(&rejection.code)
            }
            RequestCode::CONTROLLER_GET_NEXT_BROKER_ID | RequestCode::CONTROLLER_APPLY_BROKER_ID => {
                rejection.code == ResponseCode::CONTROLLER_INVALID_REQUEST
            }
            _ => false,
        };
        let mut logged = self.logged.lock();
        if needs_operator && logged.len() < LOGGED_MAX && logged.insert(rejection.remark.clone()) {
            tracing::error!(target: TERMINAL, "rejected a broker: {}", rejection.remark);
        }
    }

    /// Checks that a new broker may get an id. A group that is unknown may be running all the same, if the controllers
    /// have lost their data, and a blank broker must then not take its first id and become its second master.
    async fn admit(&self, cluster: &str, name: &str, request: &Request) -> Result<(), Rejection> {
        check_names(cluster, name)?;
        self.ensure_leader().await?;
        // Only RaptorMQ's brokers send a body. The replicas of a group are mostly of one kind.
        let listening_time = if request.body.is_empty() { DISCOVERY } else { RECONNECTION };
        let remaining = || listening_time.saturating_sub(self.liveness(|liveness| liveness.age()));
        if self.group(name).is_none() && !remaining().is_zero() {
            tokio::time::sleep(remaining().min(HOLD_MAX)).await;
        }
        if let Some(group) = self.group(name) {
            return check_cluster(&group, cluster);
        }
        if !remaining().is_zero() {
            let remark = "the controller has just started, and is listening for running brokers";
            return reject(ResponseCode::SYSTEM_BUSY, remark);
        }
        match self.liveness(|liveness| liveness.live_senders(name).next().map(|sender| sender.address.clone())) {
            Some(address) => {
                reject(ResponseCode::SYSTEM_BUSY, format!("waiting for {name} at {address} to register again"))
            }
            None => Ok(()),
        }
    }
}

fn check_names(cluster: &str, name: &str) -> Result<(), Rejection> {
    check_text("clusterName", cluster)?;
    check_text("brokerName", name)
}

fn from_json<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, Rejection> {
    serde_json::from_slice(bytes).map_err(system_error)
}

fn report(request: &Request) -> Result<Option<ReplicaReport>, Rejection> {
    if request.body.is_empty() {
        return Ok(None);
    }
    if request.body.len() > REPORT_BYTES_MAX {
        return Err(system_error(format!("the body is larger than {REPORT_BYTES_MAX} bytes")));
    }
    let report: ReplicaReport = from_json(&request.body)?;
    match report.mastership.iter().any(|known| known.sync_state_set.len() + known.pending.len() > REPLICAS_MAX) {
        true => Err(system_error(format!("the sync state set has more than {REPLICAS_MAX} members"))),
        false => Ok(Some(report)),
    }
}
