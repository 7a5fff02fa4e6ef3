//! Changes the header fields of requests that are forwarded or repeated.

use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::{FieldSink as _, FieldValue};
use raptormq_protocol::pop_space;
use raptormq_remoting::{OwnedFields, Response};

use super::Attributed;

/// Adds a field, or replaces it.
pub(crate) fn set_field(fields: &mut OwnedFields, key: &str, value: &str) {
    let old = std::mem::take(fields);
    for (key, value) in old.iter().filter(|(other, _)| *other != key).chain([(key, value)]) {
        fields.field(key, FieldValue::Text(value));
    }
}

/// Copies a pop with a different `pollTime`.
pub(crate) fn with_poll_time(pop: &Attributed, time: Duration) -> Attributed {
    let mut copy = pop.clone();
    set_field(&mut copy.fields, "pollTime", &time.as_millis().to_string());
    copy
}

/// Copies a pop, so that it accepts this many bytes and does not wait.
pub(crate) fn with_reservation(pop: &Attributed, bytes: usize) -> Attributed {
    let mut copy = with_poll_time(pop, Duration::ZERO);
    // With the time of the first pop, the broker would reject this one as overdue.
    set_field(&mut copy.fields, "bornTime", "0");
    set_field(&mut copy.fields, pop_space::FIELD, &bytes.to_string());
    copy
}

/// The space that the broker's next messages need, if the pop or pull had less.
pub(crate) fn needed_bytes(response: &Response) -> Option<usize> {
    if !matches!(response.code, ResponseCode::POLLING_TIMEOUT | ResponseCode::PULL_RETRY_IMMEDIATELY) {
        return None;
    }
    response.fields.get(pop_space::NEEDED_FIELD)?.parse().ok()
}
