//! Reads what the [planner](plan) needs, and prints its warnings. They follow a change, or its description in a dry run, so
//! that a change which the broker rejects still fails with one line.

use raptormq_client::Error;
use raptormq_client::unstable::plan::{self, Broker, Layout, Plan};
use raptormq_protocol::body::{SubscriptionGroupConfig, TopicConfig};

use crate::failure::Result;
use crate::session::Session;

pub(crate) async fn topic(session: &Session<'_>, address: &str, request: &TopicConfig, layout: Layout) -> Result<Plan> {
    let current = unless_rejected(session.admin.topic_config(address, &request.topic_name).await)?;
    let broker = if request.attributes.is_empty() { None } else { broker(session, address).await };
    Ok(plan::topic(broker.as_ref(), layout, current.as_ref(), request))
}

/// Reads the broker's table once, which matters for a list of thousands.
pub(crate) async fn topics(
    session: &Session<'_>,
    address: &str,
    requests: &[(TopicConfig, Layout)],
) -> Result<Vec<Plan>> {
    let all = unless_rejected(session.admin.all_topics_with_mappings(address).await)?.unwrap_or_default();
    let broker = broker(session, address).await;
    let plans = requests.iter().map(|(request, layout)| {
        let name = &request.topic_name;
        let is_static = layout.is_static || all.topic_queue_mapping_detail_map.contains_key(name);
        plan::topic(broker.as_ref(), Layout { is_static, ..*layout }, all.topic_config_table.get(name), request)
    });
    Ok(plans.collect())
}

pub(crate) async fn groups(
    session: &Session<'_>,
    address: &str,
    requests: &[SubscriptionGroupConfig],
) -> Result<Vec<Plan>> {
    let all = unless_rejected(session.admin.all_groups(address).await)?.unwrap_or_default().subscription_group_table;
    let broker = broker(session, address).await;
    Ok(requests.iter().map(|request| plan::group(broker.as_ref(), all.get(&request.group_name), request)).collect())
}

/// A failure must not prevent the change, so it does not mark the broker as unresponsive for the session.
pub(crate) async fn broker(session: &Session<'_>, address: &str) -> Option<Broker> {
    Broker::read(&session.admin.giving_up(), address).await.ok()
}

/// `place` is a broker or a cluster.
pub(crate) fn warn(session: &Session<'_>, place: &str, plans: &[Plan]) {
    for warning in plans.iter().flat_map(Plan::warnings) {
        session.report(&format!("{place}: {warning}"));
    }
}

/// `None` if there is no such topic, or the account may change what it may not read.
fn unless_rejected<T>(response: std::result::Result<T, Error>) -> Result<Option<T>> {
    match response {
        Err(error) if error.code().is_some() => Ok(None),
        response => Ok(Some(response?)),
    }
}
