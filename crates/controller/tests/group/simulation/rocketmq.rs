//! A model of RocketMQ's controller, for one group and without Raft. It has the traits that an agent must cope with: it
//! ignores reports and fences, adopts no ids, remembers only a broker's first connection and longest log, and makes a
//! new master the only member of the set.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use raptormq_controller::{BoxFuture, SyncState};
use raptormq_protocol::body::{BrokerReplicasInfo, ReplicaIdentity, ReplicasInfo, SyncStateSet};
use raptormq_protocol::code::{RequestCode as Ask, ResponseCode as Code};
use raptormq_remoting::{Request, Response};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::agent::BROKER_NAME;
use super::remoting::{Client, Service, address_of};
use super::{ms, note};

const NOBODY: i64 = -1;

/// What the controller persists. The group exists once it has a replica.
#[derive(Default)]
pub(super) struct Group {
    cluster: String,
    /// Address and check code, by id.
    replicas: BTreeMap<i64, (String, String)>,
    granted_count: i64,
    master: Option<i64>,
    epoch: i32,
    set: SyncStateSet,
}

struct Liveness {
    connection: u64,
    until: Instant,
    log: (i64, i64),
}

pub(super) struct RocketMq {
    machine: usize,
    group: Arc<Mutex<Group>>,
    /// By cluster and id.
    live: Mutex<BTreeMap<(String, i64), Liveness>>,
    client: Arc<Client>,
    elected: Notify,
}

impl RocketMq {
    pub(super) fn new(machine: usize, group: Arc<Mutex<Group>>, client: Arc<Client>) -> RocketMq {
        RocketMq { machine, group, live: Mutex::default(), client, elected: Notify::new() }
    }

    pub(super) fn sync_state(&self) -> SyncState {
        let group = self.group.lock();
        let members = group.set.sync_state_set.iter().map(|id| *id as u32).collect();
        SyncState { master_epoch: group.epoch, epoch: group.set.sync_state_set_epoch, members }
    }

    pub(super) async fn run(self: Arc<Self>) {
        let scan = async {
            loop {
                sleep(ms(2000)).await;
                self.live.lock().retain(|_, it| it.until > Instant::now());
                self.replace_dead_master();
            }
        };
        let notify = async {
            loop {
                self.elected.notified().await;
                let addresses: Vec<_> = self.group.lock().replicas.values().map(|it| it.0.clone()).collect();
                let request = || Request::new(Ask::NOTIFY_BROKER_ROLE_CHANGED);
                join_all(addresses.iter().map(|address| self.client.call(address, request(), ms(50)))).await;
            }
        };
        tokio::join!(biased; scan, notify);
    }

    fn respond(&self, connection: u64, request: &Request) -> Result<Response, Code> {
        let text = |key| request.fields.get(key).unwrap_or_default();
        let number = |key| text(key).parse::<i64>().unwrap();
        let (group, success) = (&mut *self.group.lock(), Response::new(Code::SUCCESS));
        let ensure = |condition: bool, otherwise| condition.then_some(()).ok_or(otherwise);
        match request.code {
            Ask::CONTROLLER_GET_METADATA_INFO => {
                let address = address_of(self.machine);
                let response = success.field("isLeader", "true").field("controllerLeaderAddress", &address);
                Ok(response.field("peers", &format!("n0:{address};")))
            }
            Ask::BROKER_HEARTBEAT => {
                let until = Instant::now() + ms(number("heartbeatTimeoutMills") as u64);
                let (key, log) =
                    ((text("clusterName").into(), number("brokerId")), (number("epoch"), number("maxOffset")));
                let mut live = self.live.lock();
                let known = live.entry(key).or_insert(Liveness { connection, until, log });
                (known.until, known.log) = (until, known.log.max(log));
                Ok(success)
            }
            Ask::CONTROLLER_GET_NEXT_BROKER_ID => {
                Ok(success.field("nextBrokerId", &(group.granted_count + 1).to_string()))
            }
            Ask::CONTROLLER_APPLY_BROKER_ID => {
                let (id, code) = (number("appliedBrokerId"), text("registerCheckCode"));
                let is_free = group.replicas.get(&id).is_none_or(|replica| replica.1 == code);
                ensure(is_free && (id == 1 || !group.replicas.is_empty()), Code::CONTROLLER_BROKER_ID_INVALID)?;
                if group.replicas.is_empty() {
                    group.cluster = text("clusterName").into();
                }
                let address = code.split(';').next().unwrap();
                group.granted_count += i64::from(group.replicas.insert(id, (address.into(), code.into())).is_none());
                Ok(success)
            }
            Ask::CONTROLLER_REGISTER_BROKER => {
                let replica = group.replicas.get_mut(&number("brokerId"));
                replica.ok_or(Code::CONTROLLER_BROKER_NEED_TO_BE_REGISTERED)?.0 = text("brokerAddress").into();
                Ok(success)
            }
            Ask::CONTROLLER_GET_REPLICA_INFO => {
                ensure(!group.replicas.is_empty(), Code::CONTROLLER_BROKER_METADATA_NOT_EXIST)?;
                let mut response = success.field("masterEpoch", &group.epoch.to_string());
                if let Some(id) = group.master {
                    let address = group.replicas.get(&id).map_or("", |replica| &replica.0);
                    response = response.field("masterBrokerId", &id.to_string()).field("masterAddress", address);
                }
                Ok(response.body(serde_json::to_vec(&group.set).unwrap()))
            }
            Ask::CONTROLLER_GET_SYNC_STATE_DATA => {
                let describe = |(id, (address, _)): (&i64, &(String, String))| ReplicaIdentity {
                    alive: self.is_alive(group, *id),
                    broker_address: address.clone(),
                    broker_id: *id,
                    broker_name: BROKER_NAME.into(),
                };
                let (in_sync_replicas, not_in_sync_replicas) = group
                    .replicas
                    .iter()
                    .map(describe)
                    .partition(|it| group.set.sync_state_set.contains(&it.broker_id));
                let info = ReplicasInfo { in_sync_replicas, not_in_sync_replicas, ..ReplicasInfo::default() };
                let body = BrokerReplicasInfo { replicas_info_table: [(BROKER_NAME.into(), info)].into() };
                Ok(success.body(serde_json::to_vec(&body).unwrap()))
            }
            Ask::CONTROLLER_ALTER_SYNC_STATE_SET => {
                let SyncStateSet { sync_state_set: members, sync_state_set_epoch: epoch } =
                    serde_json::from_slice(&request.body).unwrap();
                ensure(members != group.set.sync_state_set, Code::CONTROLLER_ALTER_SYNC_STATE_SET_FAILED)?;
                ensure(group.master == Some(number("masterBrokerId")), Code::CONTROLLER_INVALID_MASTER)?;
                ensure(i64::from(group.epoch) == number("masterEpoch"), Code::CONTROLLER_FENCED_MASTER_EPOCH)?;
                ensure(epoch == group.set.sync_state_set_epoch, Code::CONTROLLER_FENCED_SYNC_STATE_SET_EPOCH)?;
                ensure(members.iter().all(|id| self.is_alive(group, *id)), Code::CONTROLLER_BROKER_NOT_ALIVE)?;
                group.set = SyncStateSet { sync_state_set: members, sync_state_set_epoch: epoch + 1 };
                Ok(success.field("newSyncStateSetEpoch", &(epoch + 1).to_string()))
            }
            Ask::CONTROLLER_ELECT_MASTER => {
                ensure(!group.replicas.is_empty(), Code::CONTROLLER_BROKER_NEED_TO_BE_REGISTERED)?;
                self.elect(group, number("brokerId"), text("designateElect") == "true").map(|()| success)
            }
            Ask::CLEAN_BROKER_DATA => {
                match request.fields.get("brokerControllerIdsToClean") {
                    Some(_) => drop(group.replicas.remove(&number("brokerControllerIdsToClean"))),
                    None => *group = Group::default(),
                }
                Ok(success)
            }
            _ => Err(Code::REQUEST_CODE_NOT_SUPPORTED),
        }
    }

