//! Finding messages, and their state in each group. Most consumers here are raw peers, so that each state lasts until
//! the test ends it.

mod access;
mod brokers;
mod lite;
mod pop;
mod pull;
mod search;

use raptormq_client::state::{EventKind, FoundMessage, GroupDelivery, MessageSearch, MessageState};
use raptormq_client::{Admin, Client, Message, MessageExt, MessageQueue, SendReceipt};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{PopMessageResponseHeader, PullMessageRequestHeader};
use raptormq_remoting::{Request, Response};
use raptormq_testkit::peer::{Pulled, pull_header};
use raptormq_testkit::{Cluster, Peer, TIMEOUT};

use crate::common::{client, until};

const HOUR_MS: i64 = 3_600_000;

/// A broker with the topic `T`, which has one queue. A message is named by its key, which is also its tag.
struct Scene {
    cluster: Cluster,
    client: Client,
    admin: Admin,
    peer: Peer,
    address: String,
}

/// A popped message: its topic, its offset and its receipt handle.
struct Popped(String, i64, String);

impl Scene {
    /// Delay level 1 is due at once, and level 2 never.
    async fn start(settings: &[(&str, &str)]) -> Scene {
        let quick = [
            ("messageDelayLevel", "1s 1d"),
            ("reviveInterval", "20"),
            ("flushConsumerOffsetInterval", "20"),
            ("flushIntervalCommitLog", "20"),
            ("enablePropertyFilter", "true"),
        ];
        let builder = quick.iter().chain(settings).fold(Cluster::builder(), |all, (key, value)| all.set(key, value));
        let cluster = builder.start().await.unwrap();
        let (client, address) = (client(&cluster).await, cluster.broker_addr().to_owned());
        let scene =
            Scene { admin: client.admin().with_timeout(TIMEOUT), client, peer: Peer::new(&address), address, cluster };
        scene.peer.create_topic("T", 1).await;
        scene
    }

    /// Consumers are offline afterwards.
    async fn restart(&mut self) {
        self.cluster.restart_broker().await.unwrap();
        self.client = client(&self.cluster).await;
        (self.admin, self.peer) = (self.client.admin().with_timeout(TIMEOUT), Peer::new(&self.address));
    }

    async fn send(&self, keys: &str) {
        for key in keys.split(' ') {
            self.send_message(Message::new("T", "body").key(key).tag(key).property("name", key)).await;
        }
    }

    async fn send_message(&self, message: Message) -> SendReceipt {
        self.admin.send_to(&self.address, &queue(message.topic()), "producers", &message).await.unwrap()
    }

    /// Sends a request that must succeed. `fields` are `key=value` pairs separated by commas.
    async fn call(&self, code: RequestCode, fields: &str) -> Response {
        self.peer.ok(request(code, fields)).await
    }

    async fn join(&self, group: &str, tags: &str) {
        self.peer.join("client", group, "T", tags).await;
    }

    /// Pulls with the subscription of the group's heartbeat.
    async fn pull(&self, group: &str, topic: &str, queue_offset: i64) -> Vec<MessageExt> {
        let sys_flag = if topic == "T" { 0 } else { pull_header(group, topic).sys_flag };
        let header = PullMessageRequestHeader { queue_offset, sys_flag, ..pull_header(group, topic) };
        Pulled::of(self.peer.call(Request::new(RequestCode::PULL_MESSAGE).header(&header)).await).messages
    }

    async fn commit(&self, group: &str, topic: &str, offset: i64) {
        let fields = format!("consumerGroup={group},topic={topic},queueId=0,commitOffset={offset}");
        self.call(RequestCode::UPDATE_CONSUMER_OFFSET, &fields).await;
    }

    /// Pulls everything in `T` from an offset on, and commits the end. The first pull may only report a reset.
    async fn consume(&self, group: &str, from: i64) {
        self.pull(group, "T", from).await;
        self.pull(group, "T", from).await;
        self.commit(group, "T", self.peer.max_offset("T", 0).await).await;
    }

    /// A negative level makes the message a dead letter.
    async fn send_back(&self, group: &str, message: &MessageExt, level: i32) {
        let fields = format!("group={group},offset={},delayLevel={level}", message.commit_log_offset);
        self.call(RequestCode::CONSUMER_SEND_MSG_BACK, &fields).await;
    }

