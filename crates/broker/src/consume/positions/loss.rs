//! `config/lostTail.json`: where the queues ended when a term began that may lack messages.
//!
//! Consumers can return after a further restart of the master, when new messages have already moved those ends.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use raptormq_protocol::HOUR_MS;
use serde::{Deserialize, Serialize};

use super::rules::{ConsumerKind, Facts};
use crate::core::Core;
use crate::metadata::names;
use crate::metadata::offsets::GroupQueue;

const FILE: &str = "lostTail.json";
const FILE_BYTES_MAX: u64 = 256 << 20;

/// How long positions are checked. After a failover between regions, consumers may be cut off for hours.
const CHECK_MS: i64 = 24 * HOUR_MS;
/// How long a consumer without a stored offset is checked. It repeats all since the loss whenever it reconnects.
const OWN_OFFSET_CHECK_MS: i64 = 600_000;

/// The start of a term whose master may lack messages that consumers have read.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Loss {
    began_ms: i64,
    has_lost_retries: bool,
    /// By topic and queue id.
    ends: BTreeMap<String, BTreeMap<i32, i64>>,
}

impl Loss {
    /// Records the present ends of the queues.
    pub(super) fn survey(core: &Core, has_lost_retries: bool) -> Loss {
        let mut ends: BTreeMap<String, BTreeMap<i32, i64>> = BTreeMap::new();
        let mut note_end = |topic: &str, queue_id: i32| {
            let end = core.store.max_possible_offset(topic, queue_id);
            ends.entry(topic.to_owned()).or_default().insert(queue_id, end);
        };

        for topic in core.topics.list().entries {
            for queue_id in 0..topic.queue_count() {
                note_end(&topic.config.topic_name, queue_id);
            }
        }

        // LMQs are not among the topics.
        core.offsets.for_each_listed_row(&core.groups, &mut |_, topic, row| {
            row.for_each(|queue_id, _| note_end(topic, queue_id));
        });

        Loss { began_ms: core.now_ms(), has_lost_retries, ends }
    }

    /// The loss of a whole store. Every queue was empty when its successor began.
    pub(super) fn of_store(now_ms: i64) -> Loss {
        Loss { began_ms: now_ms, has_lost_retries: false, ends: BTreeMap::new() }
    }

    /// Also covers an earlier loss, if that is so recent that running consumers may not have returned in between.
    pub(super) fn include(&mut self, earlier: &Loss) {
        if self.began_ms.saturating_sub(earlier.began_ms) >= OWN_OFFSET_CHECK_MS {
            return;
        }

        self.has_lost_retries |= earlier.has_lost_retries;
        for (topic, ends) in &mut self.ends {
            for (queue_id, end) in ends {
                if let Some(earlier_end) = earlier.end_of(topic, *queue_id) {
                    *end = earlier_end.min(*end);
                }
            }
        }
    }

    pub(super) fn has_expired(&self, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.began_ms) >= CHECK_MS
    }

    /// What the rules must know about such a consumer's queue. `None` if the queue is not checked.
    pub(super) fn facts(
        &self,
        queue: GroupQueue<'_>,
        kind: ConsumerKind,
        stored: Option<i64>,
        now_ms: i64,
    ) -> Option<Facts> {
        let end = self.end_of(queue.topic, queue.queue_id)?;

        // A static topic's negative offset points into another queue.
        let stored = stored.filter(|offset| *offset >= 0);
        let has_own_offset = stored.is_none() || kind == ConsumerKind::Broadcasting;
        let is_late = now_ms.saturating_sub(self.began_ms) >= OWN_OFFSET_CHECK_MS;
        let intact_end = if has_own_offset && is_late { i64::MAX } else { end };
        Some(Facts { intact_end, stored, has_lost_retries: self.has_lost_retries })
    }

    /// A queue that did not exist may have been lost as a whole. Of the LMQs, only those with offsets are known.
    fn end_of(&self, topic: &str, queue_id: i32) -> Option<i64> {
        match self.ends.get(topic).and_then(|ends| ends.get(&queue_id)) {
            Some(end) => Some(*end),
            None if names::is_lmq(topic) => None,
            None => Some(0),
        }
    }

    /// Reads the file, and removes it if it has expired.
    pub(super) fn load(core: &Core) -> Option<Loss> {
        let path = directory(core).join(FILE);
        let loss = match read(core, &path) {
            Ok(loss) => loss,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => {
                tracing::warn!(%error, "cannot read config/{FILE}; restart the consumers that ran before the last crash");
                return None;
            }
        };
        if !loss.has_expired(core.now_ms()) {
            return Some(loss);
        }

        if let Err(error) = core.persister.disk().remove(&path) {
            tracing::warn!(%error, "cannot remove the expired config/{FILE}");
        }
        None
    }

    /// Writes the file. A failure does not stop the term, which has the ends in memory.
    pub(super) fn save(&self, core: &Core) {
        if let Err(error) = self.write(core) {
            tracing::warn!(%error, "cannot write config/{FILE}; consumers that return after a restart can skip messages");
        }
    }

    fn write(&self, core: &Core) -> io::Result<()> {
        let disk = core.persister.disk();
        let directory = directory(core);
        disk.create_folder(&directory)?;
        disk.replace(&directory.join(FILE), &serde_json::to_vec(self)?)
    }
}

fn read(core: &Core, path: &Path) -> io::Result<Loss> {
    let text = core.persister.disk().read(path, FILE_BYTES_MAX)?;
    Ok(serde_json::from_slice(&text)?)
}

fn directory(core: &Core) -> PathBuf {
    Path::new(&core.settings().store.store_path_root_dir).join("config")
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: GroupQueue<'static> = GroupQueue { group: "g", topic: "T", queue_id: 0 };

    fn loss_at(began_ms: i64, end: i64) -> Loss {
        let ends = BTreeMap::from([("T".to_owned(), BTreeMap::from([(0, end)]))]);
        Loss { began_ms, has_lost_retries: false, ends }
    }

    #[test]
    fn a_loss_includes_only_a_recent_one() {
        for (began_ms, expected) in [(OWN_OFFSET_CHECK_MS - 1, 2), (OWN_OFFSET_CHECK_MS, 7)] {
            let mut loss = loss_at(began_ms, 7);
            loss.include(&loss_at(0, 2));
            assert_eq!(loss.end_of("T", 0), Some(expected));
        }
    }

    #[test]
    fn a_late_consumer_is_checked_only_against_a_stored_offset() {
        let loss = loss_at(0, 2);
        let intact_end = |kind, stored| loss.facts(QUEUE, kind, stored, OWN_OFFSET_CHECK_MS).unwrap().intact_end;

        assert_eq!(intact_end(ConsumerKind::Retrying, Some(1)), 2);
        assert_eq!(intact_end(ConsumerKind::Retrying, None), i64::MAX);
        assert_eq!(intact_end(ConsumerKind::Broadcasting, Some(1)), i64::MAX);
    }

    #[test]
    fn an_unknown_queue_was_empty_unless_it_is_an_lmq() {
        let loss = loss_at(0, 2);
        assert_eq!(loss.end_of("Other", 0), Some(0));
        assert_eq!(loss.end_of("%LMQ%other", 0), None);
    }
}
