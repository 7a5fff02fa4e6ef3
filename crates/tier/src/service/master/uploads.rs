//! Decides when the log is uploaded. Segments are written in the background, and committed in the order of the log.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::metadata::MetadataUpload;
use super::request::Request;
use super::task::Outcome;
use crate::Result;
use crate::segment::ObjectId;
use crate::service::retention::first_reserve_times;
use crate::service::status::{confirmed_end, stored_ms};
use crate::service::worker::Session;
use crate::write::{SpareMemory, Upload, UploadOptions, write_segment};

/// The largest segment.
const SEGMENT_BYTES_MAX: usize = 256 << 20;
/// The segments that share the memory of one, and are written at the same time, while the upload is behind.
const IN_FLIGHT_MAX: usize = 4;
/// How long records wait for a slave that is connected but does not acknowledge them.
const SLAVE_WAIT_MAX: Duration = Duration::from_secs(15);
/// How long segments in flight keep a rewrite from taking as much memory again.
const PRIORITY_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Uploads {
    /// When the log was first seen to have records that are not uploaded.
    waiting_since: Option<Instant>,
    /// A log offset that slaves lacked, and since when.
    awaited_from_slaves: Option<(i64, Instant)>,
    /// The log before this offset no longer waits for slaves.
    released_to: i64,
    /// In the order of the log. A segment whose write has failed stays, so that a retry leaves no unused object.
    pending: VecDeque<Pending>,
    pub(super) spare: SpareMemory,
}

struct Pending {
    upload: Upload,
    built_at: Instant,
    /// `None` without a segment, and after a failure.
    request: Option<Request>,
}

impl Uploads {
    pub(super) fn step(&mut self, session: &mut Session, metadata: &mut MetadataUpload) -> Result<Outcome> {
        if self.pending.is_empty() {
            self.build(session, metadata, None)?;
        }
        self.commit_written(session, metadata)
    }

    /// Uploads the log up to `log_end`, and waits for that.
    pub(super) fn finish(&mut self, session: &mut Session, metadata: &mut MetadataUpload, log_end: i64) -> Result<()> {
        loop {
            if self.pending.is_empty() {
                self.build(session, metadata, Some(log_end))?;
            }

            let Some(first) = self.pending.front_mut() else { return Ok(()) };
            first.send(session);
            if let Some(request) = &mut first.request {
                request.wait();
            }

            if self.waits_for(metadata) {
                metadata.finish(session, true)?;
            }
            self.commit_written(session, metadata)?;
        }
    }

    /// Whether the next segment cannot be committed before the metadata.
    pub(super) fn waits_for(&self, metadata: &MetadataUpload) -> bool {
        self.pending.front().is_some_and(|first| metadata.is_awaited_by(first.upload.runs()))
    }

    /// The first object that may be written, but is not committed.
    pub(super) fn first_id(&self) -> Option<ObjectId> {
        self.pending.iter().find_map(|pending| Some(pending.upload.built.as_ref()?.segment.id))
    }

    /// Whether segments are using the memory, and are expected to return it soon.
    pub(super) fn has_priority(&self) -> bool {
        let is_recent = |first: &Pending| first.request.is_some() && first.built_at.elapsed() < PRIORITY_MAX;
        self.pending.front().is_some_and(is_recent)
    }

    /// Builds the segments that are due, and begins to write each.
    fn build(&mut self, session: &mut Session, metadata: &mut MetadataUpload, final_end: Option<i64>) -> Result<()> {
        debug_assert!(self.pending.is_empty(), "new segments would repeat the records of those that are pending");

        let store = session.host.store();
        let options = session.shared.options.load_full();
        let now_ms = session.host.now_ms();
        let watermarks = store.watermarks();
        let confirmed = confirmed_end(store);
        let durable = confirmed.min(watermarks.flushed.value()).min(watermarks.dispatched.value());
        let allowed_end = final_end.unwrap_or_else(|| self.replicated(session.host.replicated_to(), durable));
        let log_end = durable.min(allowed_end);

        // The deletions are read after the log's end, so that no segment with a recreated topic precedes the deletion
        // of the old one.
        metadata.commit_deletions(session)?;

        let store = session.host.store();
        let mut progress = session.shared.catalog.read().progress();
        let start = progress.log_offset.max(store.log_min_offset());
        if confirmed <= start {
            self.waiting_since = None;
            return Ok(());
        }

        let memory_bytes = segment_bytes(options.memory_bytes);
        let full_count = (log_end - start) / memory_bytes.max(1) as i64;
        let is_due = self.waiting_since.get_or_insert_with(Instant::now).elapsed() >= options.upload_interval
            || full_count > 0
            || store.awaited_upload().is_some_and(|awaited| (start + 1..=log_end).contains(&awaited))
            || metadata.awaited_record().is_some_and(|awaited| (start..log_end).contains(&awaited))
            || session.awaited_round.is_some()
            || final_end.is_some();
        if !is_due || log_end <= start {
            return Ok(());
        }

        // Records after the end are confirmed too, so the upload is complete only up to the time of the first of them.
        let complete_ms =
            if log_end < confirmed { stored_ms(store, log_end).unwrap_or(progress.complete_ms) } else { now_ms };
        let count = if full_count > 1 { IN_FLIGHT_MAX } else { 1 };
        let memory_bytes = memory_bytes / count;
        let skips_damage = options.deletes_unuploaded;
        let upload_options = UploadOptions { log_end, complete_ms, memory_bytes, skips_damage };

        while self.pending.len() < count {
            let upload = match Upload::build(store, progress, session.log.next_id(), &upload_options, &mut self.spare) {
                Ok(Some(upload)) => upload,
                // A later segment fails again when it is the first.
                Err(error) if self.pending.is_empty() => return Err(error),
                Ok(None) | Err(_) => break,
            };

            // A full segment restarts the interval too, so that a steady stream leaves no small ones.
            if upload.is_complete || full_count > 0 {
                self.waiting_since = None;
            }
            progress = upload.progress;
            let mut pending = Pending { upload, built_at: Instant::now(), request: None };
            pending.send(session);
            self.pending.push_back(pending);
        }
        Ok(())
    }

