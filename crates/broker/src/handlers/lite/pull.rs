//! Pulls (11, 361) from a lite topic. They need no subscription, and neither use nor change a group's offset.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::header::PullMessageRequestHeader;
use raptormq_protocol::lite::{queue_name, split_queue_name};
use raptormq_protocol::pull_flag;

use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::consume::pop_polling::POLL_BYTES;
use crate::consume::pull::Pull;
use crate::consume::pull::response::without_queue;
use crate::consume::pull::validation::validate;
use crate::handlers::call::{Call, Reply};
use crate::lite::validation::check_name;

/// How long a long poll waits at most for a lite topic that does not exist yet, and so cannot wake it.
const ABSENT_WAIT_MS_MAX: i64 = 500;

/// Serves a pull whose topic is the name of a lite topic's LMQ, as tools send it; `None` for any other topic.
#[cold]
pub(crate) fn pull_by_queue_name(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: &PullMessageRequestHeader<'_>,
    is_lite_pull: bool,
) -> Option<Result<Reply, Failure>> {
    let (topic, name) = split_queue_name(header.topic)?;
    let header = PullMessageRequestHeader { topic, ..header.clone() };
    let validated = validate(&broker.consumers, call.peer.peer_addr(), &header, is_lite_pull, &call.turn.last_topic);
    Some(validated.and_then(|validated| pull(broker, call, &header, validated, name)))
}

/// Serves a pull that was validated for the parent topic from its lite topic `name`.
#[cold]
pub(crate) fn pull(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: &PullMessageRequestHeader<'_>,
    mut pull: Pull,
    name: &str,
) -> Result<Reply, Failure> {
    check_name(name)?;
    pull.progress = Arc::default();
    if let Some(queue) = broker.core.store.queue(&queue_name(header.topic, name), 0) {
        pull.queue = queue;
        return crate::handlers::pull_result::serve(broker, call, header, pull);
    }
    let response = without_queue(&broker.consumers, &pull);
    let waits = header.sys_flag & pull_flag::SUSPEND != 0 && header.queue_offset == 0;
    match waits.then(|| broker.consumers.pop_polls.budget.take(POLL_BYTES)) {
        Some(Ok(reservation)) => {
            let wait_ms = header.suspend_timeout_millis.clamp(0, ABSENT_WAIT_MS_MAX).unsigned_abs();
            let responder = call.responder();
            tokio::task::spawn_local(async move {
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                responder.write_response(|to, out| response.write(to, out));
                drop(reservation);
            });
        }
        _ => response.write(call.exchange(), call.out),
    }
    Ok(Reply::Done)
}
