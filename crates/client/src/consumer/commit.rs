//! Committing offsets: to the brokers, or to the file of a broadcasting group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use raptormq_protocol::body::MessageQueue;
use tokio::time::Instant;

use super::process_queue::ProcessQueue;
use super::{Shared, calls};
use crate::error::{Error, ErrorKind, Result};
use crate::route::MASTER_ID;

impl Shared {
    /// Commits the offsets that have changed, unless commits are manual. Failed commits are retried next time.
    pub(super) async fn auto_commit(&self, queues: &[Arc<ProcessQueue>]) {
        if !self.settings.auto_commit {
            return;
        }
        for error in self.try_commit(queues).await {
            tracing::warn!(group = self.settings.group, %error, "cannot commit an offset");
        }
    }

    /// Commits the offsets that have changed, and returns the errors.
    pub(super) async fn try_commit(&self, queues: &[Arc<ProcessQueue>]) -> Vec<Error> {
        if let Some(local) = &self.local_offsets {
            let known = queues.iter().filter_map(|queue| Some((queue.queue.clone(), queue.commit_offset()?)));
            return local.save(known).err().into_iter().collect();
        }
        self.forget_commits_after_disconnect(queues);

        let mut by_broker: BTreeMap<(&str, &str), Vec<(&ProcessQueue, i64)>> = BTreeMap::new();
        for queue in queues {
            if let Some(offset) = queue.uncommitted() {
                let MessageQueue { topic, broker_name, .. } = &queue.queue;
                by_broker.entry((topic, broker_name)).or_default().push((queue, offset));
            }
        }
        join_all(by_broker.values().map(|offsets| self.commit_to_broker(offsets))).await.concat()
    }

    /// A broker saves and replicates offsets some seconds after their commit, so a crash can lose them. `committing` may
    /// include queues that are no longer assigned.
    fn forget_commits_after_disconnect(&self, committing: &[Arc<ProcessQueue>]) {
        let count = self.client.disconnect_count();
        if self.disconnect_count.swap(count, Ordering::Relaxed) == count {
            return;
        }

        let assigned: Vec<Arc<ProcessQueue>> = self.queues.lock().values().cloned().collect();
        for queue in assigned.iter().chain(committing) {
            queue.forget_commit();
        }
    }

    /// Commits one topic's offsets to one broker: the first alone, then the rest concurrently. RocketMQ creates a
    /// group's offset table on the first commit. Two concurrent first commits each create one, and one is lost
    /// (`ConsumerOffsetManager.commitOffset`, observed on 5.3.3).
    async fn commit_to_broker(&self, offsets: &[(&ProcessQueue, i64)]) -> Vec<Error> {
        let Some(((first, first_offset), others)) = offsets.split_first() else { return Vec::new() };
        let first = self.commit_one(first, *first_offset).await;
        let others = join_all(others.iter().map(|(queue, offset)| self.commit_one(queue, *offset))).await;
        others.into_iter().chain([first]).filter_map(Result::err).collect()
    }

    async fn commit_one(&self, queue: &ProcessQueue, offset: i64) -> Result<()> {
        let (broker_id, address) = self.master_or_slave(&queue.queue)?;
        calls::commit(&self.client, &address, &self.settings.group, &queue.queue, offset).await?;
        // An offset committed to a slave is committed again, so that the master gets it when it returns.
        if broker_id == MASTER_ID {
            queue.set_committed(offset);
        }
        Ok(())
    }

    /// Commits the given offsets, and stops at the first error.
    pub(super) async fn commit_offsets(&self, offsets: Vec<(MessageQueue, i64)>) -> Result<()> {
        if let Some(local) = &self.local_offsets {
            return local.save(offsets);
        }
        for (queue, offset) in offsets {
            let (_, address) = self.master_or_slave(&queue)?;
            calls::commit(&self.client, &address, &self.settings.group, &queue, offset).await?;
        }
        Ok(())
    }

    /// The id and address of the broker that stores a queue's offsets: the master, or a slave if there is no master.
    pub(super) fn master_or_slave(&self, queue: &MessageQueue) -> Result<(i64, String)> {
        let no_route = || Error::new(ErrorKind::NoRoute, format!("no broker is available for {queue}"));
        let route = self.client.known_route(&queue.topic).ok_or_else(no_route)?;
        let (id, address) = route.member_for(queue, MASTER_ID).ok_or_else(no_route)?;
        Ok((id, address.to_owned()))
    }
}

/// Commits offsets until the consumer stops.
pub(super) async fn commit_loop(shared: Arc<Shared>) {
    loop {
        tokio::select! {
            () = shared.stopped() => return,
            () = tokio::time::sleep(shared.settings.commit_interval) => {}
        }
        shared.rates.sample(Instant::now());
        let queues: Vec<Arc<ProcessQueue>> = shared.queues.lock().values().cloned().collect();
        shared.auto_commit(&queues).await;
    }
}
