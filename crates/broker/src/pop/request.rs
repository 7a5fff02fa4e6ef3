//! Validates a pop, peek or notification request in RocketMQ's order, and resolves its queues.
//! Java: `processor/{PopMessage,PeekMessage,Notification}Processor.java`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::attributes;
use raptormq_protocol::body::SubscriptionGroupConfig;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::hash::java_hash;
use raptormq_store::Queue;

use super::contest::Contested;
use super::order::{Attempt, Scope};
use super::record::MESSAGES_MAX;
use super::{PopTerm, retry};
use crate::base::failure::Failure;
use crate::consume::filter::selector::Selector;
use crate::consume::pop_polling::{Kind, Target};
use crate::consume::reader::Reader;
use crate::consume::reader::admission::Admission;
use crate::consume::reader::space::Space;
use crate::consume::start_offsets::Start;
use crate::core::Core;
use crate::metadata::names::{GROUP_TOPIC_BYTES_MAX, RETRY_PREFIX, is_lmq};
use crate::metadata::offsets::Row;
use crate::metadata::retry_topics;
use crate::metadata::topics::Topic;

/// Maximum length of an attempt id, which a waiting pop keeps. Clients send a UUID.
const ATTEMPT_ID_BYTES_MAX: usize = 1024;

/// A request before validation.
pub(crate) struct Request {
    pub(crate) kind: Kind,
    pub(crate) target: Target,
    pub(crate) count: usize,
    /// Replaces `count` in a pop without order.
    pub(crate) large_count: Option<usize>,
    pub(crate) invisible_ms: i64,
    pub(crate) start: Start,
    /// The request asks for order. See [`Pop::is_ordered`] for whether it gets that.
    pub(crate) asks_for_order: bool,
    /// The consumer processes a response in sequence, and stops at a failure.
    pub(crate) is_sequential: bool,
    pub(crate) attempt_id: Option<String>,
    pub(crate) peer: SocketAddr,
    pub(crate) space: Space,
}

/// A validated request. [`Pop::take_cached`] executes it.
pub(crate) struct Pop {
    pub(crate) request: Request,
    pub(super) selector: Selector,
    /// Replaces the selector if the group's members have different filters.
    pub(super) contested: Option<Box<Contested>>,
    pub(super) allowed: Allowed,
    pub(crate) reader: Reader,
    /// The place of an ordered request in the order of arrival.
    pub(super) number: u64,
    pub(super) attempt: Option<Attempt>,
}

pub(super) struct Allowed {
    /// The [`Persister::rules`](crate::metadata::persister::Persister::rules) under which it was validated.
    pub(super) rules: u64,
    pub(super) group: Arc<SubscriptionGroupConfig>,
    /// The group's offsets in the requested topic.
    pub(super) offsets: Arc<Row>,
    /// In a priority topic, `queues` and `retries` begin with the highest priority.
    pub(super) queues: Arc<[Arc<Queue>]>,
    pub(super) retries: Vec<Arc<Queue>>,
    /// The percentage of passes that read the queues in that order.
    pub(super) priority_percent: u32,
    is_ordered: bool,
    /// What a message of an ordered pop blocks.
    pub(super) scope: Scope,
}

impl Pop {
    pub(crate) fn new(
        pops: &PopTerm,
        request: Request,
        expression_type: &str,
        expression: &str,
    ) -> Result<Pop, Failure> {
        let allowed = allow(pops, &request)?;
        let Some(selector) = Selector::parse(expression_type, expression) else {
            let remark = "parse the consumer's subscription failed";
            return Err(Failure::new(ResponseCode::SUBSCRIPTION_PARSE_FAILED, remark));
        };

        let mut pop =
            Pop { request, selector, contested: None, allowed, reader: Reader::default(), number: 0, attempt: None };
        pop.take_number(pops);
        Ok(pop)
    }

    /// Whether each key is delivered in order. A FIFO topic implies that.
    pub(crate) fn is_ordered(&self) -> bool {
        self.allowed.is_ordered
    }

    /// Numbers an ordered request, unless it has a number.
    #[inline]
    fn take_number(&mut self, pops: &PopTerm) {
        if !self.is_ordered() || self.number > 0 {
            return;
        }

        self.number = pops.ordered_count.fetch_add(1, Ordering::Relaxed) + 1;
        if self.request.kind == Kind::Pop {
            self.attempt = self.request.attempt_id.as_deref().map(|id| Attempt::new(id, self.number));
        }
    }

    /// Whether the group's previous pop of the topic had another filter or order, or there was none.
    pub(crate) fn is_unlike_last(&self, expression: &str) -> bool {
        let hash = i64::from(java_hash(expression)) << 1 | i64::from(self.is_ordered());
        self.allowed.offsets.note_pop(hash)
    }

    /// Revalidates a suspended request if topics, groups or settings have changed.
    pub(super) fn renew(&mut self, pops: &PopTerm) -> Result<(), Failure> {
        if self.allowed.rules != pops.core.persister.rules() {
            self.allowed = allow(pops, &self.request)?;
            self.take_number(pops);
        } else {
            // The offsets may have been deleted.
            self.allowed.offsets = pops.core.offsets.row(&self.request.target.group, &self.request.target.topic);
        }
        self.check_contest(pops)
    }

