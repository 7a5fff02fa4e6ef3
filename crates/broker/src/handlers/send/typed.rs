//! Sends whose properties select a destination: a lite topic of a LITE topic, or a level of a PRIORITY topic. In a topic
//! of another type these properties are stored like any other and have no effect.

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::lite::{self, NAME_BYTES_MAX, QUEUE_PREFIX};
use raptormq_protocol::message::batch::{self, InnerMessage};
use raptormq_protocol::message::properties::{self, NAME_VALUE_SEPARATOR, PROPERTY_SEPARATOR, Properties, name};

use super::send_properties::SendProperties;
use super::validation::{self, Target};
use super::{Message, Send, admit};
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::core::Core;
use crate::handlers::call::{Call, Reply};
use crate::metadata::names;
use crate::metadata::topics::TopicKind;

/// How much of an invalid value a remark quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// Completes a send to a topic that is not ordinary, or of a message that names LMQs.
#[inline(never)]
pub(super) fn accept(
    broker: &Broker,
    call: &Call<'_, '_>,
    send: &Send<'_>,
    parsed: &SendProperties<'_>,
    target: &Target,
) -> Result<Reply, Failure> {
    let is_usual = target.topic.kind == TopicKind::Lite && !(send.is_batch || parsed.names_lmqs);
    let Some(lite_topic) = parsed.lite_topic.filter(|_| is_usual) else {
        return accept_rewritten(broker, call, send, target);
    };
    // The properties are not parsed again, and nothing is allocated.
    let mut text = call.turn.text.borrow_mut();
    text.clear();
    text.push_str(send.properties);
    let queue_name = append_destination(&mut text, send.topic, checked(target, lite_topic)?);
    let mut parsed = *parsed;
    parsed.facts.note(name::INNER_MULTI_DISPATCH, &text[queue_name.clone()]);
    if parsed.is_deferred() {
        check_quota(&broker.core, &text[queue_name])?;
    }
    let send = &Send { properties: &text, ..*send };
    admit_typed(broker, call, Message { send, parsed: &parsed, body: call.request.body }, target)
}

fn accept_rewritten(broker: &Broker, call: &Call<'_, '_>, send: &Send<'_>, target: &Target) -> Result<Reply, Failure> {
    let core = &*broker.core;
    let (mut text, mut queue_id) = (send.properties.to_owned(), target.queue_id);
    if target.is_dead || names::is_group_topic(send.topic) {
        // RocketMQ, as a slave or later, would put a dead letter in its lite topic again.
        text = if names_lite_queue(&text) { without_lmqs(&text) } else { text };
    } else if send.topic != names::TIMER_TOPIC {
        text = directed(core, target, &text, None)?;
    }
    if target.topic.kind == TopicKind::Priority && !send.is_batch {
        queue_id = level(target, &mut text)?.unwrap_or(queue_id);
    }
    let parsed = SendProperties::read(&text);
    let properties = Properties(&text);
    if let Some(queue_name) = properties.get(name::INNER_MULTI_DISPATCH)
        && target.topic.kind == TopicKind::Lite
        && parsed.lite_topic.is_some()
        && parsed.is_deferred()
    {
        check_quota(core, queue_name)?;
    }
    let body = match send.is_batch {
        true => directed_batch(core, target, call.request.body, parsed.lite_topic)?,
        false => None,
    };
    let body = body.as_deref().unwrap_or(call.request.body);
    let target = Target { queue_id, topic: target.topic.clone(), ..*target };
    admit_typed(broker, call, Message { send: &Send { properties: &text, ..*send }, parsed: &parsed, body }, &target)
}

/// The one copy of [`admit`] for these sends.
#[inline(never)]
pub(super) fn admit_typed(
    broker: &Broker,
    call: &Call<'_, '_>,
    message: Message<'_>,
    target: &Target,
) -> Result<Reply, Failure> {
    admit(broker, call, message, target)
}

/// The properties with the message's lite topic as its only LMQ. A producer cannot name a lite topic's queue itself,
/// which would bypass the checks of names and permissions. `of_batch` is the lite topic that the whole batch names.
fn directed(core: &Core, target: &Target, text: &str, of_batch: Option<&str>) -> Result<String, Failure> {
    let lite_topic = Properties(text).get(name::LITE_TOPIC).or(of_batch);
    let is_parent = target.topic.kind == TopicKind::Lite;
    match (lite_topic, names_lite_queue(text)) {
        (Some(lite_topic), _) if is_parent => {
            let mut text = without_lmqs(text);
            append_destination(&mut text, &target.topic.config.topic_name, checked(target, lite_topic)?);
            Ok(text)
        }
        (_, false) => Ok(text.to_owned()),
        // A message that was consumed from a lite topic, and is sent on with all its properties.
        (Some(_), true) => Ok(without_lmqs(text)),
        // Before lite topics existed, these were ordinary names of LMQs, and had no effect unless LMQs were enabled.
        (None, true) if !named_parents(text).any(|parent| core.topics.is_lite_parent(parent)) => {
            Ok(if core.topics.is_lmq_enabled { text.to_owned() } else { without_lmqs(text) })
        }
        (None, true) => Err(illegal(format!(
            "the property {} cannot name the queue of a lite topic; send the message to the parent topic, with the lite \
             topic's name in the property {}",
            name::INNER_MULTI_DISPATCH,
            name::LITE_TOPIC
        ))),
    }
}

