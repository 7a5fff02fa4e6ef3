//! A group of brokers whose master is elected, and the requests that its tests share.

use std::collections::BTreeSet;
use std::sync::Arc;

use raptormq_config::BrokerSettings;
use raptormq_protocol::body::{
    BrokerReplicasInfo, LockBatchRequestBody, LockBatchResponseBody, MessageQueue, ReplicasInfo, TopicConfig,
};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_protocol::json;
use raptormq_remoting::{Request, Response};
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::Disk;
use raptormq_store::disk::real::RealDisk;
use raptormq_testkit::Controllers;
use raptormq_testkit::peer::topic_request;

use crate::support::*;

/// Who elects the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Dledger,
    Controller,
}

pub(crate) struct Group {
    pub(crate) rigs: Vec<Rig>,
    pub(crate) clock: Arc<ManualClock>,
    /// `None` in DLedger mode.
    pub(crate) controllers: Option<Controllers>,
}

impl Group {
    /// A DLedger group.
    pub(crate) fn new(count: usize, change: impl Fn(&mut BrokerSettings)) -> Group {
        Group::in_mode(Mode::Dledger, count, change)
    }

    pub(crate) fn in_mode(mode: Mode, count: usize, change: impl Fn(&mut BrokerSettings)) -> Group {
        Group::on_disks(mode, count, |_| Arc::new(RealDisk), change)
    }

