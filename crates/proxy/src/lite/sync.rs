//! SyncLiteSubscription: validates a change of a client's subscriptions, and sends it to every broker of the parent.

use std::sync::Arc;

use raptormq_grpc::offset_option::{OffsetType, Policy};
use raptormq_grpc::{self as pb, Code};
use raptormq_protocol::attributes::LiteGroup;
use raptormq_protocol::body::{LiteSubscriptionAction as Action, OffsetOption, OffsetOptionType};
use raptormq_protocol::command::Version;
use raptormq_protocol::lite;

use super::set::Change;
use crate::brokers::BrokerError;
use crate::call::Call;
use crate::status::{RpcError, require};
use crate::{Proxy, auto_create, validate};

/// Clients enforce the quota themselves, but concurrent calls can overshoot it. RocketMQ allows the same margin.
const QUOTA_MARGIN: usize = 300;

/// SyncLiteSubscription.
pub(crate) async fn sync(
    proxy: &Arc<Proxy>,
    call: &Call,
    request: pb::SyncLiteSubscriptionRequest,
) -> Result<pb::SyncLiteSubscriptionResponse, RpcError> {
    let (parent, group) = (validate::topic(&request.topic)?, validate::group(&request.group)?);
    call.caller.may_consume(group, parent)?;
    let config = super::bound_group(proxy, call, group, parent).await?;
    let is_wildcard = LiteGroup::of(&config).is_some_and(|group| group.is_wildcard);
    let mut change = Change { action: action(request.action)?, names: request.lite_topic_set, offset_option: None };
    match change.action {
        Action::PartialAdd => {
            require!(
                !is_wildcard,
                Code::BadRequest,
                "group {group} has lite.sub.wildcard, so it reads all lite topics"
            );
            if is_split(call, &change.names) {
                change.names = vec![change.names.concat()];
            }
            change.names.iter().try_for_each(|name| validate::lite_topic(name, proxy.config.max_lite_topic_size))?;
            change.offset_option = request.offset_option.and_then(|one| one.offset_type).map(offset).transpose()?;
            proxy.lite_limits.admit_add()?;
        }
        // These names were accepted earlier, perhaps under a higher `maxLiteTopicSize`.
        Action::CompleteAdd if !is_wildcard => {
            change.names.iter().try_for_each(|name| validate::lite_topic(name, lite::NAME_BYTES_MAX as u32))?;
        }
        Action::PartialRemove => change.names.retain(|name| lite::is_valid_name(name)),
        Action::CompleteAdd | Action::CompleteRemove => change.names.clear(),
    }
    let subscriber = proxy.sessions.subscribe_lite(proxy, call, group, parent)?;
    let count = match change.action {
        Action::PartialAdd => subscriber.count_with(&change.names),
        Action::CompleteAdd => change.names.len(),
        Action::PartialRemove | Action::CompleteRemove => 0,
    };
    let quota = super::quota(&config);
    require!(
        count <= quota as usize + QUOTA_MARGIN,
        Code::LiteSubscriptionQuotaExceeded,
        "lite subscription quota exceeded: {quota}; raise the group's attribute lite.sub.client.quota"
    );
    let brokers = match auto_create::route(proxy, parent).await {
        // The first receive after the first send restores the set at the brokers.
        Err(BrokerError::NoRoute(_)) if auto_create::applies_to(proxy, parent) => Vec::new(),
        route => Some(route?.readable.clone())
            .filter(|brokers| !brokers.is_empty())
            .ok_or_else(|| RpcError::new(Code::Forbidden, "no readable queue"))?,
    };
    subscriber.change(&proxy.brokers, call, &brokers, &change).await?;
    Ok(pb::SyncLiteSubscriptionResponse { status: Some(pb::Status::ok()) })
}

/// Whether these are the characters of one name. The official Python client 5.1.2 sends `subscribe_lite("42")` as the
/// names `4` and `2`, and has no call that adds several names.
fn is_split(call: &Call, names: &[String]) -> bool {
    (call.language.name(), call.version) == ("PYTHON", Version::release(5, 1, 2))
        && names.len() > 1
        && names.iter().all(|name| name.chars().count() == 1)
}

fn action(number: i32) -> Result<Action, RpcError> {
    match pb::LiteSubscriptionAction::try_from(number) {
        Ok(pb::LiteSubscriptionAction::PartialAdd) => Ok(Action::PartialAdd),
        Ok(pb::LiteSubscriptionAction::PartialRemove) => Ok(Action::PartialRemove),
        Ok(pb::LiteSubscriptionAction::CompleteAdd) => Ok(Action::CompleteAdd),
        Ok(pb::LiteSubscriptionAction::CompleteRemove) => Ok(Action::CompleteRemove),
        Err(_) => Err(RpcError::new(Code::BadRequest, format!("action must be between 0 and 3, but is {number}"))),
    }
}

fn offset(option: OffsetType) -> Result<OffsetOption, RpcError> {
    let (kind, value) = match option {
        OffsetType::Policy(policy) => {
            require!(Policy::try_from(policy).is_ok(), Code::IllegalOffset, "the policy must be LAST, MIN or MAX");
            (OffsetOptionType::Policy, policy.into())
        }
        OffsetType::Offset(offset) => (OffsetOptionType::Offset, offset),
        OffsetType::TailN(count) => (OffsetOptionType::TailN, count),
        OffsetType::Timestamp(time_ms) => (OffsetOptionType::Timestamp, time_ms),
    };
    require!(value >= 0, Code::IllegalOffset, "offset_option must be 0 or greater, but is {value}");
    Ok(OffsetOption { kind, value })
}