fn without_lmqs(text: &str) -> String {
    let is_of_lmqs = |name: &str| matches!(name, name::INNER_MULTI_DISPATCH | name::INNER_MULTI_QUEUE_OFFSET);
    properties::encode(Properties(text).iter().filter(|(name, _)| !is_of_lmqs(name)))
}

fn names_lite_queue(text: &str) -> bool {
    named_parents(text).next().is_some()
}

/// The parent in each name of the form `%LMQ%$parent$name` among the message's LMQs.
fn named_parents(text: &str) -> impl Iterator<Item = &str> {
    let lists = Properties(text).iter().filter(|(name, _)| *name == name::INNER_MULTI_DISPATCH);
    lists.flat_map(|(_, list)| list.split(',')).filter_map(|queue_name| Some(lite::split_queue_name(queue_name)?.0))
}

/// The body of a batch with each message [`directed`], or `None` if nothing changes. RocketMQ acknowledges such a batch
/// and puts it in no lite topic.
fn directed_batch(
    core: &Core,
    target: &Target,
    body: &[u8],
    of_batch: Option<&str>,
) -> Result<Option<Vec<u8>>, Failure> {
    // A malformed batch is rejected when it is staged.
    let is_affected = |(_, own): (_, &[u8])| names_lite_queue(&String::from_utf8_lossy(own));
    if target.topic.kind != TopicKind::Lite && !batch::decode_bytes(body).map_while(Result::ok).any(is_affected) {
        return Ok(None);
    }
    let mut rewritten = Vec::with_capacity(body.len());
    for message in batch::decode(body) {
        let message = message.map_err(|error| illegal(error.to_string()))?;
        let properties = &directed(core, target, message.properties, of_batch)?;
        batch::encode(&InnerMessage { properties, ..message }, &mut rewritten)
            .map_err(|_| validation::illegal(core))?;
    }
    Ok(Some(rewritten))
}

/// Appends the property that names the lite topic's queue, and returns the position of that name.
#[inline]
fn append_destination(text: &mut String, parent: &str, lite_topic: &str) -> std::ops::Range<usize> {
    if !text.is_empty() && !text.ends_with(PROPERTY_SEPARATOR) {
        text.push(PROPERTY_SEPARATOR);
    }
    text.push_str(name::INNER_MULTI_DISPATCH);
    text.push(NAME_VALUE_SEPARATOR);
    let start = text.len();
    text.push_str(QUEUE_PREFIX);
    text.push_str(parent);
    text.push('$');
    text.push_str(lite_topic);
    text.push(PROPERTY_SEPARATOR);
    start..text.len() - 1
}

#[inline]
fn checked<'a>(target: &Target, lite_topic: &'a str) -> Result<&'a str, Failure> {
    if !lite::is_valid_name(lite_topic) {
        return Err(illegal(format!(
            "the lite topic {:?} in the property {} is illegal: expected 1 to {NAME_BYTES_MAX} letters, digits, - and _",
            quoted(lite_topic),
            name::LITE_TOPIC
        )));
    }
    if target.topic.is_batch() {
        let topic = &target.topic.config.topic_name;
        return Err(illegal(format!("the topic {topic} cannot have lite topics, because its queue.type is BatchCQ")));
    }
    Ok(lite_topic)
}

/// The store admits a message that was acknowledged earlier regardless of quotas, so they are checked when it is sent.
fn check_quota(core: &Core, queue_name: &str) -> Result<(), Failure> {
    match core.store.queue(queue_name, 0) {
        None => validation::lite_quota_failure(core).map_or(Ok(()), Err),
        Some(_) => Ok(()),
    }
}

/// The queue for the message's priority. As in RocketMQ, a message that is ordered, delayed or transactional stays in
/// its queue and loses the property.
fn level(target: &Target, text: &mut String) -> Result<Option<i32>, Failure> {
    let properties = Properties(text);
    let Some(priority) = properties.get(name::PRIORITY) else { return Ok(None) };
    if properties.get(name::SHARDING_KEY).is_some() || SendProperties::read(text).is_deferred() {
        *text = properties::encode(properties.iter().filter(|(name, _)| *name != name::PRIORITY));
        return Ok(None);
    }
    match priority.parse::<i32>() {
        Ok(priority @ 0..) => Ok(Some(priority.min(target.topic.config.write_queue_nums.max(1) - 1))),
        _ => Err(illegal(format!(
            "the priority {:?} in the property {} is illegal: expected a number from 0 to {}",
            quoted(priority),
            name::PRIORITY,
            i32::MAX
        ))),
    }
}

fn quoted(value: &str) -> String {
    value.chars().take(QUOTED_CHARS_MAX).collect()
}

#[cold]
fn illegal(remark: String) -> Failure {
    Failure::new(ResponseCode::MESSAGE_ILLEGAL, remark)
}
