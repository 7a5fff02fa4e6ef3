//! Deleting several topics or groups with one request (5002, 5003). If a name is invalid, nothing is deleted.

use raptormq_protocol::body::{DeleteSubscriptionGroupListRequestBody, DeleteTopicListRequestBody};
use raptormq_protocol::json;

use super::change::{Applied, ChangeCall};
use super::{group, topic};
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::metadata::persister::Table;

/// The maximum number of names in a request.
const NAMES_MAX: usize = 100_000;

/// DELETE_TOPIC_IN_BROKER_LIST (5002).
pub(crate) fn topics(broker: &Broker, call: &ChangeCall<'_, '_>) -> Result<Applied, Failure> {
    let DeleteTopicListRequestBody { topic_list } = json::from_slice(call.request.body).map_err(Failure::body)?;
    check_count(&topic_list, "topic")?;
    topic_list.iter().try_for_each(|name| topic::check_deletable(broker, name))?;
    for name in &topic_list {
        call.step(|| topic::delete_one(broker, call, name))?;
    }
    call.apply(|| Ok(topic::acknowledge_deletion(broker, Table::Topics)))
}

/// DELETE_SUBSCRIPTION_GROUP_LIST (5003).
pub(crate) fn groups(broker: &Broker, call: &ChangeCall<'_, '_>) -> Result<Applied, Failure> {
    let DeleteSubscriptionGroupListRequestBody { clean_offset, group_name_list } =
        json::from_slice(call.request.body).map_err(Failure::body)?;
    check_count(&group_name_list, "group name")?;
    if group_name_list.iter().any(|name| name.trim().is_empty()) {
        return Err(Failure::invalid("The specified group name is blank."));
    }
    for name in &group_name_list {
        call.step(|| group::delete_one(broker, name, clean_offset, call.peer.peer_addr()))?;
    }
    call.apply(|| Ok(topic::acknowledge_deletion(broker, Table::Groups)))
}

fn check_count(names: &[String], what: &str) -> Result<(), Failure> {
    match names.len() {
        0 => Err(Failure::invalid(format!("The specified {what} list is blank."))),
        1..=NAMES_MAX => Ok(()),
        count => {
            Err(Failure::invalid(format!("the {what} list has {count} entries; send at most {NAMES_MAX} at once")))
        }
    }
}
