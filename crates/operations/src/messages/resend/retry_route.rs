//! Sends a copy to a group's retry topic, at a broker where the group will receive it.
//!
//! Push consumers read that topic. For groups that pop, as all gRPC groups do, the broker moves the copy to their pop
//! retry topic. RocketMQ and earlier RaptorMQ releases do not, and they also dead-letter every copy for an orderly
//! consumer. They acknowledge the send all the same, so the console checks first.

use std::collections::BTreeMap;

use raptormq_client::state::{ConsumeMode, GroupState};
use raptormq_client::{Admin, Error, Message, MessageQueue, ResponseCode, SendReceipt, unstable};
use raptormq_protocol::attributes::LiteGroup;
use raptormq_protocol::body::{ConsumerConnection, PERM_WRITE};
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_protocol::names::{dead_letter_topic, retry_topic};

use super::{Reason, Rejection, undelivered};
use crate::Context;
use crate::cluster::{Server, Targets};
use crate::failure::{Code, Failure};
use crate::messages::send::PRODUCER_GROUP;

/// RocketMQ's default. The broker only compares it with the copy's count of retries, which is 0.
const DEFAULT_RETRY_LIMIT: i32 = 16;

/// The routes of one group, by the broker that stores a message and the message's original topic.
#[derive(Default)]
pub(super) struct RetryRoutes(BTreeMap<(String, String), Result<Route, Rejection>>);

#[derive(Clone)]
pub(super) struct Route {
    server: Server,
    /// The broker dead-letters a copy while any member of the group has locked a queue.
    may_dead_letter: bool,
    /// Whether the group pops, so that the broker applies its subscription to a copy.
    pub(super) is_filtered: bool,
    /// Whether the broker has accepted a copy, and stores the sends of one connection in their order.
    pub(super) is_proven: bool,
}

impl RetryRoutes {
    pub(super) async fn get(
        &mut self,
        context: &Context,
        group: &str,
        broker: &str,
        topic: &str,
    ) -> Result<Route, Rejection> {
        let key = (broker.to_owned(), topic.to_owned());
        if !self.0.contains_key(&key) {
            self.0.insert(key.clone(), find(context, group, broker, topic).await);
        }
        self.0[&key].clone()
    }

    /// Records what a send on a route has shown.
    pub(super) fn note(&mut self, group: &str, broker: &str, topic: &str, outcome: &Result<String, Rejection>) {
        let Some(known) = self.0.get_mut(&(broker.to_owned(), topic.to_owned())) else { return };
        let Ok(route) = known else { return };
        match outcome {
            Ok(_) => route.is_proven = !route.may_dead_letter,
            Err(Rejection { reason: Some(Reason::OrderlyConsumer), .. }) => *known = Err(orderly(group, &route.server)),
            Err(_) => {}
        }
    }
}

impl Route {
    pub(super) async fn send(self, context: &Context, group: &str, copy: Message) -> Result<String, Rejection> {
        let Route { server, may_dead_letter, .. } = self;
        let admin = &context.cluster.admin;
        // One queue keeps the copies in order.
        let queue = MessageQueue { topic: retry_topic(group), broker_name: server.name.clone(), queue_id: 0 };
        let mut copy = copy.only_for(group);
        // A current RaptorMQ recognizes a resend by the absence of a limit.
        if may_dead_letter {
            copy = unstable::with_retry_limit(copy, DEFAULT_RETRY_LIMIT);
        }

        let sent = admin.send_to(&server.address, &queue, PRODUCER_GROUP, &copy).await;
        let receipt = sent.map_err(|error| undelivered(error.into()))?;
        if may_dead_letter && is_dead_letter(admin, &server, group, &receipt).await {
            return Err(Reason::OrderlyConsumer.with(Code::Unsupported.because(format!(
                "{} stored the copy as a new dead letter, because {group} has locked queues; resend to a connected \
                 consumer or to the original topic",
                server.name
            ))));
        }
        super::confirmed(&receipt)
    }
}

/// Prefers the broker that stores the message, where the group has certainly consumed.
pub(super) async fn find(context: &Context, group: &str, broker: &str, topic: &str) -> Result<Route, Rejection> {
    context.permit(&retry_topic(group))?;
    let mut servers = context.cluster.brokers(&Targets::default()).await?;
    // A gRPC group has no retry topic until a copy is sent to it.
    let queues = context.cluster.admin.topic_route(&retry_topic(group)).await.map(|route| route.queue_datas);
    let queues = queues.unwrap_or_default();
    let is_writable = |server: &Server| {
        let found = queues.iter().find(|queues| queues.broker_name == server.name);
        found.map_or(server.name == broker, |queues| queues.perm & PERM_WRITE != 0)
    };
    servers.retain(|server| server.id == 0 && is_writable(server));
    servers.sort_by_key(|server| server.name != broker);
    let mut first = None;
    for server in servers {
        match check(context, group, topic, server).await {
            Ok(route) => return Ok(route),
            Err(rejection) => first = first.or(Some(rejection)),
        }
    }
    Err(first.unwrap_or_else(|| Code::Cluster.because(format!("no master accepts retries of {group} now")).into()))
}

