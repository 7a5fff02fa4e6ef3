//! Sends with a delivery time (timer messages). Java: `util/HookUtils.java`.

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::message::properties::{self, Properties, name};

use super::send_properties::SendProperties;
use super::{DeliveryMode, Send};
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::core::Core;
use crate::deferred::timer;
use crate::handlers::turn::Turn;
use crate::metadata::names::TIMER_TOPIC;

/// What a delivered message retains of its wait. A relative delay would override the new delivery time.
const OF_EARLIER_WAIT: [&str; 8] = [
    name::TIMER_OUT_MS,
    name::TIMER_ENQUEUE_MS,
    name::TIMER_DEQUEUE_MS,
    name::TIMER_ROLL_TIMES,
    name::TIMER_DELAY_SEC,
    name::TIMER_DELAY_MS,
    name::REAL_TOPIC,
    name::REAL_QID,
];

/// The delivery mode of a message with timer properties. `untimed` is the mode that it would have without them.
#[cold]
pub(super) fn delivery_mode(
    broker: &Broker,
    turn: &Turn,
    properties: &str,
    untimed: DeliveryMode,
) -> Result<DeliveryMode, Failure> {
    let core = &*broker.core;
    if !core.settings().store.timer_wheel_enable {
        return Err(Failure::system("accurate timer message is not enabled, timerWheelEnable is false"));
    }
    let (properties, now_ms) = (Properties(properties), core.now_ms());
    let deliver_ms = deliver_ms(properties, now_ms).ok_or_else(|| illegal(core))?;
    if deliver_ms <= now_ms {
        return properties.get(name::TIMER_DEL_UNIQKEY).map_or(Ok(untimed), |_| Err(illegal(core)));
    }
    if deliver_ms.saturating_sub(now_ms) > timer::delay_ms_max(core) {
        return Err(illegal(core));
    }
    if untimed == DeliveryMode::Half {
        // RocketMQ acknowledges such a message and then loses it.
        let remark = "a transactional message cannot be a timer message: send it without a delivery time";
        return Err(Failure::new(ResponseCode::MESSAGE_ILLEGAL, remark));
    }
    let slot_ms = broker.deferred.timer.options.slot_ms(deliver_ms);
    check_flow(broker, turn, slot_ms)?;
    Ok(DeliveryMode::Timed(slot_ms))
}

/// The properties of a first send, for a message that has passed through the timer and has a new time in the future.
/// A time is new if it is after the slot in which the message has waited. So a message that is merely forwarded does not
/// wait again, even if this broker's clock is behind.
#[cold]
pub(super) fn rescheduled(broker: &Broker, send: &Send<'_>, parsed: &SendProperties<'_>) -> Option<String> {
    let time_ms = |name| Properties(send.properties).get(name)?.parse::<i64>().ok();
    let deliver_ms = time_ms(name::TIMER_DELIVER_MS).filter(|deliver_ms| *deliver_ms > broker.core.now_ms())?;
    let is_new = broker.deferred.timer.options.slot_ms(deliver_ms) > time_ms(name::TIMER_OUT_MS)?;
    let ignores_times = send.is_batch || send.topic == TIMER_TOPIC || parsed.delay_level > 0;
    (is_new && !ignores_times).then(|| properties::changed(send.properties, &OF_EARLIER_WAIT.map(|name| (name, None))))
}

/// The delivery time from the first of the three properties that is set, or `None` if its value is not a number.
fn deliver_ms(properties: Properties<'_>, now_ms: i64) -> Option<i64> {
    let forms =
        [(name::TIMER_DELAY_SEC, 1000, now_ms), (name::TIMER_DELAY_MS, 1, now_ms), (name::TIMER_DELIVER_MS, 1, 0)];
    let (text, unit_ms, from_ms) =
        forms.into_iter().find_map(|(name, unit_ms, from_ms)| Some((properties.get(name)?, unit_ms, from_ms)))?;
    Some(text.parse::<i64>().ok()?.saturating_mul(unit_ms).saturating_add(from_ms))
}

/// Above `timerCongestNumEachSlot` a growing share of sends is rejected, reaching 100% at twice the limit.
fn check_flow(broker: &Broker, turn: &Turn, slot_ms: i64) -> Result<(), Failure> {
    let limit = broker.core.settings().store.timer_congest_num_each_slot;
    let count = || broker.deferred.timer.wheel.load_full().map_or(0, |wheel| wheel.count_of(slot_ms));
    if limit >= i32::MAX as u32 || count() - i64::from(limit) <= i64::from(turn.random_below(limit)) {
        return Ok(());
    }
    let twice = 2 * limit;
    Err(Failure::system(format!(
        "timer message is under flow control, max num limit is {twice} or the current value is greater than {limit} and \
         less than {twice}, trigger random flow control"
    )))
}

fn illegal(core: &Core) -> Failure {
    let remark = format!(
        "timer message illegal, the delay time should not be bigger than the max delay {}ms; or if set del msg, the delay \
         time should be bigger than the current time",
        timer::delay_ms_max(core)
    );
    Failure::new(ResponseCode::MESSAGE_ILLEGAL, remark)
}
