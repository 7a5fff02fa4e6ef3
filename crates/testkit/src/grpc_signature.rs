//! The headers with which a gRPC client signs a call.

use jiff::{SignedDuration, Timestamp};
use ring::hmac;

/// `x-mq-date-time` for a time this many hours from now.
pub fn date(hours: i64) -> String {
    (Timestamp::now() + SignedDuration::from_hours(hours)).strftime("%Y%m%dT%H%M%SZ").to_string()
}

/// The signature of a date, in hex.
pub fn signature(date: &str, password: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, password.as_bytes());
    hmac::sign(&key, date.as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The header `authorization`.
pub fn authorization(date: &str, user: &str, password: &str) -> String {
    let signature = signature(date, password);
    format!("MQv2-HMAC-SHA1 Credential={user}//Rocketmq, SignedHeaders=x-mq-date-time, Signature={signature}")
}
