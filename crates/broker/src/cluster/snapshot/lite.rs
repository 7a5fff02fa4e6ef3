//! Chooses the source of the [backlog of the lite topics](crate::tables::lite_offsets::backlog).

use std::collections::HashMap;
use std::sync::Arc;

use raptormq_store::AwaitedTopics;

use super::group::Group;
use crate::cluster::Cluster;
use crate::lite::backlog::has_parents;
use crate::tables::lite_offsets::backlog::BacklogCopy;

const PART: &str = "the older messages of the lite topics";

/// The progress, by the address of the source.
#[derive(Default)]
pub(super) struct Copier(HashMap<String, BacklogCopy>);

impl Copier {
    /// A slave copies from its master. A master that awaits the backlog copies from the other members.
    pub(super) async fn step(&mut self, group: &mut Group) {
        let core = Arc::clone(&group.cluster.core);
        let mut awaited = core.store.awaited_topics();
        let sources = if core.is_slave() {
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

        self.0.retain(|source, _| sources.contains(source));
        for source in sources {
            let copy = self.0.entry(source.clone()).or_default();
            match copy.step(&core, group.cluster.tiering.tier(), &group.client, &source).await {
                Ok(Some(awaited)) => return release(group, awaited),
                Ok(None) => return,
                Err(error) => group.warn(PART, &error),
            }
        }
    }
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
