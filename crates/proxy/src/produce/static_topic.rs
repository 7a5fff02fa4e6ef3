//! Follows a logical queue of a static topic to its new leader.

use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use raptormq_remoting::{Request, Response};
use tokio::time::{Instant, sleep};

use super::TIMEOUT;
use crate::Proxy;
use crate::brokers::{BrokerError, Queue};
use crate::call::Call;

/// The pause between two queries of the route.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a send waits for a leader, unless the client's deadline is sooner.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Whether the broker does not lead the queue, and so has stored nothing.
#[inline]
pub(super) fn has_moved(result: &Result<Response, BrokerError>) -> bool {
    result.as_ref().is_ok_and(|response| response.code == ResponseCode::NOT_LEADER_FOR_QUEUE)
}

/// Repeats a send until a leader accepts it. An ordered message stays in the queue `id`; any other takes the next queue
/// that has a leader.
pub(super) async fn resend(
    proxy: &Proxy,
    call: &Call,
    topic: &str,
    (id, is_ordered): (i32, bool),
    request: impl Fn(&Queue) -> Request,
) -> Result<Response, BrokerError> {
    let deadline = Instant::now() + WAIT_MAX;
    while call.has_time_left() && Instant::now() < deadline {
        proxy.brokers.expire_topic(topic);
        let route = proxy.brokers.route(topic).await?;
        let (before, from) = route.writable.split_at(route.writable.len().min(id as usize));
        let is_usable = |queue: &&Queue| (queue.id == id || !is_ordered) && route.data.leader_of(queue.id).is_some();
        if let Some(queue) = from.iter().chain(before).find(is_usable) {
            let result = proxy.brokers.call(&queue.broker, call.on_behalf(request(queue)), call.timeout(TIMEOUT)).await;
            if !has_moved(&result) {
                return result;
            }
        }
        sleep(PAUSE).await;
    }
    Err(no_leader(topic, id))
}

/// The error for a logical queue that no registered broker leads.
pub(crate) fn no_leader(topic: &str, id: i32) -> BrokerError {
    let remark = format!(
        "queue {id} of the static topic {topic} has no leader; start its broker, or run remappingStaticTopic again"
    );
    BrokerError::Rejected { code: ResponseCode::NOT_LEADER_FOR_QUEUE, remark }
}
