//! Validates the names and filters in requests, with RocketMQ's codes and error texts.

use raptormq_filter::Expression;
use raptormq_grpc::{self as pb, Code};
use raptormq_protocol::heartbeat::{EXPRESSION_SQL92, EXPRESSION_TAG, SubscriptionData};
use raptormq_protocol::{lite, names};

use crate::status::{RpcError, require};

const FILTER_BYTES_MAX: usize = 64 * 1024;

/// Returns the topic name if clients may use it.
pub(crate) fn topic(resource: &Option<pb::Resource>) -> Result<&str, RpcError> {
    let name = pb::name(resource);
    well_formed(name, "topic", names::topic_bytes_max(name), Code::IllegalTopic)?;
    require!(!names::is_system_topic(name), Code::IllegalTopic, "cannot access system topic");
    Ok(name)
}

/// Returns the consumer group name if clients may use it.
pub(crate) fn group(resource: &Option<pb::Resource>) -> Result<&str, RpcError> {
    let name = pb::name(resource);
    well_formed(name, "group", names::GROUP_BYTES_MAX, Code::IllegalConsumerGroup)?;
    require!(
        !name.starts_with(names::SYSTEM_GROUP_PREFIX),
        Code::IllegalConsumerGroup,
        "cannot use system consumer group"
    );
    Ok(name)
}

/// Checks the name of a lite topic.
pub(crate) fn lite_topic(name: &str, bytes_max: u32) -> Result<(), RpcError> {
    const CODE: Code = Code::IllegalLiteTopic;
    require!(!is_blank(name), CODE, "lite topic cannot be the char sequence of whitespace");
    require!(name.len() <= bytes_max as usize, CODE, "lite topic exceed the max size {bytes_max}");
    require!(
        lite::is_valid_name(name),
        CODE,
        "lite topic can only contain alphanumeric characters, hyphens(-), and underscores(_)"
    );
    Ok(())
}

/// Converts a filter to the form that brokers accept. Without a filter, all messages match.
pub(crate) fn subscription(topic: &str, filter: Option<&pb::FilterExpression>) -> Result<SubscriptionData, RpcError> {
    const CODE: Code = Code::IllegalFilterExpression;
    let text = filter.map_or("", |filter| &filter.expression);
    require!(text.len() <= FILTER_BYTES_MAX, CODE, "the filter expression is longer than {FILTER_BYTES_MAX} bytes");
    let illegal = |reason: String| RpcError::new(CODE, format!("expression format is not correct: {reason}"));
    let is_sql = filter.is_some_and(|filter| filter.r#type() == pb::FilterType::Sql);
    if is_sql {
        Expression::parse(text).map_err(|error| illegal(error.to_string()))?;
    }
    let kind = if is_sql { EXPRESSION_SQL92 } else { EXPRESSION_TAG };
    SubscriptionData::build(topic, text, kind).map_err(|error| illegal(error.to_string()))
}

/// Whether the text is empty or all whitespace.
#[inline]
pub(crate) fn is_blank(text: &str) -> bool {
    text.chars().all(char::is_whitespace)
}

fn well_formed(name: &str, what: &str, bytes_max: usize, code: Code) -> Result<(), RpcError> {
    require!(!is_blank(name), code, "The specified {what} is blank");
    require!(name.len() <= bytes_max, code, "The specified {what} is longer than {what} max length {bytes_max}.");
    require!(
        names::has_legal_characters(name),
        code,
        "The specified {what}[{name}] contains illegal characters, allowing only {}",
        names::LEGAL_PATTERN
    );
    Ok(())
}