    /// Commits the first segments, as far as they are written.
    fn commit_written(&mut self, session: &mut Session, metadata: &MetadataUpload) -> Result<Outcome> {
        for pending in &mut self.pending {
            pending.send(session);
        }

        let mut has_committed = false;
        while let Some(first) = self.pending.front_mut() {
            let written = match &mut first.request {
                Some(request) => request.result(),
                // An upload without a segment has nothing to write.
                None => Some(Ok(())),
            };
            if let Some(Err(error)) = written {
                for pending in &mut self.pending {
                    pending.forget_failure();
                }
                return Err(error);
            }
            if written.is_none() || metadata.is_awaited_by(first.upload.runs()) {
                return Ok(if has_committed { Outcome::More } else { Outcome::Waiting });
            }

            commit(session, &first.upload)?;
            if let Some(built) = self.pending.pop_front().and_then(|committed| committed.upload.built) {
                self.spare.keep(built);
            }
            has_committed = true;
        }
        Ok(Outcome::more_if(has_committed))
    }

    /// How much of the log before `log_end` may be uploaded, if the slaves have it up to `replicated_to`.
    fn replicated(&mut self, replicated_to: Option<i64>, log_end: i64) -> i64 {
        let replicated_to = replicated_to.unwrap_or(log_end);
        if let Some((awaited, since)) = self.awaited_from_slaves
            && (awaited <= replicated_to || since.elapsed() >= SLAVE_WAIT_MAX)
        {
            self.released_to = awaited;
            self.awaited_from_slaves = None;
        }

        let allowed = replicated_to.max(self.released_to);
        if allowed < log_end {
            self.awaited_from_slaves.get_or_insert_with(|| (log_end, Instant::now()));
        }
        allowed
    }
}

impl Pending {
    /// Begins to write the segment, unless that has begun.
    fn send(&mut self, session: &Session) {
        if self.request.is_some() {
            return;
        }
        let Some(built) = &self.upload.built else { return };

        let bucket = session.shared.bucket.clone();
        let segment = built.segment.clone();
        let parts = built.parts.clone();
        let write = async move { write_segment(&bucket, &segment, parts).await };
        self.request = Some(Request::start(&session.shared, write));
    }

    fn forget_failure(&mut self) {
        self.request.take_if(|request| matches!(request.result(), Some(Err(_))));
    }
}

fn commit(session: &mut Session, upload: &Upload) -> Result<()> {
    // An attempt that failed may have taken effect.
    if session.shared.catalog.read().progress().log_offset < upload.progress.log_offset {
        let reserve_times = |built| first_reserve_times(&session.shared, &*session.host, built);
        let mut changes = upload.built.as_ref().map(reserve_times).unwrap_or_default();
        changes.extend(upload.changes());
        session.commit(changes)?;
    }

    session.shared.report.lock().uploaded_bytes += upload.built.as_ref().map_or(0, |built| built.segment.bytes);
    if let Some(gap) = &upload.gap
        && gap.end > session.shared.local.state().first_log_start
    {
        tracing::warn!(?gap, "this range of the commit log was deleted before it was uploaded; its messages are lost");
    }
    if upload.damaged_bytes > 0 {
        let log_end = upload.progress.log_offset;
        tracing::warn!(bytes = upload.damaged_bytes, log_end, "damaged records were not uploaded");
    }
    Ok(())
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
        let mut uploads = Uploads::default();
        assert_eq!([uploads.replicated(None, 50), uploads.replicated(Some(70), 100)], [50, 70]);
        assert_eq!(uploads.replicated(Some(70), 200), 70);
        let Some(long_ago) = Instant::now().checked_sub(SLAVE_WAIT_MAX) else { return };
        uploads.awaited_from_slaves = uploads.awaited_from_slaves.map(|(awaited, _)| (awaited, long_ago));
        assert_eq!([uploads.replicated(Some(70), 300), uploads.replicated(Some(250), 300)], [100, 250]);
    }
}