    /// The approximate heap size of the request.
    pub(super) fn bytes(&self) -> usize {
        let contest = self.contested.as_ref().map_or(0, |contested| contested.contest.bytes());
        self.selector.bytes()
            + contest
            + size_of_val(&*self.allowed.queues)
            + self.request.attempt_id.as_ref().map_or(0, String::len)
    }
}

fn allow(pops: &PopTerm, request: &Request) -> Result<Allowed, Failure> {
    let core = &*pops.core;
    let rules = core.persister.rules();
    let Target { topic: name, group: group_name, queue_id } = &request.target;
    let admission = if request.kind == Kind::Pop { Admission::Pop } else { Admission::Peek };

    pops.require_serving()?;
    admission.check_broker(core)?;
    if request.kind == Kind::Pop {
        check_count(core, request.count)?;
        check_timer(core)?;
    }

    let topic = core.topics.get(name).ok_or_else(|| Failure::no_topic_to_pull(name))?;
    admission.check_topic(&topic)?;
    if request.asks_for_order && topic.mapping.is_some() && !is_order_implied(core, &topic, group_name) {
        return Err(Failure::invalid(format!(
            "the static topic {name} cannot be popped in order, because a pop reads the physical queues of one broker; \
             use an orderly consumer that pulls"
        )));
    }
    if let Some(id) = *queue_id
        && id >= topic.config.read_queue_nums
    {
        return Err(Failure::invalid(no_queue(&topic, id, request.peer)));
    }

    let group = admission.group(core, group_name)?;
    admission.check_subscription(core, group_name, name)?;
    let is_ordered = request.kind != Kind::Peek
        && (request.asks_for_order || attributes::is_consumed_in_order(&topic.config, &group));
    check_lengths(request, is_ordered)?;

    let queues = match *queue_id {
        Some(id) => topic.queue(&core.store, id).map_or_else(Arc::default, |queue| [Arc::clone(queue)].into()),
        None => topic.readable_queues(&core.store),
    };
    // Ordered pops store no retries, but a dead letter that is resent to their group arrives as one.
    let retries = retry::queues(pops, group_name, name);
    let offsets = core.offsets.row(group_name, name);

    // A single queue is how RocketMQ's users ask for a total order.
    let scope = if topic.config.read_queue_nums == 1 { Scope::Queue } else { Scope::Key };

    let mut allowed = Allowed { rules, group, offsets, queues, retries, priority_percent: 0, is_ordered, scope };
    if attributes::is_priority_topic(&topic.config) && !is_ordered {
        allowed.prioritize(&core.settings().broker);
    }
    Ok(allowed)
}

/// Whether a request asks for order only because the topic is a FIFO topic, as a proxy's requests do.
#[cold]
fn is_order_implied(core: &Core, topic: &Topic, group: &str) -> bool {
    let is_orderly_group = core.groups.get(group).is_some_and(|group| group.consume_message_orderly);
    attributes::is_fifo_topic(&topic.config) && !is_orderly_group
}

/// Checks the number of messages that a pop asks for.
pub(crate) fn check_count(core: &Core, count: usize) -> Result<(), Failure> {
    if count <= MESSAGES_MAX {
        return Ok(());
    }
    let ip = &core.settings().broker.broker_ip1;
    Err(Failure::invalid(format!("the broker[{ip}] pop message's num is greater than {MESSAGES_MAX}")))
}

fn check_timer(core: &Core) -> Result<(), Failure> {
    let settings = core.settings();
    if settings.store.timer_wheel_enable {
        return Ok(());
    }
    let ip = &settings.broker.broker_ip1;
    Err(Failure::system(format!("the broker[{ip}] pop message is forbidden because timerWheelEnable is false")))
}

fn check_lengths(request: &Request, is_ordered: bool) -> Result<(), Failure> {
    let Target { topic, group, .. } = &request.target;
    let names_max = GROUP_TOPIC_BYTES_MAX - RETRY_PREFIX.len() - 1;
    if !is_ordered && retry_topics::kind_of(topic) == 0 && group.len() + topic.len() > names_max {
        return Err(Failure::invalid(format!(
            "group and topic have more than {names_max} characters together, too many for their retry topic; use a shorter name"
        )));
    }

    // Only the names of LMQ groups may have any character.
    if is_lmq(group) && !is_ordered && group.contains(['/', '\0']) {
        return Err(Failure::invalid(
            "a group with '/' or NUL in its name has no retry topic; use another name to pop",
        ));
    }

    if request.attempt_id.as_ref().is_some_and(|id| id.len() > ATTEMPT_ID_BYTES_MAX) {
        return Err(Failure::invalid(format!("attemptId is longer than {ATTEMPT_ID_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// The remark for a queue that the topic does not have.
pub(super) fn no_queue(topic: &Topic, queue_id: i32, peer: SocketAddr) -> String {
    let name = &topic.config.topic_name;
    let count = topic.config.read_queue_nums;
    format!("queueId[{queue_id}] is illegal, topic:[{name}] topicConfig.readQueueNums:[{count}] consumer:[/{peer}]")
}
