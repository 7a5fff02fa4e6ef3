//! What a replica that has skipped a part of the log has yet to copy from its group, as an operator sees it.

use std::io;

use raptormq_replication::unstable::{Missing, missing_in};

use super::Cluster;
use crate::lite::backlog::has_parents;
use crate::tables::users::CANNOT_DECRYPT;

pub(super) const REMEDY: &str =
    "start a broker of this group that has them; if none will return, run `raptormq replicas resume`";
/// What [`give_up`] loses.
pub(crate) const LOSS: &str =
    "the older messages of compacted topics and lite topics. Queues without newer messages may use offsets again";

/// Each part of the [snapshot](super::snapshot), with its health check and its description.
const PARTS: [(Missing, &str, &str); 4] = [
    (Missing::COMPACTED_TOPICS, "compaction", "compacted topics that are not copied yet"),
    (Missing::QUEUE_ENDS, "queues", "the ends of the queues are not copied yet"),
    (Missing::LMQ_ENDS, "lmqs", "the ends of the LMQs are not copied yet"),
    (Missing::LITE_BACKLOG, "liteTopics", "the backlog of the lite topics is not copied yet"),
];

/// The health check and the reason for each part that is missing. Does not block.
pub(crate) fn reasons(cluster: &Cluster) -> impl Iterator<Item = (&'static str, String)> {
    let core = &*cluster.core;
    let missing = missing_in(&core.store);
    let is_needed = move |part| missing.includes(part) && (part != Missing::LITE_BACKLOG || has_parents(core));
    PARTS.into_iter().filter(move |(part, ..)| is_needed(*part)).map(|(part, check, description)| {
        let topics = core.store.awaited_topics().topics;
        match topics.keys().next().filter(|_| part == Missing::COMPACTED_TOPICS) {
            Some(first) => (check, format!("{description}: {}, such as {first}; {REMEDY}", topics.len())),
            None => (check, format!("{description}; {REMEDY}")),
        }
    })
}

/// The reason, if this member could not decrypt its group's users. They cannot be given up, because its own may have
/// revoked passwords and permissions.
pub(crate) fn users(cluster: &Cluster) -> Option<String> {
    cluster.table_copies.tables.failure()?.contains(CANNOT_DECRYPT).then(|| CANNOT_DECRYPT.to_owned())
}

/// Stops waiting for all that is missing. Waits for the disk.
pub(crate) fn give_up(cluster: &Cluster) -> io::Result<()> {
    let Cluster { core, lite, .. } = cluster;
    let before = core.store.awaited_topics();
    let mut awaited = before.clone();
    awaited.topics.clear();
    (awaited.is_open, awaited.lacks_lmq_ends, awaited.lacks_lite_backlog) = (false, false, false);
    core.groups.for_each_lite(|group, _| lite.rescan(group));
    core.store.set_awaited_topics(awaited)?;
    // The store ignores this if the copier has changed the list meanwhile.
    if core.store.awaited_topics() != before && reasons(cluster).next().is_some() { give_up(cluster) } else { Ok(()) }
}
