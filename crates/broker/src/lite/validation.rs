//! The checks that the requests of lite consumers share, with RocketMQ's codes and remarks.

use std::sync::Arc;

use raptormq_protocol::attributes::{self, LiteGroup};
use raptormq_protocol::body::SubscriptionGroupConfig;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::lite::{self, NAME_BYTES_MAX};

use crate::base::failure::Failure;
use crate::core::Core;
use crate::metadata::topics::Topic;

/// Maximum length of a client id or an attempt id, which are stored. Clients send less than 100 bytes.
const ID_BYTES_MAX: usize = 1024;

/// Looks up a parent topic.
pub(super) fn parent(core: &Core, name: &str) -> Result<Arc<Topic>, Failure> {
    let topic = core.topics.get(name).ok_or_else(|| {
        let remark = Failure::no_topic_to_pull(name).remark.replacen("topic[", "topic [", 1);
        Failure::new(ResponseCode::TOPIC_NOT_EXIST, remark)
    })?;
    match attributes::is_lite_parent(&topic.config) {
        true => Ok(topic),
        false => Err(Failure::invalid(format!("the topic [{name}] message type not match"))),
    }
}

/// The settings of a group that is bound to `parent`.
pub(super) fn binding<'a>(group: &'a SubscriptionGroupConfig, parent: &str) -> Result<LiteGroup<'a>, Failure> {
    LiteGroup::of(group)
        .filter(|settings| settings.parent == parent)
        .ok_or_else(|| Failure::invalid(format!("subscription bind topic not match, {}", group.group_name)))
}

/// Checks the name of a lite topic.
pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    if lite::is_valid_name(name) {
        return Ok(());
    }
    let shown: String = name.chars().take(2 * NAME_BYTES_MAX).collect();
    Err(Failure::invalid(format!(
        "the lite topic {shown:?} has an illegal name; expected 1 to {NAME_BYTES_MAX} letters, digits, '-' and '_'"
    )))
}

pub(super) fn check_id(field: &str, id: &str) -> Result<(), Failure> {
    match id.len() <= ID_BYTES_MAX {
        true => Ok(()),
        false => Err(Failure::invalid(format!("{field} is longer than {ID_BYTES_MAX} bytes"))),
    }
}
