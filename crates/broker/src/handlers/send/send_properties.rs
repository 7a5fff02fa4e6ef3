//! The message properties that affect how a send is handled.

use std::borrow::Cow;

use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_store::DispatchProperties;

/// The delay level that RocketMQ sets on dead letters.
const DEAD_LEVEL: &str = "-1";

/// The relevant properties of a send, parsed in one pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SendProperties<'a> {
    pub(super) is_transactional: bool,
    /// The delay level; 0 or less for no delay.
    pub(super) delay_level: i32,
    pub(super) is_timed: bool,
    /// The `WAIT` property: the sender waits for a synchronous flush or replication, if configured.
    pub(super) waits: bool,
    /// The message has already passed through the timer.
    pub(super) was_timed: bool,
    /// The name of the message's lite topic, which is not validated yet.
    pub(super) lite_topic: Option<&'a str>,
    /// The producer has listed LMQs for the message.
    pub(super) names_lmqs: bool,
    /// The message has a lite topic or LMQs, or has passed through the timer.
    pub(super) is_special: bool,
    /// The properties that the store needs, including the keys.
    pub(super) facts: DispatchProperties<'a>,
    /// Some properties must be removed before the message is stored.
    pub(super) needs_rewrite: bool,
}

impl<'a> SendProperties<'a> {
    #[inline(always)]
    pub(super) fn read(text: &'a str) -> SendProperties<'a> {
        let mut parsed = SendProperties { waits: true, ..SendProperties::default() };
        for (name, value) in Properties(text).iter() {
            parsed.facts.note(name, value);
            match name {
                name::WAIT => parsed.waits = !value.eq_ignore_ascii_case("false"),
                name::TRAN_MSG => parsed.is_transactional = value.eq_ignore_ascii_case("true"),
                name::DELAY => parsed.delay_level = value.parse().unwrap_or(0),
                name::TIMER_DELAY_MS | name::TIMER_DELAY_SEC | name::TIMER_DELIVER_MS => parsed.is_timed = true,
                name::TIMER_OUT_MS => (parsed.was_timed, parsed.is_special) = (true, true),
                name::LITE_TOPIC => (parsed.lite_topic, parsed.is_special) = (Some(value), true),
                name::INNER_MULTI_DISPATCH => (parsed.names_lmqs, parsed.is_special) = (true, true),
                name::CLUSTER | name::MSG_REGION | name::TRACE_ON | name::POP_CK => parsed.needs_rewrite = true,
                name::TRANSACTION_CHECK_TIMES | name::TRAN_PREPARED_QUEUE_OFFSET => parsed.needs_rewrite = true,
                name if name.starts_with(name::TRANSIENT_PREFIX) => parsed.needs_rewrite = true,
                _ => {}
            }
        }
        parsed
    }

    /// Whether the message goes to the timer. A delay level takes precedence, and a message waits again only if it
    /// is [rescheduled](super::delivery_time::rescheduled).
    pub(super) fn wants_timer(&self) -> bool {
        self.is_timed && !self.was_timed && self.delay_level <= 0
    }

    /// Whether the message begins a transaction. Old consumers send transactional messages back as delayed messages,
    /// with all their properties.
    #[inline(always)]
    pub(super) fn is_half(&self, reconsume_times: i32) -> bool {
        self.is_transactional && !(reconsume_times > 0 && self.delay_level > 0)
    }

    /// Whether the message asks for a delay or a transaction.
    pub(super) fn is_deferred(&self) -> bool {
        self.is_transactional || self.is_timed || self.delay_level > 0
    }

    /// The properties to store, without those that apply only to this hop.
    #[inline(always)]
    pub(super) fn stored(&self, text: &'a str, is_dead: bool) -> Cow<'a, str> {
        // A delay level takes precedence over a delivery time.
        let without_times = self.is_timed && (is_dead || self.delay_level > 0);
        if !(self.needs_rewrite || without_times || is_dead) {
            return Cow::Borrowed(text);
        }
        let is_stored = |name: &str| match name {
            name::CLUSTER | name::MSG_REGION | name::TRACE_ON | name::POP_CK => false,
            name::TIMER_DELAY_MS | name::TIMER_DELAY_SEC | name::TIMER_DELIVER_MS => !without_times,
            name::DELAY => !is_dead,
            // They stem from a consumed message. The checker would take them for the state of this transaction.
            name::TRANSACTION_CHECK_TIMES | name::TRAN_PREPARED_QUEUE_OFFSET => !self.is_transactional,
            name => !name.starts_with(name::TRANSIENT_PREFIX),
        };
        let mut stored = properties::encode(Properties(text).iter().filter(|(name, _)| is_stored(name)));
        if is_dead {
            properties::append(&mut stored, name::DELAY, DEAD_LEVEL);
        }
        Cow::Owned(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_stored_as_they_came_unless_they_must_not_be() {
        let text = "KEYS\u{1}k\u{2}UNIQ_KEY\u{1}u\u{2}WAIT\u{1}false\u{2}DELAY\u{1}0\u{2}";
        let parsed = SendProperties::read(text);
        assert_eq!((parsed.facts.unique_key, parsed.facts.keys), (Some("u"), Some("k")));
        assert!(!parsed.waits && parsed.delay_level == 0 && !parsed.needs_rewrite);
        assert!(matches!(parsed.stored(text, false), Cow::Borrowed(_)));

        let text = "CLUSTER\u{1}other\u{2}a\u{1}b\u{2}__RMQ.TRANSIENT.x\u{1}1\u{2}POP_CK\u{1}1\u{2}DELAY\u{1}3";
        let parsed = SendProperties::read(text);
        assert!(parsed.delay_level == 3 && parsed.needs_rewrite);
        assert_eq!(parsed.stored(text, false), "a\u{1}b\u{2}DELAY\u{1}3\u{2}");
        assert_eq!(parsed.stored(text, true), "a\u{1}b\u{2}DELAY\u{1}-1\u{2}");
    }
}