    fn elect(&self, group: &mut Group, asked: i64, is_designated: bool) -> Result<(), Code> {
        let alive = group.set.sync_state_set.iter().copied().filter(|id| self.is_alive(group, *id));
        let candidates = alive.filter(|id| !is_designated || *id == asked);
        let rank =
            |id: &i64| (Some(*id) == group.master, self.live.lock()[&(group.cluster.clone(), *id)].log, Reverse(*id));
        let winner = if group.epoch == 0 && asked != NOBODY { Some(asked) } else { candidates.max_by_key(rank) };
        match winner {
            Some(_) if winner == group.master => Err(Code::CONTROLLER_MASTER_STILL_EXIST),
            Some(id) => {
                let sync_state_set_epoch = group.set.sync_state_set_epoch + 1;
                group.set = SyncStateSet { sync_state_set: BTreeSet::from([id]), sync_state_set_epoch };
                (group.master, group.epoch) = (winner, group.epoch + 1);
                self.elected.notify_one();
                Ok(())
            }
            None if asked == NOBODY => {
                (group.master, group.epoch) = (None, group.epoch + 1);
                Err(Code::CONTROLLER_MASTER_NOT_AVAILABLE)
            }
            None => Err(Code::CONTROLLER_ELECT_MASTER_FAILED),
        }
    }

    fn replace_dead_master(&self) {
        let group = &mut *self.group.lock();
        if group.master.is_some_and(|master| !self.is_alive(group, master)) {
            // Without a candidate the group has no master.
            let _ = self.elect(group, NOBODY, false);
        }
    }

    fn is_alive(&self, group: &Group, id: i64) -> bool {
        self.live.lock().get(&(group.cluster.clone(), id)).is_some_and(|it| it.until > Instant::now())
    }
}

impl Service for RocketMq {
    fn handle(&self, connection: u64, request: Request) -> BoxFuture<'static, Response> {
        let before = self.sync_state();
        let response = self.respond(connection, &request).unwrap_or_else(|code| {
            // Replication looks for these words.
            Response::new(code).remark(match code {
                Code::CONTROLLER_ALTER_SYNC_STATE_SET_FAILED => "The newSyncStateSet is equal with oldSyncStateSet",
                Code::CONTROLLER_BROKER_NOT_ALIVE => "the replicas don't alive",
                _ => "",
            })
        });
        if self.sync_state() != before {
            note(format!("request {} results in {:?}", request.code, self.sync_state()));
        }
        Box::pin(async { response })
    }

    fn closed(&self, connection: u64) {
        let master = self.group.lock().master;
        let closed: Vec<_> = self.live.lock().extract_if(.., |_, it| it.connection == connection).collect();
        if closed.iter().any(|((_, id), _)| Some(*id) == master) {
            self.replace_dead_master();
        }
    }
}
