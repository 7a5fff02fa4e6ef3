//! Finds out which topics have a deduplication window. Only a retry needs to know, so other sends never ask.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::attributes::dedup_window_seconds;
use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::GetTopicConfigRequestHeader;
use raptormq_protocol::json;
use raptormq_remoting::Request;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::client::Client;

/// How long a result is used.
const AGE_MAX: Duration = Duration::from_secs(10);

/// The topics that were queried recently. Concurrent retries share one query.
#[derive(Default)]
pub(super) struct DedupTopics(Mutex<HashMap<String, Query>>);

struct Query {
    began: Instant,
    has_window: Arc<OnceCell<bool>>,
}

impl DedupTopics {
    /// Whether the topic has a window at the broker at `address`; `false` if that broker does not say so in time.
    pub(super) async fn contains(&self, client: &Client, topic: &str, address: &str, timeout: Duration) -> bool {
        let has_window = {
            let mut queries = self.0.lock();
            queries.retain(|_, query| query.began.elapsed() < AGE_MAX);
            let new = || Query { began: Instant::now(), has_window: Arc::default() };
            Arc::clone(&queries.entry(topic.to_owned()).or_insert_with(new).has_window)
        };
        let query = async || {
            let request = Request::new(RequestCode::GET_TOPIC_CONFIG).header(&GetTopicConfigRequestHeader { topic });
            match client.call_within(address, request, timeout).await {
                Ok(response) => Ok(json::from_slice::<TopicConfig>(&response.body)
                    .is_ok_and(|config| dedup_window_seconds(&config).is_some())),
                // An old broker, or a producer that may not read the topic's settings.
                Err(error) if error.code().is_some() => Ok(false),
                Err(error) => Err(error),
            }
        };
        matches!(tokio::time::timeout(timeout, has_window.get_or_try_init(query)).await, Ok(Ok(true)))
    }
}
