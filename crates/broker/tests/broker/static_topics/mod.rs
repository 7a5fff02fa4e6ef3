//! Static topics. The tests take the steps of `updateStaticTopic` and `remappingStaticTopic` themselves.

mod mappings;
mod offsets;
mod other_features;
mod remapping;

use std::collections::BTreeMap;

use raptormq_config::BrokerSettings;
use raptormq_protocol::body::{TopicConfigAndQueueMapping, TopicStatsTable};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_protocol::json;
use raptormq_protocol::route::{LogicQueueMappingItem as Item, TopicQueueMappingDetail, TopicRouteData};
use raptormq_remoting::{Request, Response};
use raptormq_store::clock::ManualClock;
use raptormq_testkit::Cluster;

use crate::support::*;

const TOPIC: &str = "S";
/// The only logical queue. No physical queue has its id, except the second one of a broker.
const QUEUE: i32 = 1;
const NAMES: [&str; 2] = ["broker-a", "broker-b"];
const A: usize = 0;
const B: usize = 1;

/// Two brokers with one logical queue, which starts at `A`.
struct Pair {
    names: Cluster,
    rigs: [Rig; 2],
    peers: [Peer; 2],
    clock: std::sync::Arc<ManualClock>,
    items: Vec<Item>,
}

impl Pair {
    async fn new() -> Pair {
        Pair::with(|_| ()).await
    }

    async fn with(change: impl Fn(&mut BrokerSettings)) -> Pair {
        let (names, clock) = (Cluster::builder().set("brokerName", "other").start().await.unwrap(), still_clock());
        let rigs = NAMES.map(|name| {
            Rig::with_clock(clock.clone(), |settings| {
                in_cluster(settings, &names, name);
                change(settings);
            })
        });
        let peers = [A, B].map(|broker| rigs[broker].peer());
        let pair = Pair { names, rigs, peers, clock, items: vec![item(0, A, 0, 0)] };
        for broker in [A, B] {
            pair.publish(broker).await;
            // Pulls create the group; commits need it.
            let _ = pair.peers[broker].try_pull(Pull::new("TBW102", 0)).await;
        }
        pair.wait_for_route(|route| route.broker_datas.len() == 2).await;
        pair
    }

    /// Sends the current items to a broker.
    async fn publish(&self, broker: usize) {
        ok(&self.peers[broker], update(&detail(broker, &self.items))).await;
    }

    fn leader(&self) -> usize {
        NAMES.iter().position(|name| self.items.last().unwrap().bname.as_deref() == Some(name)).unwrap()
    }

    /// The first steps of RocketMQ's tool: makes the other broker the leader, without logical offsets.
    async fn begin_move(&mut self) {
        let (old, generation) = (self.leader(), self.items.len() as i32);
        self.items.push(item(generation, 1 - old, generation / 2, -1));
        self.publish(1 - old).await;
        self.publish(old).await;
    }

    /// The last steps: reads the old leader's end, and starts the new leader's offsets `gap` after it. Returns that end.
    async fn finish_move(&mut self, gap: i64) -> i64 {
        let (new, old) = (self.leader(), self.items[self.items.len() - 2].clone());
        let stats = ok(&self.peers[1 - new], about(RequestCode::GET_TOPIC_STATS_INFO)).await;
        let stats: TopicStatsTable = json::from_slice(&stats.body).unwrap();
        let end = stats.offset_table.iter().find(|(queue, _)| queue.queue_id == old.queue_id).unwrap().1.max_offset;
        self.items.last_mut().unwrap().logic_offset = old.logic_offset + end + gap;
        self.publish(new).await;
        end
    }

    /// Sends three messages, a second apart, and moves the queue so that the next item starts 10,000 after this one.
    async fn fill_and_move(&mut self) {
        for number in 0..3 {
            self.send(&format!("{}.{number}", self.items.len() - 1)).await;
            self.clock.advance(1_000);
        }
        self.begin_move().await;
        self.finish_move(10_000 - 3).await;
    }

    async fn at_leader(&self, request: Request) -> Response {
        self.peers[self.leader()].call(request).await
    }

    /// Returns the message's logical offset.
    async fn send(&self, body: &str) -> i64 {
        let sent = ok(&self.peers[self.leader()], message().request(body)).await;
        let header: SendMessageResponseHeader<'_> = sent.header().unwrap();
        assert_eq!(header.queue_id, QUEUE);
        header.queue_offset
    }

