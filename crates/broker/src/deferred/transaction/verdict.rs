//! What a round of [checks](super::checker) does with an open half message.

use raptormq_config::BrokerSettings;
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::RecordView;

use super::dispatcher::check_count;
use crate::core::Core;

/// With tiered storage `fileReservedTime` only sizes the disk, so a transaction waits for a producer for at least its default.
const TIERED_OPEN_HOURS_MIN: i64 = 72;

/// What to do with a half message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The half message is too young; the round ends here.
    Young,
    /// Discard it.
    Discard,
    /// Append it again with these properties, and send a check to its producer.
    Check(String),
    /// Append it again with these properties, without a check.
    Postpone(String),
}

/// Decides what to do with an open half message. `round_end` is the end of the queue when the round began.
pub(super) fn decide(
    core: &Core,
    half: &RecordView<'_>,
    message_properties: Properties<'_>,
    round_end: i64,
) -> Verdict {
    let settings = core.settings();
    let broker = &settings.broker;
    let now_ms = core.now_ms();

    let count = check_count(message_properties);
    let limit = check_limit(&settings, message_properties);
    if count.zip(limit).is_some_and(|(count, limit)| count >= limit) {
        return Verdict::Discard;
    }
    if half.queue_offset >= round_end {
        return Verdict::Young;
    }

    let age_ms = now_ms.saturating_sub(half.born_timestamp_ms);
    let times = count.unwrap_or(0).saturating_add(1).to_string();
    let changes = [(name::TRANSACTION_CHECK_TIMES, Some(times.as_str())), (name::WAIT, None)];
    let counted = properties::changed(message_properties.0, &changes);

    let timeout_ms = i64::try_from(broker.transaction_time_out).unwrap_or(i64::MAX);
    let Some(immunity) = message_properties.get(name::CHECK_IMMUNITY_TIME_IN_SECONDS) else {
        return if (0..timeout_ms).contains(&age_ms) { Verdict::Young } else { Verdict::Check(counted) };
    };
    let is_immune = !is_overage(core, half) && age_ms < requested_immunity_ms(immunity).unwrap_or(timeout_ms);
    if !is_immune {
        return Verdict::Check(counted);
    }

    let first = message_properties.get(name::TRAN_PREPARED_QUEUE_OFFSET);
    if first.is_some_and(|first| first.parse::<i64>().is_err()) {
        return Verdict::Check(counted);
    }

    // A postponement does not count as a check. In RocketMQ it does, so a half message can be discarded without ever
    // being checked.
    Verdict::Postpone(postponed(half, message_properties))
}

/// After how many checks a half message is discarded; `None` if it is checked until it is decided.
pub(super) fn check_limit(settings: &BrokerSettings, half_properties: Properties<'_>) -> Option<i64> {
    // No request can end a half message that has no producer group.
    let has_limit = settings.limits_transaction_checks() || half_properties.get(name::PGROUP).is_none();
    has_limit.then_some(i64::from(settings.broker.transaction_check_max))
}

/// Whether a round has appended this half message.
pub(super) fn is_copy(half_properties: Properties<'_>) -> bool {
    [name::TRANSACTION_CHECK_TIMES, name::TRAN_PREPARED_QUEUE_OFFSET]
        .iter()
        .any(|name| half_properties.get(name).is_some())
}

/// Whether a half message is older than the log's retention, by its producer's clock.
pub(super) fn is_overage(core: &Core, half: &RecordView<'_>) -> bool {
    let hours_min = if core.store.has_archive() { TIERED_OPEN_HOURS_MIN } else { 0 };
    let hours = i64::from(core.settings().store.file_reserved_time).max(hours_min);
    core.now_ms().saturating_sub(half.born_timestamp_ms) > hours * 3_600_000
}

/// The properties of a half message that no producer could be asked about. Its count, even 0, marks it as a copy.
pub(super) fn unchecked(message_properties: Properties<'_>) -> String {
    let times = message_properties.get(name::TRANSACTION_CHECK_TIMES).unwrap_or("0");
    properties::changed(message_properties.0, &[(name::TRANSACTION_CHECK_TIMES, Some(times)), (name::WAIT, None)])
}

/// The properties of a half message that is appended again without a check. They name its first offset.
pub(super) fn postponed(half: &RecordView<'_>, message_properties: Properties<'_>) -> String {
    let own = half.queue_offset.to_string();
    let first = message_properties.get(name::TRAN_PREPARED_QUEUE_OFFSET).unwrap_or(&own);
    properties::changed(message_properties.0, &[(name::TRAN_PREPARED_QUEUE_OFFSET, Some(first)), (name::WAIT, None)])
}

/// Parses CHECK_IMMUNITY_TIME_IN_SECONDS into milliseconds; `None` if it is invalid.
fn requested_immunity_ms(text: &str) -> Option<i64> {
    text.parse::<i64>().ok().filter(|seconds| *seconds >= 0).map(|seconds| seconds.saturating_mul(1000))
}

/// How long a producer that set an immunity time may end its transaction without a check, in milliseconds.
pub(crate) fn immunity_ms(text: &str, timeout_ms: i64) -> i64 {
    requested_immunity_ms(text).unwrap_or(0).max(timeout_ms)
}
