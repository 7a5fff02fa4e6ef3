//! A pull from a physical queue, for ordinary and static topics.

use raptormq_protocol::header::PullMessageRequestHeader;
use raptormq_protocol::pull_flag;
use raptormq_store::Queue;

use super::call::{Call, Reply};
use super::pull_result::serve;
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::consume::pull::logical::Position;
use crate::consume::pull::response::{redirect, to_start};
use crate::consume::pull::validation::validate;
use crate::consume::{recreated_topics, start_log};
use crate::group_state::history;

/// Executes a pull from a physical queue. `logical` is its position if it is part of a static topic's queue.
pub(super) fn run(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: &PullMessageRequestHeader<'_>,
    is_lite: bool,
    logical: Option<Box<Position>>,
) -> Result<Reply, Failure> {
    let mut pull = match validate(&broker.consumers, call.peer.peer_addr(), header, is_lite, &call.turn.last_topic) {
        Ok(pull) => pull,
        Err(failure) => return super::lite::pull_by_queue_name(broker, call, header, is_lite).unwrap_or(Err(failure)),
    };
    pull.logical = logical;
    if let Some(name) = super::lite::named_in(call) {
        return super::lite::pull(broker, call, header, pull, name);
    }
    if broker.consumers.reused_offsets.is_watching()
        && let Some(offset) =
            broker.consumers.reused_offsets.check(&broker.consumers, &pull, header.sys_flag, call.peer)
    {
        redirect(&broker.consumers, &pull, offset).write(call.exchange(), call.out);
        return Ok(Reply::Done);
    }
    if pull.progress.is_unusual_pull(header.queue_offset) {
        history::note_pull(&broker.pops, header, &pull.progress);
    }
    if recreated_topics::has_old_offset(&broker.consumers, &pull, call.peer) {
        to_start(&broker.consumers, &pull, call.peer).write(call.exchange(), call.out);
        return Ok(Reply::Done);
    }
    let is_committing = header.sys_flag & pull_flag::COMMIT_OFFSET != 0;
    let progress = &pull.progress;
    if progress.is_reset() {
        // A client that started after the reset is already at the new offset. Any other is redirected, and its commit
        // is ignored.
        let here = Some(header.queue_offset);
        if is_committing && Some(header.commit_offset) == here && progress.consumed() == here {
            progress.take_reset();
        }
    } else if is_committing && !has_old_commit(broker, header, &pull.queue) {
        let is_first = progress.consumed().is_none();
        broker.core.offsets.commit_to(progress, header.commit_offset, broker.core.now_ms());
        if is_first {
            // Do not wait for durability: the response to a pull does not acknowledge the commit.
            start_log::note_commit(&broker.consumers, header.consumer_group, header.topic, header.queue_id);
        }
    }
    serve(broker, call, header, pull)
}

/// An ordinary commit lies within the queue, and costs no lookup.
#[inline(always)]
fn has_old_commit(broker: &Broker, header: &PullMessageRequestHeader<'_>, queue: &Queue) -> bool {
    header.commit_offset > queue.max_offset()
        && recreated_topics::is_old_commit(&broker.core, header.topic, header.queue_id, header.commit_offset)
}
