//! Chooses the source of the [backlog of the lite topics](crate::tables::lite_offsets::backlog), and copies the records
//! of its entries into the holes of the side logs.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_protocol::code::ResponseCode;
use raptormq_store::{AwaitedTopics, Queue};

use super::compacted::Source;
use super::group::Group;
use super::records::RecordsError;
use crate::cluster::Cluster;
use crate::lite::backlog::has_parents;
use crate::tables::lite_offsets::backlog::BacklogCopy;
use crate::tables::peer::PeerError;

const PART: &str = "the older messages of the lite topics";

/// A step requests no further records after this time.
const STEP_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Copier {
    /// The progress with the entries, by the address of the source.
    copies: HashMap<String, BacklogCopy>,
    fill: Option<Fill>,
}

/// The progress with the records, once a source has supplied all its entries.
struct Fill {
    source: String,
    /// What the store awaits afterwards. The copy of the entries begins again if this changes.
    awaited: AwaitedTopics,
    /// The offsets that are left.
    queues: Vec<(Arc<Queue>, Range<i64>)>,
}

impl Copier {
    /// A slave copies from its master. A master that awaits the backlog copies from the other members.
    pub(super) async fn step(&mut self, group: &mut Group) {
        let core = Arc::clone(&group.cluster.core);
        let mut awaited = core.store.awaited_topics();
        let mut sources = if core.is_slave() {
            Vec::from_iter(group.master.clone())
        } else if !awaited.lacks_lite_backlog {
            Vec::new()
        } else if has_parents(&core) {
            group.others().await
        } else {
            // This master cannot have a backlog, so there is nothing to wait for.
            awaited.lacks_lite_backlog = false;
            return release(group, awaited);
        };

        self.copies.retain(|source, _| sources.contains(source));
        if let Some(fill) = &self.fill {
            sources.sort_by_key(|source| *source != fill.source);
        }

        for source in sources {
            // Further entries may have their records in a part that is done.
            let fill = self.fill.take().filter(|fill| fill.source == source);
            let copy = self.copies.entry(source.clone()).or_default();
            let awaited = match copy.step(&core, group.cluster.tiering.tier(), &group.client, &source).await {
                Ok(Some(awaited)) if core.store.lacks_lite_backlog() => awaited,
                Ok(_) => return,
                Err(error) => {
                    group.warn(PART, &error);
                    continue;
                }
            };

            let fill = self.fill.insert(match fill {
                Some(fill) if fill.awaited == awaited => fill,
                _ => Fill { source, awaited, queues: core.store.unfilled_backlogs() },
            });
            match fill.step(group).await {
                Ok(()) if fill.queues.is_empty() => return release(group, fill.awaited.clone()),
                Ok(()) => return,
                Err(error) => group.warn(PART, &error),
            }
        }
    }
}

impl Fill {
    async fn step(&mut self, group: &Group) -> Result<(), RecordsError> {
        let began = Instant::now();
        while let Some((queue, offsets)) = self.queues.last_mut()
            && began.elapsed() < STEP_MAX
        {
            offsets.start = fill_page(group, &self.source, queue, offsets.clone()).await?;
            if offsets.start >= offsets.end {
                self.queues.pop();
            }
        }
        Ok(())
    }
}

/// Adds the needed records among the source's first ones at these offsets. Returns the offset at which to continue.
async fn fill_page(group: &Group, source: &str, queue: &Arc<Queue>, offsets: Range<i64>) -> Result<i64, RecordsError> {
    let count = i32::try_from(offsets.end - offsets.start).unwrap_or(i32::MAX);
    let page = match Source::member(source).fetch(group, queue, offsets.start, count).await {
        Ok(Some(page)) if page.next_offset > offsets.start => page,
        // The source lacks the queue, or is RocketMQ or release 1.0.0, which keep no backlogs.
        Ok(_) | Err(PeerError::Rejected { code: ResponseCode::TOPIC_NOT_EXIST, .. }) => return Ok(offsets.end),
        Err(error) => return Err(error.into()),
    };

    let Some(mut fill) = group.cluster.core.store.fill_backlog(queue, i64::MAX)? else { return Ok(offsets.end) };
    fill.append(&page.records)?;
    Ok(page.next_offset)
}

/// Ends the store's wait for the backlog. `awaited` is what the store still awaits afterwards.
fn release(group: &mut Group, awaited: AwaitedTopics) {
    let Cluster { core, lite, .. } = &*group.cluster;
    if !core.store.lacks_lite_backlog() {
        return;
    }

    core.groups.for_each_lite(|name, _| lite.rescan(name));
    if let Err(error) = core.store.set_awaited_topics(awaited) {
        group.warn(PART, &error);
    }
}
