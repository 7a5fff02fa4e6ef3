//! Statistics that only consumers have. They are queried in the background on a scrape, so that an unresponsive
//! consumer cannot delay the page.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use raptormq_protocol::body::{ConsumeStatus, ConsumerRunningInfo};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::heartbeat::ConsumeType;
use raptormq_protocol::json;
use raptormq_remoting::Request;
use raptormq_remoting::task;
use tokio::task::JoinSet;

use super::{Page, client_id};
use crate::consume::clients::{ConsumerGroup, Member};
use crate::metadata::names::GROUP_TOPIC_BYTES_MAX;

/// The pause between two rounds, as in rocketmq-exporter.
const PAUSE: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(3);
const CALLS_MAX: usize = 16;

/// The results of the last round.
#[derive(Default)]
pub(in crate::metrics) struct Survey {
    statuses: Arc<ArcSwap<Vec<ClientStatus>>>,
    /// Held during a round and the pause after it.
    round: Arc<tokio::sync::Mutex<()>>,
}

struct ClientStatus {
    labels: [(&'static str, String); 4],
    status: ConsumeStatus,
}

impl Survey {
    /// Writes the last results, and starts a round if one is due.
    pub(super) fn collect(&self, page: &mut Page<'_>) {
        let mut groups = page.broker.consumers.clients.all_consumers();
        groups.retain(|(_, group)| group.mode().consume_type != ConsumeType::ConsumeActively);
        if groups.is_empty() {
            return self.statuses.store(Arc::default());
        }
        for ClientStatus { labels, status } in self.statuses.load().iter() {
            let labels = labels.each_ref().map(|(name, value)| (*name, value.as_str()));
            page.add("rocketmq_client_consume_fail_msg_count", &labels, status.consume_failed_msgs as f64);
            page.add("rocketmq_client_consume_fail_msg_tps", &labels, status.consume_failed_tps);
            page.add("rocketmq_client_consume_ok_msg_tps", &labels, status.consume_ok_tps);
            page.add("rocketmq_client_consume_rt", &labels, status.consume_rt);
            page.add("rocketmq_client_consumer_pull_rt", &labels, status.pull_rt);
            page.add("rocketmq_client_consumer_pull_tps", &labels, status.pull_tps);
        }
        let Ok(round) = Arc::clone(&self.round).try_lock_owned() else { return };
        let statuses = Arc::clone(&self.statuses);
        task::spawn(async move {
            statuses.store(Arc::new(query_all(groups).await));
            tokio::time::sleep(PAUSE).await;
            drop(round);
        });
    }
}

async fn query_all(groups: Vec<(Arc<str>, Arc<ConsumerGroup>)>) -> Vec<ClientStatus> {
    let (mut calls, mut statuses) = (JoinSet::new(), Vec::new());
    for (name, group) in groups {
        for member in group.clients() {
            if calls.len() == CALLS_MAX {
                statuses.extend(calls.join_next().await.and_then(Result::ok));
            }
            calls.spawn(query(Arc::clone(&name), Arc::clone(&group), member));
        }
    }
    statuses.extend(calls.join_all().await);
    statuses.into_iter().flatten().flatten().collect()
}

/// Returns a status for each subscribed topic, or `None` if the member sends no valid response.
async fn query(name: Arc<str>, group: Arc<ConsumerGroup>, member: Arc<Member>) -> Option<Vec<ClientStatus>> {
    let request = Request::new(RequestCode::GET_CONSUMER_RUNNING_INFO).field("consumerGroup", &name);
    let request = request.field("clientId", &member.client_id).field("jstackEnable", "false");
    let response = member.connection.call(request, TIMEOUT).await.ok()?;
    let mut table = json::from_slice::<ConsumerRunningInfo>(&response.body).ok()?.status_table;
    table.retain(|topic, _| topic.len() <= GROUP_TOPIC_BYTES_MAX && group.is_subscribed(topic));
    let address = member.connection.client_addr().to_string();
    let labels = |topic| {
        [
            ("clientAddr", address.clone()),
            ("clientId", client_id(&member)),
            ("group", name.to_string()),
            ("topic", topic),
        ]
    };
    Some(table.into_iter().map(|(topic, status)| ClientStatus { labels: labels(topic), status }).collect())
}
