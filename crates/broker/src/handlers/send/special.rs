//! The steps of a send that needs more than an ordinary one.

use std::sync::Arc;

use super::logical::LogicalSend;
use super::send_properties::SendProperties;
use super::{
    Message, Send, admit, compacted, delivery_time, has_special_properties, idempotent, rate_limit, typed, validation,
};
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::core::Core;
use crate::handlers::call::{Awaited, Call, Reply};
use crate::handlers::staged::StagedResponse;
use crate::metadata::policy::TopicKind;
use crate::metadata::topics::Topic;

/// Accepts any send. `known` is its topic, if that exists. A step that does not apply to the topic does nothing.
#[inline(never)]
pub(super) fn accept(
    broker: &Broker,
    call: &Call<'_, '_>,
    (send, parsed): (&Send<'_>, &SendProperties<'_>),
    mut known: Option<Arc<Topic>>,
) -> Result<Reply, Failure> {
    let core = &*broker.core;
    if parsed.was_timed
        && let Some(properties) = &delivery_time::rescheduled(broker, send, parsed)
    {
        return accept(broker, call, (&Send { properties, ..*send }, &SendProperties::read(properties)), known);
    }

    // 1. Convert a static topic's logical queue to a physical one.
    let (mut send, mut logical) = (send, None);
    let physical;
    if let Some(topic) = known.as_deref().filter(|topic| topic.policy.is_static) {
        let queue_id = logical.insert(LogicalSend::begin(core, call.turn, topic, (send, parsed))?).physical_id;
        physical = Send { queue_id, ..*send };
        // A newer mapping may have come with more queues.
        (send, known) = (&physical, core.topics.get_cached(send.topic, &call.turn.last_topic));
    }

    // 2. Validate the topic and the queue.
    validation::time(core)?;
    if known.is_none() && validation::awaits_registration(broker, send.topic) {
        return Ok(Reply::Hold(Awaited::Registration));
    }
    let mut target = validation::target(broker, call, send, known)?;

    // 3. Wait for a purge, and for the ids of recent sends. A held send passes through these steps again, and is charged
    //    then.
    if must_wait_for_purge(core, call, &target.topic) {
        return Err(Failure::topic_being_deleted());
    }
    if idempotent::must_wait(broker, call.turn, &target.topic) {
        return Ok(Reply::Hold(Awaited::DedupTables));
    }

    // 4. Charge the rate limits.
    if broker.consumers.flow.limits_sends()
        && let Some(rejected) = rate_limit::check(broker, call, send)
    {
        return rejected;
    }

    // 5. Direct the message to its lite topic, its LMQs or its priority level.
    let mut message = Message { send, parsed, body: call.request.body };
    let (mut text, directed, directed_send);
    if target.topic.policy.kind != TopicKind::Ordinary || has_special_properties(core, send, parsed, call) {
        text = call.turn.text.borrow_mut();
        directed = typed::direct(core, call.incoming(), message, &mut target, &mut text)?;
        directed_send = Send { properties: directed.properties, ..*send };
        let body = directed.body.as_deref().unwrap_or(message.body);
        message = Message { send: &directed_send, parsed: &directed.parsed, body };
    }

    // 6. Require a key.
    if target.topic.policy.is_compacted {
        compacted::check_send(core, message, &target)?;
    }

    // 7. Stage the message, like that of an ordinary send.
    let mut staged = admit(broker, call, message, &target)?;

    // 8. Have it compared with the recent sends at the end of the turn.
    if target.topic.dedup.is_some() {
        idempotent::add_candidate(broker, call.turn, &target.topic, (message, &staged));
    }

    // 9. Convert the position in the response back to a logical one.
    if let Some(logical) = logical {
        logical.complete(call.turn, &mut staged);
    }
    Ok(Reply::Turn(StagedResponse::Send(staged)))
}

fn must_wait_for_purge(core: &Core, call: &Call<'_, '_>, topic: &Topic) -> bool {
    // The purge may have just ended, and this send must not overtake those that have waited for it.
    topic.is_from_purge
        && (core.topics.is_being_deleted(&topic.config.topic_name) || call.turn.holds_for_deletion.get())
}
