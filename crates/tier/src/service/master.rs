//! The work of the master that holds the catalog, and when each part is due.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::status::{confirmed_end, stored_ms};
use super::worker::Session;
use crate::catalog::{Change, metadata_name};
use crate::metadata::Metadata;
use crate::write::{ReclaimOptions, Reclaimer, UploadOptions, upload};
use crate::{Error, ErrorKind, Result};

/// The largest segment.
const SEGMENT_BYTES_MAX: usize = 256 << 20;
/// How long records wait for a slave that is connected but does not acknowledge them.
const SLAVE_WAIT_MAX: Duration = Duration::from_secs(15);
/// How soon metadata is uploaded again after a topic has changed.
const TOPICS_DELAY: Duration = Duration::from_secs(5);

/// The schedule within one term.
#[derive(Default)]
pub(super) struct Master {
    /// When the log was first seen to have records that are not uploaded.
    waiting_since: Option<Instant>,
    /// A log offset that slaves lacked, and since when.
    awaited_from_slaves: Option<(i64, Instant)>,
    /// The log before this offset no longer waits for slaves.
    released_to: i64,
    /// When the metadata was last compared, and the version of the topics then.
    metadata_checked: Option<(Instant, u64)>,
    /// The checksum of the last metadata object.
    metadata_crc: Option<bytes::Bytes>,
    /// The versions of the topics and the catalog when their reserve times were last equal.
    reserve_times_checked: Option<(u64, u64)>,
    reclaimer: Reclaimer,
}

impl Master {
    /// Does what is due, with at most one new segment. Returns whether there is more to do at once.
    pub(super) fn step(&mut self, session: &mut Session) -> Result<bool> {
        let has_backlog = self.upload_log(session, None)?;
        self.commit_reserve_times(session)?;
        if self.is_metadata_due(session) {
            self.commit_with_metadata(session, Vec::new())?;
        }
        let has_reclaimed = self.reclaim(session)?;
        session.log.compact()?;
        Ok(has_backlog || has_reclaimed)
    }

    /// Uploads the log up to `log_end` and the metadata, whether they are due or not.
    pub(super) fn finish(&mut self, session: &mut Session, log_end: i64) -> Result<()> {
        while self.upload_log(session, Some(log_end))? {}
        self.commit_reserve_times(session)?;
        self.commit_with_metadata(session, Vec::new())
    }

    /// Returns whether the segment ended before the log did.
    fn upload_log(&mut self, session: &mut Session, final_end: Option<i64>) -> Result<bool> {
        let (store, options) = (session.host.store(), session.shared.options.load_full());
        let now_ms = session.host.now_ms();
        let watermarks = store.watermarks();
        let confirmed = confirmed_end(store);
        let durable = confirmed.min(watermarks.flushed.value()).min(watermarks.dispatched.value());
        let log_end = durable.min(final_end.unwrap_or_else(|| self.replicated(session.host.replicated_to(), durable)));
        // Read after the log's end, so that no segment with a recreated topic precedes the deletion of the old one.
        self.commit_deletions(session)?;

        let (store, progress) = (session.host.store(), session.shared.catalog.read().progress());
        let start = progress.log_offset.max(store.log_min_offset());
        if confirmed <= start {
            self.waiting_since = None;
            return Ok(false);
        }
        let memory_bytes = segment_bytes(options.memory_bytes);
        let is_due = self.waiting_since.get_or_insert_with(Instant::now).elapsed() >= options.upload_interval
            || log_end - start >= memory_bytes as i64
            || store.awaited_upload().is_some_and(|awaited| (start + 1..=log_end).contains(&awaited))
            || final_end.is_some();
        if !is_due || log_end <= start {
            return Ok(false);
        }
        // Records after the end are confirmed too, so the upload is complete only up to the time of the first of them.
        let complete_ms = match log_end < confirmed {
            true => stored_ms(store, log_end).unwrap_or(progress.complete_ms),
            false => now_ms,
        };
        let upload_options =
            UploadOptions { log_end, complete_ms, memory_bytes, skips_damage: options.deletes_unuploaded };
        let uploaded = upload(store, &mut session.log, &session.shared.bucket, &upload_options)?;
        session.shared.report.lock().uploaded_bytes += uploaded.bytes;
        if let Some(gap) = uploaded.gap.filter(|gap| gap.end > session.shared.local.state().first_log_start) {
            tracing::warn!(
                ?gap,
                "this range of the commit log was deleted before it was uploaded; its messages are lost"
            );
        }
        if uploaded.damaged_bytes > 0 {
            tracing::warn!(bytes = uploaded.damaged_bytes, log = ?uploaded.log, "damaged records were not uploaded");
        }
        // A full segment restarts the interval too, so that a steady stream leaves no small ones.
        if uploaded.is_complete || log_end - start >= memory_bytes as i64 {
            self.waiting_since = None;
        }
        // The next step reports the error.
        let _ = session.publish();
        Ok(!uploaded.is_complete && !uploaded.log.is_empty())
    }

