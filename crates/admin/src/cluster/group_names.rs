//! Lists the consumer groups by their retry topics, as RocketMQ does.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::names::group_of_retry_topic;

use crate::failure::Result;
use crate::session::Session;

/// The groups that have a retry topic, in the name server's order.
///
/// A group that pops also has the topic `%RETRY%GROUP_TOPIC`. Only a broker can tell such a topic from the retry topic of
/// a group with an underscore in its name. If the broker does not respond, the name is listed.
pub(crate) async fn all(session: &Session<'_>) -> Result<Vec<String>> {
    let listed = session.admin.topics().await?;
    let topics: BTreeSet<&str> = listed.iter().map(String::as_str).collect();
    let mut tables = BTreeMap::new();
    let mut groups = Vec::new();

    for name in listed.iter().filter_map(|topic| group_of_retry_topic(topic)) {
        if ends_with_topic(name, &topics)
            && let Ok(address) = session.admin.broker_of_group(name).await
        {
            if !tables.contains_key(&address) {
                let table = session.admin.all_groups(&address).await;
                tables.insert(address.clone(), table);
            }
            if tables[&address].as_ref().is_ok_and(|table| !table.subscription_group_table.contains_key(name)) {
                continue;
            }
        }
        groups.push(name.to_owned());
    }
    Ok(groups)
}

fn ends_with_topic(name: &str, topics: &BTreeSet<&str>) -> bool {
    name.match_indices(['_', '+']).any(|(at, _)| topics.contains(&name[at + 1..]))
}
