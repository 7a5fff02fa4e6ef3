//! A lite group: two members that consume at every broker name, and the task that maintains their subscriptions.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::body::LiteSubscriptionAction;
use raptormq_testkit::Random;
use tokio::time::sleep;

use super::consumer::{Client, Popper};
use super::grpc::Grpc;
use super::producer::Outgoing;
use super::remoting::Subscription;
use super::{Load, MessageKind, Path};
use crate::harness::ledger::{Takeover, Time};

const LITE_TOPIC_COUNT: usize = 12;
const MEMBER_COUNT: usize = 2;
/// The producer sends to a few lite topics at a time, so that others are created, or become idle, during the events.
const ACTIVE_COUNT: usize = 4;
const ROTATION_INTERVAL_S: u64 = 6;
/// The official clients repeat their subscriptions every 30 s.
const SUBSCRIPTION_INTERVAL: Duration = Duration::from_secs(3);

/// How the members of a lite group divide the lite topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::harness) enum Sharing {
    /// Each member has a third of them alone, and both have the rest.
    Shared,
    /// The members keep taking them over from each other.
    Exclusive,
    Wildcard,
}

impl Sharing {
    /// Whether a member ever subscribes to a lite topic.
    pub(in crate::harness) fn includes(self, member: usize, lite_topic: usize) -> bool {
        self != Sharing::Shared || lite_topic % 3 != member
    }
}

pub(super) fn name(lite_topic: usize) -> String {
    format!("lite{lite_topic}")
}

pub(super) fn number(name: &str) -> Option<usize> {
    name.strip_prefix("lite")?.parse().ok()
}

/// The lite topic of a message that is sent now.
pub(super) fn choose(now: Time, random: &mut Random) -> usize {
    ((now.as_secs() / ROTATION_INTERVAL_S) as usize + random.below(ACTIVE_COUNT)) % LITE_TOPIC_COUNT
}

pub(super) async fn run(load: Arc<Load>, group: usize, sharing: Sharing, mut random: Random) {
    let members = std::array::from_fn(|member| Member::start(&load, group, member, &mut random));
    let group = Group { load, group, sharing, members };
    // Only an exclusive group has owners.
    let mut owners: [usize; LITE_TOPIC_COUNT] = std::array::from_fn(|lite_topic| lite_topic % MEMBER_COUNT);
    loop {
        group.repeat_subscriptions(&owners).await;
        if sharing == Sharing::Exclusive {
            let lite_topic = choose(group.load.now(), &mut random);
            owners[lite_topic] = (owners[lite_topic] + 1) % MEMBER_COUNT;
            // The previous owner keeps polling, and does not unsubscribe before the next round.
            group.take_over(lite_topic, owners[lite_topic]).await;
        }
        sleep(SUBSCRIPTION_INTERVAL).await;
    }
}

struct Group {
    load: Arc<Load>,
    group: usize,
    sharing: Sharing,
    members: [Member; MEMBER_COUNT],
}

impl Group {
    async fn repeat_subscriptions(&self, owners: &[usize; LITE_TOPIC_COUNT]) {
        for (number, member) in self.members.iter().enumerate() {
            let is_wanted = |lite_topic: &usize| match self.sharing {
                Sharing::Shared => self.sharing.includes(number, *lite_topic),
                Sharing::Exclusive => owners[*lite_topic] == number,
                Sharing::Wildcard => false,
            };
            let names = (0..LITE_TOPIC_COUNT).filter(is_wanted).map(name).collect();
            member.subscribe(LiteSubscriptionAction::CompleteAdd, names).await;
        }
    }

    /// Retries until all broker names have accepted it.
    async fn take_over(&self, lite_topic: usize, member: usize) {
        let takeover = Takeover { lite_topic, member, requested: self.load.now(), confirmed: None };
        self.load.ledger.lock().groups[self.group].takeovers.push(takeover);
        while !self.members[member].subscribe(LiteSubscriptionAction::PartialAdd, vec![name(lite_topic)]).await {
            sleep(SUBSCRIPTION_INTERVAL / 3).await;
        }
        let confirmed = Some(self.load.now());
        if let Some(takeover) = self.load.ledger.lock().groups[self.group].takeovers.last_mut() {
            takeover.confirmed = confirmed;
        }
    }
}

struct Member {
    popper: Popper,
    /// One for each broker name.
    subscriptions: Vec<Subscription>,
}

impl Member {
    fn start(load: &Arc<Load>, group: usize, member: usize, random: &mut Random) -> Member {
        let spec = &load.workload.consumers[group];
        let brokers = 0..load.workload.topics[spec.topic].broker_count;
        let subscriptions =
            Vec::from_iter(brokers.map(|broker| Subscription { member, ..load.subscription(group, broker) }));
        let popper = match spec.path {
            Path::Grpc => Popper::Grpc(Grpc::consumer(load, &subscriptions[0])),
            path => Popper::Remoting(load.remoting(path)),
        };
        for subscription in &subscriptions {
            let client = Arc::new(Client { load: load.clone(), group, subscription: subscription.clone() });
            tokio::spawn(client.keep_popping(popper.clone(), Random::new(random.below(usize::MAX) as u64)));
        }
        Member { popper, subscriptions }
    }

    /// Returns whether all broker names have accepted the change.
    async fn subscribe(&self, action: LiteSubscriptionAction, names: Vec<String>) -> bool {
        match &self.popper {
            Popper::Grpc(grpc) => grpc.subscribe_lite(&self.subscriptions[0], action, names).await,
            Popper::Remoting(remoting) => {
                let mut is_accepted = true;
                for subscription in &self.subscriptions {
                    is_accepted &= remoting.subscribe_lite(subscription, action, names.clone()).await;
                }
                is_accepted
            }
        }
    }
}

/// Sends one message through a proxy to a lite topic outside the workload. Returns its queue's name, if it is acknowledged.
pub(in crate::harness) async fn send_one(load: &Load, parent: &str, lite_topic: usize) -> Option<String> {
    // Beyond the numbers of the workload, whose messages are looked up by id.
    let number = usize::MAX / 2 + lite_topic;
    let outgoing = Outgoing {
        topic: parent.to_owned(),
        kind: MessageKind::Lite,
        numbers: number..number + 1,
        delay: Duration::ZERO,
        delay_level: 0,
        key: 0,
        destination: lite_topic,
    };
    let acknowledged = Grpc::producer(load, parent).send(&outgoing).await;
    acknowledged.map(|()| raptormq_protocol::lite::queue_name(parent, &name(lite_topic)))
}
