//! What a replica that has skipped a part of the log has yet to copy from its group, as an operator sees it.

use std::{fmt, io};

use super::Cluster;
use crate::lite::backlog::has_parents;

pub(super) const REMEDY: &str =
    "start a broker of this group that has them; if none will return, run `raptormq replicas resume`";
/// What [`give_up`] loses.
pub(crate) const LOSS: &str =
    "the older messages of compacted topics and lite topics. Their queues and the LMQs may use offsets again";

pub(crate) enum Missing {
    CompactedTopics { count: usize, first: String },
    LmqEnds,
    LiteBacklog,
}

impl Missing {
    /// Does not block.
    pub(crate) fn all(cluster: &Cluster) -> impl Iterator<Item = Missing> {
        let awaited = cluster.core.store.awaited_topics();
        let count = awaited.topics.len();
        let parts = [
            awaited.topics.into_keys().next().map(|first| Missing::CompactedTopics { count, first }),
            awaited.lacks_lmq_ends.then_some(Missing::LmqEnds),
            (awaited.lacks_lite_backlog && has_parents(&cluster.core)).then_some(Missing::LiteBacklog),
        ];
        parts.into_iter().flatten()
    }

    pub(crate) fn health_check(&self) -> &'static str {
        match self {
            Missing::CompactedTopics { .. } => "compaction",
            Missing::LmqEnds => "lmqs",
            Missing::LiteBacklog => "liteTopics",
        }
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Missing::CompactedTopics { count, first } => {
                write!(f, "compacted topics that are not copied yet: {count}, such as {first}; {REMEDY}")
            }
            Missing::LmqEnds => write!(f, "the ends of the LMQs are not copied yet; {REMEDY}"),
            Missing::LiteBacklog => write!(f, "the backlog of the lite topics is not copied yet; {REMEDY}"),
        }
    }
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
    if core.store.awaited_topics() != before && Missing::all(cluster).next().is_some() {
        give_up(cluster)
    } else {
        Ok(())
    }
}