    fn name_server(&self) -> Peer {
        Peer::new(self.names.namesrv_addr())
    }

    async fn route(&self) -> TopicRouteData {
        json::from_slice(&self.name_server().call(about(RequestCode::GET_ROUTEINFO_BY_TOPIC)).await.body)
            .unwrap_or_default()
    }

    async fn wait_for_route(&self, is_expected: impl Fn(&TopicRouteData) -> bool) {
        until("the route is as expected", async || is_expected(&self.route().await)).await;
    }
}

fn in_cluster(settings: &mut BrokerSettings, names: &Cluster, name: &str) {
    let broker = &mut settings.broker;
    (broker.broker_name, broker.broker_ip1) = (name.to_owned(), "127.0.0.1".into());
    (broker.namesrv_addr, broker.forward_timeout) = (names.namesrv_addr().to_owned(), 50_000);
}

fn item(generation: i32, broker: usize, queue_id: i32, logic_offset: i64) -> Item {
    Item { bname: Some(NAMES[broker].into()), generation, queue_id, logic_offset, ..Item::default() }
}

/// A broker's mapping. Its epoch is the number of items.
fn detail(broker: usize, items: &[Item]) -> TopicQueueMappingDetail {
    let bname = Some(NAMES[broker].to_owned());
    let is_host = items.iter().any(|item| item.bname == bname);
    TopicQueueMappingDetail {
        bname,
        topic: Some(TOPIC.into()),
        epoch: items.len() as i64,
        total_queues: 2,
        hosted_queues: BTreeMap::from_iter(is_host.then(|| (QUEUE, items.to_vec()))),
        ..TopicQueueMappingDetail::default()
    }
}

fn update(detail: &TopicQueueMappingDetail) -> Request {
    let count = detail.hosted_queues.values().flatten().filter(|item| item.bname == detail.bname).count() as i32;
    let header = CreateTopicRequestHeader {
        topic: TOPIC,
        read_queue_nums: count,
        write_queue_nums: count,
        perm: 6,
        ..CreateTopicRequestHeader::default()
    };
    Request::new(RequestCode::UPDATE_AND_CREATE_STATIC_TOPIC).header(&header).body(json::to_vec(detail).unwrap())
}

fn about(code: RequestCode) -> Request {
    Request::new(code).field("topic", TOPIC).field("consumerGroup", "g").field("queueId", &QUEUE.to_string())
}

fn commit(offset: i64) -> Request {
    about(RequestCode::UPDATE_CONSUMER_OFFSET).field("commitOffset", &offset.to_string())
}

fn message() -> Message {
    Message::new(TOPIC).queue(QUEUE)
}

fn pull(offset: i64) -> Pull<'static> {
    Pull { queue_id: QUEUE, ..Pull::new(TOPIC, offset) }
}

fn pop(order: bool) -> Request {
    Request::new(RequestCode::POP_MESSAGE).header(&PopMessageRequestHeader { order, ..pop_header() })
}

fn pop_header() -> PopMessageRequestHeader<'static> {
    PopMessageRequestHeader {
        consumer_group: "g",
        topic: TOPIC,
        queue_id: -1,
        max_msg_nums: 32,
        invisible_time: 60_000,
        ..PopMessageRequestHeader::default()
    }
}

async fn ok(peer: &Peer, request: Request) -> Response {
    let response = peer.call(request).await;
    assert_eq!(response.code, ResponseCode::SUCCESS, "{:?}", response.remark);
    response
}

async fn mapping_at(peer: &Peer) -> Option<TopicQueueMappingDetail> {
    let response = peer.call(about(RequestCode::GET_TOPIC_CONFIG).field("lo", "true")).await;
    json::from_slice::<TopicConfigAndQueueMapping>(&response.body).ok()?.mapping_detail
}

/// The code of a pull's response, its next, minimum and maximum offset, and its offset delta.
fn summary(response: &Response) -> (i32, [i64; 4]) {
    let header: PullMessageResponseHeader = response.header().unwrap();
    let delta = header.offset_delta.unwrap_or_else(|| panic!("{response:?}"));
    (response.code.0, [header.next_begin_offset, header.min_offset, header.max_offset, delta])
}