    pub(crate) fn on_disks(
        mode: Mode,
        count: usize,
        disk: impl Fn(usize) -> Arc<dyn Disk>,
        change: impl Fn(&mut BrokerSettings),
    ) -> Group {
        let controllers = (mode == Mode::Controller).then(|| Controllers::start(1).unwrap());
        let peers: Vec<_> = (0..count).map(|id| format!("n{id}-127.0.0.1:{}", free_port())).collect();
        let clock = still_clock();
        let member = |id| {
            Rig::with_disk(disk(id), clock.clone(), |settings| {
                let BrokerSettings { broker, store, .. } = &mut *settings;
                if let Some(controllers) = &controllers {
                    (broker.enable_controller_mode, broker.controller_addr) = (true, controllers.addresses());
                } else {
                    (store.enable_dleger_commit_log, store.dleger_self_id) = (true, format!("n{id}"));
                    (store.dleger_group, store.dleger_peers) = ("a".into(), peers.join(";"));
                }
                store.forward_sends_on_stop_millis = 0;
                // With these sizes a metadata snapshot spans several records, and several snapshots are written.
                (store.max_message_size, store.mapped_file_size_commit_log) = (1024, 12 << 10);
                change(settings);
            })
        };
        let rigs = (0..count).map(member).collect();
        Group { rigs, clock, controllers }
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (usize, &Rig)> {
        self.rigs.iter().enumerate().filter(|(_, rig)| rig.is_running())
    }

    /// Returns the master once all running members have its log.
    pub(crate) async fn settled(&self) -> usize {
        let mut masters = Vec::new();
        until("one master that all follow", async || {
            let mut positions = Vec::new();
            masters.clear();
            for (id, rig) in self.running() {
                let info = rig.peer().runtime().await;
                masters.extend((info["brokerActive"] == "true").then_some(id));
                positions.push((info["masterEpoch"].clone(), info["confirmOffset"].clone()));
            }
            if masters.len() != 1 || positions.iter().any(|position| *position != positions[0]) {
                return Err(format!("masters {masters:?}, epochs and confirm offsets {positions:?}"));
            }
            if self.controllers.is_some() && !self.are_all_in_sync().await {
                return Err(format!("not all are in sync: {:?}", self.replicas().await));
            }
            Ok(())
        })
        .await;
        masters[0]
    }

    /// Whether the sync state set consists of the running members that are not learners.
    async fn are_all_in_sync(&self) -> bool {
        let voters = self.running().filter(|(_, rig)| !rig.settings.store.async_learner);
        let expected: BTreeSet<_> = voters.map(|(_, rig)| rig.broker().broker_addr().to_owned()).collect();
        let replicas = self.replicas().await.map(|replicas| replicas.in_sync_replicas).unwrap_or_default();
        replicas.into_iter().map(|replica| replica.broker_address).collect::<BTreeSet<_>>() == expected
    }

    /// The controller's view of the group; `None` while it has none.
    pub(crate) async fn replicas(&self) -> Option<ReplicasInfo> {
        let request = Request::new(RequestCode::CONTROLLER_GET_SYNC_STATE_DATA).body(r#"["broker-a"]"#);
        let response = self.controller().call(request).await;
        json::from_slice::<BrokerReplicasInfo>(&response.body).ok()?.replicas_info_table.remove("broker-a")
    }

    pub(crate) fn controller(&self) -> Peer {
        Peer::new(loopback(self.controllers.as_ref().unwrap().port(0)))
    }

    pub(crate) async fn master(&self) -> Peer {
        self.rigs[self.settled().await].peer()
    }

    /// Retries at the master until it succeeds: on a machine that stalls, the role may move at any time.
    pub(crate) async fn ok(&self, request: Request) -> Response {
        self.response_with(ResponseCode::SUCCESS, request).await
    }

    pub(crate) async fn response_with(&self, code: ResponseCode, request: Request) -> Response {
        let mut response = Response::new(code);
        until("a master responds", async || {
            response = self.master().await.call(request.clone()).await;
            let is_of_slave = response.remark.as_ref().is_some_and(|remark| remark.contains("slave"));
            response.code != ResponseCode::SERVICE_NOT_AVAILABLE && !is_of_slave
        })
        .await;
        assert_eq!(response.code, code, "{:?}", response.remark);
        response
    }

    /// Waits until the queue has a message and returns its bodies, without consecutive duplicates from retried sends.
    pub(crate) async fn bodies(&self, topic: &str, queue_id: i32) -> Vec<String> {
        let end =
            Request::new(RequestCode::GET_MAX_OFFSET).field("topic", topic).field("queueId", &queue_id.to_string());
        until("a message", async || offset(&self.ok(end.clone()).await) > 0).await;
        let mut found = bodies(&self.ok(Pull { queue_id, ..Pull::new(topic, 0) }.request()).await);
        found.dedup();
        found
    }

    pub(crate) async fn is_locked_for(&self, client_id: &str) -> bool {
        let queue = MessageQueue { topic: "T".into(), broker_name: "broker-a".into(), queue_id: 0 };
        let body = LockBatchRequestBody {
            consumer_group: "g".into(),
            client_id: client_id.into(),
            mq_set: [queue].into(),
            ..Default::default()
        };
        let response = self.ok(Request::new(RequestCode::LOCK_BATCH_MQ).body(json::to_vec(&body).unwrap())).await;
        !json::from_slice::<LockBatchResponseBody>(&response.body).unwrap().lock_ok_mq_set.is_empty()
    }
}

/// Turns a stopped member of a DLedger group into a single broker.
pub(crate) fn leave_dledger_mode(rig: &mut Rig) {
    rig.settings.store.enable_dleger_commit_log = false;
    for name in ["epochFileCheckpoint", "raptormq.fence", "raptormq.group"] {
        std::fs::remove_file(rig.store_path(name)).unwrap();
    }
}

pub(crate) fn create(topic: &str) -> Request {
    topic_request(&TopicConfig {
        topic_name: topic.into(),
        read_queue_nums: 3,
        write_queue_nums: 3,
        perm: 6,
        ..TopicConfig::default()
    })
}

pub(crate) fn about(code: RequestCode, topic: &str) -> Request {
    Request::new(code).field("topic", topic).field("consumerGroup", "g").field("queueId", "0")
}

pub(crate) fn commit(offset: i64) -> Request {
    about(RequestCode::UPDATE_CONSUMER_OFFSET, "T").field("commitOffset", &offset.to_string())
}

pub(crate) fn send_back(offset: i64) -> Request {
    let header = ConsumerSendMsgBackRequestHeader { offset, group: "g", delay_level: 1, ..Default::default() };
    Request::new(RequestCode::CONSUMER_SEND_MSG_BACK).header(&header)
}

pub(crate) fn log_offset(sent: &Response) -> i64 {
    i64::from_str_radix(&sent.fields.get("msgId").unwrap()[16..], 16).unwrap()
}
