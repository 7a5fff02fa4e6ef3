//! The topics whose keys stay in their queues while a broker is unavailable.
//!
//! Each queue of a compacted topic is compacted on its own, so a value in another queue would outlive every later value and
//! tombstone. In a FIFO topic, a message in another queue could overtake the earlier messages of its key.
//! So could a message of a lite topic at another broker.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::hash::jump_hash;
use raptormq_protocol::header::GetRouteInfoRequestHeader;
use raptormq_protocol::route::{KEY_OUTAGE_ADVICE, KEY_QUEUES_FIELD, NOT_WRITABLE};
use raptormq_remoting::Request;

use super::{BrokerError, Brokers, Queue, Route, TopicTraits, TopicType};

/// The queues that a topic's keys are hashed to, while some of them are not among the route's slots.
#[derive(Clone, Copy)]
pub(crate) struct FixedKeys<'r> {
    route: &'r Route,
    /// Not empty.
    queues: &'r [Queue],
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Compacted,
    Fifo,
    Lite,
}

impl<'r> FixedKeys<'r> {
    /// `None` if the topic's keys may move, or the route's slots place them correctly.
    pub(crate) fn of(route: &'r Route, traits: TopicTraits) -> Option<FixedKeys<'r>> {
        let (queues, kind) = match traits {
            TopicTraits { is_compacted: true, .. } => (&route.key_queues, Kind::Compacted),
            TopicTraits { kind: TopicType::Fifo, .. } => (&route.fifo_queues, Kind::Fifo),
            TopicTraits { kind: TopicType::Lite, .. } => (&route.fifo_queues, Kind::Lite),
            _ => return None,
        };
        if queues.is_empty() { None } else { Some(FixedKeys { route, queues, kind }) }
    }

    /// The queue of the message group with this hash.
    pub(crate) fn queue_of(self, hash: i32) -> &'r Queue {
        &self.queues[jump_hash(hash, self.queues.len())]
    }

    /// Fails if the queue accepts no messages.
    pub(crate) fn check(self, topic: &str, queue: &Queue) -> Result<(), BrokerError> {
        if self.may_accept(queue) {
            return Ok(());
        }

        let Queue { broker, id } = queue;
        let place = format!("topic {topic} belongs in queue {id} of {broker}, which has no writable master");
        let advice = format!(
            "send it again when that broker accepts messages. If the broker is gone for good, run raptormq retire \
             {broker} --force"
        );
        let remark = match self.kind {
            Kind::Compacted => format!("this key of the compacted {place}; {KEY_OUTAGE_ADVICE}"),
            Kind::Fifo => format!("this key of the FIFO {place}; {advice}"),
            Kind::Lite => format!("this lite topic of the parent {place}; {advice}"),
        };
        Err(BrokerError::Rejected { code: ResponseCode::SERVICE_NOT_AVAILABLE, remark })
    }

    /// The queues as an order configuration, for a remoting client that chooses among them itself.
    pub(crate) fn order(self) -> String {
        let entries = self.queues.chunk_by(|one, next| one.broker == next.broker).map(|queues| {
            let mark = if self.may_accept(&queues[0]) { "" } else { NOT_WRITABLE };
            format!("{}{mark}:{}", queues[0].broker, queues.len())
        });
        Vec::from_iter(entries).join(";")
    }

    fn may_accept(self, queue: &Queue) -> bool {
        let is_in = |slots: &[Option<Queue>]| slots.iter().flatten().any(|slot| slot == queue);
        if is_in(&self.route.slots) {
            return true;
        }

        // As in other topics, a send waits for an election, and an order configuration overrules a drain.
        self.kind != Kind::Compacted && self.route.has_broker(&queue.broker) && is_in(&self.route.pinned_slots)
    }
}

impl Brokers {
    /// The order configuration of a compacted or FIFO topic that has no route because its brokers are down. Not cached.
    pub(crate) async fn order_while_down(&self, topic: &str) -> Result<Option<String>, BrokerError> {
        let header = GetRouteInfoRequestHeader { topic, accept_standard_json_only: None };
        let request = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).header(&header).field(KEY_QUEUES_FIELD, "true");
        let response = self.call_name_server(request).await?;
        Ok(response.fields.get(KEY_QUEUES_FIELD).map(str::to_owned))
    }
}