    /// How much of the log before `log_end` may be uploaded, if the slaves have it up to `replicated_to`.
    fn replicated(&mut self, replicated_to: Option<i64>, log_end: i64) -> i64 {
        let replicated_to = replicated_to.unwrap_or(log_end);
        if let Some((awaited, since)) = self.awaited_from_slaves
            && (awaited <= replicated_to || since.elapsed() >= SLAVE_WAIT_MAX)
        {
            (self.released_to, self.awaited_from_slaves) = (awaited, None);
        }
        let allowed = replicated_to.max(self.released_to);
        if allowed < log_end {
            self.awaited_from_slaves.get_or_insert_with(|| (log_end, Instant::now()));
        }
        allowed
    }

    /// Records the reserve times of the topics that have bytes in the bucket.
    fn commit_reserve_times(&mut self, session: &mut Session) -> Result<()> {
        let catalog = session.shared.catalog.read();
        let versions = (session.host.topics_version(), catalog.version());
        if self.reserve_times_checked == Some(versions) {
            return Ok(());
        }
        let topics: BTreeSet<_> = catalog.topic_bytes().map(|(topic, _)| topic).collect();
        let changed = topics.iter().filter_map(|&topic| {
            let recorded = catalog.reserved_ms(topic);
            let wanted = session.host.reserve_time(topic).or_recorded(|| recorded);
            (wanted != recorded).then(|| Change::Reserve(topic.clone(), wanted))
        });
        let unused = catalog.reserved().filter(|(topic, _)| !topics.contains(topic));
        let changes = Vec::from_iter(changed.chain(unused.map(|(topic, _)| Change::Reserve(topic.clone(), None))));
        drop(catalog);
        if !changes.is_empty() {
            session.commit(changes)?;
        }
        self.reserve_times_checked = Some(versions);
        Ok(())
    }

    /// The metadata goes with the deletions, so that a restore gives no recreated topic the offsets of the deleted one.
    fn commit_deletions(&mut self, session: &mut Session) -> Result<()> {
        let deletions = session.shared.local.state().deletions();
        if !deletions.is_empty() {
            self.commit_with_metadata(session, deletions.iter().cloned().map(Change::Delete).collect())?;
            session.shared.local.committed(&deletions);
        }
        Ok(())
    }

    fn is_metadata_due(&self, session: &Session) -> bool {
        let (interval, topics_version) = (session.shared.options.load().upload_interval, session.host.topics_version());
        self.metadata_checked.is_none_or(|(checked, version)| {
            checked.elapsed() >= if version == topics_version { interval } else { interval.min(TOPICS_DELAY) }
        })
    }

    /// Uploads the metadata if it has changed, and commits it in one entry with `changes`.
    fn commit_with_metadata(&mut self, session: &mut Session, mut changes: Vec<Change>) -> Result<()> {
        let topics_version = session.host.topics_version();
        let (now_ms, parts) = (session.host.now_ms(), session.host.metadata()?.encode());
        let crc = parts.last().cloned();
        if crc != self.metadata_crc {
            if parts.iter().map(|part| part.len() as u64).sum::<u64>() > Metadata::BYTES_MAX {
                return Err(Error::new(
                    ErrorKind::Local,
                    "topics, groups and offsets exceed 1 GiB; delete unused ones",
                ));
            }
            let (id, bucket) = (session.log.next_id(), &session.shared.bucket);
            bucket.block_on(bucket.put(&metadata_name(id), parts))?;
            changes.push(Change::Metadata(id, now_ms));
        }
        if !changes.is_empty() {
            session.commit(changes)?;
        }
        (self.metadata_crc, self.metadata_checked) = (crc, Some((Instant::now(), topics_version)));
        Ok(())
    }

    fn reclaim(&mut self, session: &mut Session) -> Result<bool> {
        // Uploading the metadata may have taken long enough for a reserve time to be extended.
        self.commit_reserve_times(session)?;
        let options = session.shared.options.load_full();
        let options = ReclaimOptions {
            now_ms: session.host.now_ms(),
            default_reserved_ms: options.default_reserved_ms,
            delay_ms: options.reclaim_delay_ms,
            memory_bytes: segment_bytes(options.memory_bytes),
        };
        match self.reclaimer.step(&mut session.log, &session.shared.bucket, &options) {
            Err(error) if matches!(error.kind, ErrorKind::Corrupt | ErrorKind::NotFound) => {
                tracing::warn!(%error, "cannot reclaim the space of a segment; run `raptormq store check`");
                session.shared.report.lock().error_count += 1;
                Ok(false)
            }
            result => result,
        }
    }
}

/// The share of the memory limit for building a segment.
pub fn segment_bytes(memory_bytes: usize) -> usize {
    (memory_bytes / 2).min(SEGMENT_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stuck_slave_delays_an_upload_only_for_a_while() {
        let mut master = Master::default();
        assert_eq!([master.replicated(None, 50), master.replicated(Some(70), 100)], [50, 70]);
        assert_eq!(master.replicated(Some(70), 200), 70);
        let Some(long_ago) = Instant::now().checked_sub(SLAVE_WAIT_MAX) else { return };
        master.awaited_from_slaves = master.awaited_from_slaves.map(|(awaited, _)| (awaited, long_ago));
        assert_eq!([master.replicated(Some(70), 300), master.replicated(Some(250), 300)], [100, 250]);
    }
}