async fn check(context: &Context, group: &str, topic: &str, server: Server) -> Result<Route, Rejection> {
    context.cluster.check_responsive(&server)?;
    let admin = &context.cluster.admin;
    if admin.group_config(&server.address, group).await?.is_some_and(|config| LiteGroup::of(&config).is_some()) {
        let problem = format!("{group} consumes lite topics, which have no retry topic; resend to the original topic");
        return Err(Reason::RetriesNotRead.with(Code::Unsupported.because(problem)));
    }
    let members = match admin.consumer_connections(&server.address, group).await {
        Err(error) if error.code() == Some(ResponseCode::CONSUMER_NOT_ONLINE) => ConsumerConnection::default(),
        members => members?,
    };
    let state = admin.group_state(&server.address, group).await?;
    match &state {
        Some(state) => check_current(group, topic, &server, &members, state)?,
        None => check_other(admin, group, &server, &members).await?,
    }

    let mut queues = state.iter().flat_map(|state| &state.queues).filter(|queue| queue.topic == topic);
    let is_filtered = queues.any(|queue| matches!(queue.mode, Some(ConsumeMode::Pop | ConsumeMode::PopOrderly)));
    Ok(Route { server, may_dead_letter: state.is_none(), is_filtered, is_proven: false })
}

fn check_current(
    group: &str,
    topic: &str,
    server: &Server,
    members: &ConsumerConnection,
    state: &GroupState,
) -> Result<(), Rejection> {
    let of_topic = || state.queues.iter().filter(|queue| queue.topic == topic);
    let reads_retries = members.subscription_table.contains_key(&retry_topic(group));
    let is_offline = members.connection_set.is_empty();
    let pops = of_topic().any(|queue| matches!(queue.mode, Some(ConsumeMode::Pop | ConsumeMode::PopOrderly)));
    // The mode is unknown until the group has read the topic at this broker.
    let only_pulls = !pops && of_topic().any(|queue| queue.mode.is_some());
    let broadcasts = of_topic().any(|queue| queue.mode == Some(ConsumeMode::Broadcast));
    // The broker lists the retry topic of an offline group that has offsets there, or had push consumers.
    let lists_retries = state.queues.iter().any(|queue| queue.topic == retry_topic(group));
    if reads_retries || (is_offline && lists_retries && !broadcasts) {
        Ok(())
    } else if only_pulls {
        Err(Reason::RetriesNotRead.with(Code::Unsupported.because(format!(
            "the consumers of {group} read no retry topic (broadcasting and pull consumers do not); resend to the \
             original topic"
        ))))
    } else if let Some(rejection) = super::reader_of_other_source(state, group, topic) {
        Err(rejection)
    } else if of_topic().next().is_none() {
        let problem = format!("{group} does not consume {topic} on {}; resend to the original topic", server.name);
        Err(Reason::NotConsumed.with(Code::Invalid.because(problem)))
    } else {
        Ok(())
    }
}

/// At a broker of RocketMQ or of an earlier release, only a concurrent push consumer receives the copy.
async fn check_other(
    admin: &Admin,
    group: &str,
    server: &Server,
    members: &ConsumerConnection,
) -> Result<(), Rejection> {
    let (address, topic) = (&server.address, retry_topic(group));
    let reads_retries = match members.connection_set.first() {
        None => admin.groups_of_topic(address, &topic).await?.iter().any(|reader| reader == group),
        Some(_) if !members.subscription_table.contains_key(&topic) => false,
        Some(member) => {
            // Not all clients report this, so the outcome of each send is checked too.
            let info = admin.running_info(address, group, &member.client_id, false).await;
            if info.is_ok_and(|info| info.properties.get("PROP_CONSUMEORDERLY").is_some_and(|value| value == "true")) {
                return Err(orderly(group, server));
            }
            true
        }
    };
    if reads_retries {
        return Ok(());
    }
    Err(Reason::RetriesNotRead.with(Code::Unsupported.because(format!(
        "{group} does not read {topic}, and {} runs RocketMQ or an earlier RaptorMQ, which cannot deliver to one gRPC \
         group; resend to the original topic",
        server.name
    ))))
}

fn orderly(group: &str, server: &Server) -> Rejection {
    Reason::OrderlyConsumer.with(Code::Unsupported.because(format!(
        "{group} consumes in order, and {} runs RocketMQ or an earlier RaptorMQ, which would store the copy as a dead \
         letter; resend to a connected consumer or to the original topic",
        server.name
    )))
}

async fn is_dead_letter(admin: &Admin, server: &Server, group: &str, receipt: &SendReceipt) -> bool {
    let (Ok(id), topic) = (receipt.offset_message_id.parse::<OffsetMessageId>(), dead_letter_topic(group)) else {
        return false;
    };
    admin.message_at(&server.address, &topic, id.log_offset).await.is_ok_and(|stored| stored.topic == topic)
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Rejection {
        Failure::from(error).into()
    }
}