    async fn reset(&self, group: &str, offset: i64) {
        let fields = format!("group={group},topic=T,queueId=0,offset={offset},timestamp=0,isForce=true");
        self.call(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET, &fields).await;
    }

    /// Pops what there is now. `more` has further fields, or overrides some.
    async fn pop(&self, group: &str, more: &str) -> Vec<Popped> {
        let usual =
            format!("consumerGroup={group},topic=T,queueId=-1,maxMsgNums=32,initMode=0,invisibleTime={HOUR_MS}");
        let response = self.peer.call(request(RequestCode::POP_MESSAGE, &format!("{usual},{more}"))).await;
        assert!([ResponseCode::SUCCESS, ResponseCode::POLLING_TIMEOUT].contains(&response.code), "{response:?}");
        let header: PopMessageResponseHeader<'_> = response.header().unwrap();
        let [starts, offsets] = [header.start_offset_info, header.msg_offset_info]
            .map(|text| text.unwrap_or_default().split_terminator(';'));
        let mut all = Vec::new();
        for (start, offsets) in starts.zip(offsets) {
            let [kind, _, start] = start.split(' ').collect::<Vec<_>>()[..] else { panic!("{start}") };
            let topic = if kind == "0" { "T".to_owned() } else { format!("%RETRY%{group}_T") };
            let pop = format!("{start} {} {} {} {kind}", header.pop_time, header.invisible_time, header.revive_qid);
            let offsets = offsets.rsplit(' ').next().unwrap().split(',');
            all.extend(offsets.map(|at| Popped(topic.clone(), at.parse().unwrap(), format!("{pop} broker-a 0 {at}"))));
        }
        all
    }

    /// Acknowledges a message or, with more fields, changes its invisible time.
    async fn settle(&self, group: &str, Popped(topic, offset, handle): &Popped, more: &str) {
        let code = if more.is_empty() { RequestCode::ACK_MESSAGE } else { RequestCode::CHANGE_MESSAGE_INVISIBLETIME };
        self.call(
            code,
            &format!("consumerGroup={group},topic={topic},queueId=0,offset={offset},extraInfo={handle},{more}"),
        )
        .await;
    }

    async fn find(&self, key: &str) -> FoundMessage {
        let found = self.admin.find_messages(&MessageSearch::new(key)).await.unwrap();
        assert!(found.messages.len() == 1 && !found.is_truncated, "{key}: {found:?}");
        found.messages[0].clone()
    }

    async fn state(&self, key: &str) -> MessageState {
        self.admin.message_state(&self.find(key).await.message, None).await.unwrap()
    }

    async fn delivery(&self, group: &str, key: &str) -> GroupDelivery {
        let state = self.state(key).await;
        let own = state.groups.iter().find(|own| own.group == group);
        own.unwrap_or_else(|| panic!("no group {group} in {state:?}")).clone()
    }

    /// The states of these messages in a group, each with its attempt and its reason.
    async fn states(&self, group: &str, keys: &str) -> String {
        let mut states = Vec::new();
        for key in keys.split(' ') {
            let GroupDelivery { state, reason, attempt, .. } = self.delivery(group, key).await;
            let attempt = attempt.map(|attempt| format!("#{attempt}")).unwrap_or_default();
            states.push(format!("{state:?}{attempt}{}", reason.map(|it| format!("({it:?})")).unwrap_or_default()));
        }
        states.join(" ")
    }

    async fn until_states(&self, group: &str, keys: &str, expected: &str) {
        until(expected, async || {
            let states = self.states(group, keys).await;
            if states == expected { Ok(()) } else { Err(states) }
        })
        .await;
    }

    async fn timeline(&self, group: &str, key: &str) -> Vec<EventKind> {
        self.delivery(group, key).await.events.iter().map(|event| event.kind).collect()
    }
}

fn queue(topic: &str) -> MessageQueue {
    MessageQueue { broker_name: "broker-a".to_owned(), queue_id: 0, topic: topic.to_owned() }
}

/// The last field of a name wins.
fn request(code: RequestCode, fields: &str) -> Request {
    let fields: std::collections::BTreeMap<_, _> =
        fields.split(',').filter_map(|field| field.split_once('=')).collect();
    fields.into_iter().fold(Request::new(code), |request, (key, value)| request.field(key, value))
}
