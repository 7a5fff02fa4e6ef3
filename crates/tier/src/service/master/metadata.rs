//! Uploads topics, groups and offsets, and commits the deletions of topics.
//!
//! A deletion is committed at once, since it may have to free a full bucket. It stays in the state file until metadata
//! that reflects it is committed too. Until then a recreated topic is not uploaded, so that a restore cannot give it
//! the offsets of the deleted one.
//!
//! An offset passes a message once that has become a retry or a dead letter. So metadata is committed after those are
//! uploaded, unless their upload waits for it in turn.

use std::time::{Duration, Instant};

use bytes::Bytes;
use raptormq_protocol::names;
use raptormq_store::Store;

use super::request::Request;
use super::task::Outcome;
use crate::catalog::{Change, Deletion, metadata_name};
use crate::metadata::Metadata;
use crate::segment::{ObjectId, Run};
use crate::service::worker::Session;
use crate::{Error, ErrorKind, Result};

/// How soon metadata is uploaded again after a topic has changed.
const TOPICS_DELAY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct MetadataUpload {
    /// The deletions of the state file that the catalog has, in the order of that file.
    deletions: Vec<Deletion>,
    /// The last copy that the bucket is known to have.
    uploaded: Option<Version>,
    in_flight: Option<(ObjectId, Version, Request)>,
}

/// Describes the metadata at one moment.
struct Version {
    at: Instant,
    time_ms: i64,
    topics_version: u64,
    crc: Option<Bytes>,
    /// The log offset of the last retry or dead letter.
    last_retry: Option<i64>,
    /// The committed deletions that it reflects.
    deletions: Vec<Deletion>,
}

impl MetadataUpload {
    pub(super) fn commit_deletions(&mut self, session: &mut Session) -> Result<()> {
        let deletions = session.shared.local.state().deletions();
        let known = deletions.iter().zip(&self.deletions).take_while(|(new, old)| new == old).count();
        if known < deletions.len() {
            session.commit(deletions[known..].iter().cloned().map(Change::Delete).collect())?;
        }
        self.deletions = deletions;
        Ok(())
    }

    /// Whether these runs have a recreated topic, whose deletion the uploaded metadata does not reflect yet.
    pub(super) fn is_awaited_by(&self, runs: &[Run]) -> bool {
        self.deletions.iter().any(|deletion| {
            let of_topic = &runs[runs.partition_point(|run| run.topic < deletion.topic)..];
            let mut of_topic = of_topic.iter().take_while(|run| run.topic == deletion.topic);
            of_topic.any(|run| run.last_log_offset >= deletion.log_end)
        })
    }

    /// The object that is being written.
    pub(super) fn id(&self) -> Option<ObjectId> {
        self.in_flight.as_ref().map(|(id, ..)| *id)
    }

    /// The log offset of the last record that must be uploaded before the object in flight is committed.
    pub(super) fn awaited_record(&self) -> Option<i64> {
        self.in_flight.as_ref().and_then(|(_, version, _)| version.last_retry)
    }

    /// `is_awaited` says that the next segment cannot be committed before the metadata.
    pub(super) fn step(&mut self, session: &mut Session, is_awaited: bool) -> Result<Outcome> {
        if self.in_flight.is_none() && self.is_due(session) {
            match self.start(session) {
                Err(error) if error.kind == ErrorKind::Unavailable => return Ok(Outcome::Waiting),
                started => started?,
            }
        }
        self.complete(session, is_awaited)
    }

    /// Uploads the current metadata, and waits for that.
    pub(super) fn finish(&mut self, session: &mut Session, is_awaited: bool) -> Result<()> {
        self.commit_deletions(session)?;
        self.start(session)?;
        if let Some((.., request)) = &mut self.in_flight {
            request.wait();
        }
        self.complete(session, is_awaited).map(drop)
    }

    fn is_due(&self, session: &Session) -> bool {
        let interval = session.shared.options.load().upload_interval;
        let topics_version = session.host.topics_version();
        let is_outdated = |last: &Version| {
            let is_same = last.topics_version == topics_version;
            let delay = if is_same { interval } else { interval.min(TOPICS_DELAY) };
            last.at.elapsed() >= delay
        };
        !self.deletions.is_empty() || session.awaited_round.is_some() || self.uploaded.as_ref().is_none_or(is_outdated)
    }

    /// Begins to write the metadata, if it has changed.
    fn start(&mut self, session: &mut Session) -> Result<()> {
        let topics_version = session.host.topics_version();
        let time_ms = session.host.now_ms();
        let parts = session.host.metadata()?.encode();
        let crc = parts.last().cloned();
        let deletions = self.deletions.clone();
        let mut version = Version { at: Instant::now(), time_ms, topics_version, crc, last_retry: None, deletions };

        self.in_flight = None;
        if self.uploaded.as_ref().is_some_and(|last| last.crc == version.crc) {
            self.note_uploaded(session, version);
            return Ok(());
        }

        let bytes: u64 = parts.iter().map(|part| part.len() as u64).sum();
        if bytes > Metadata::BYTES_MAX {
            return Err(Error::new(ErrorKind::Local, "topics, groups and offsets exceed 1 GiB; delete unused ones"));
        }

        version.last_retry = last_retry(session.host.store())?;
        let id = session.log.next_id();
        let bucket = session.shared.bucket.clone();
        let request = Request::start(&session.shared, async move { bucket.put(&metadata_name(id), parts).await });
        self.in_flight = Some((id, version, request));
        Ok(())
    }

    /// Commits the object once it is written, and the retries before it are uploaded.
    fn complete(&mut self, session: &mut Session, is_awaited: bool) -> Result<Outcome> {
        let Some((id, version, mut request)) = self.in_flight.take() else { return Ok(Outcome::Done) };
        let uploaded_to = session.shared.catalog.read().progress().log_offset;
        let may_commit = is_awaited || version.last_retry.is_none_or(|retry| retry < uploaded_to);
        match request.result() {
            Some(Err(error)) => return Err(error),
            Some(Ok(())) if may_commit => {}
            Some(Ok(())) | None => {
                self.in_flight = Some((id, version, request));
                return Ok(Outcome::Waiting);
            }
        }

        // The commit may take effect although it fails.
        self.uploaded = None;
        session.commit(vec![Change::Metadata(id, version.time_ms)])?;
        self.note_uploaded(session, version);
        Ok(Outcome::Done)
    }

    fn note_uploaded(&mut self, session: &Session, mut version: Version) {
        let deletions = std::mem::take(&mut version.deletions);
        if !deletions.is_empty() {
            session.shared.local.committed(&deletions);
            let known = deletions.iter().zip(&self.deletions).take_while(|(done, old)| done == old).count();
            self.deletions.drain(..known);
        }
        self.uploaded = Some(version);
    }
}

/// The offset of the last retry or dead letter in the local log.
fn last_retry(store: &Store) -> Result<Option<i64>> {
    let mut last = None;
    for queue in &store.queues_of_topics(&names::is_group_topic) {
        let unreadable = |error| Error::new(ErrorKind::Local, format!("cannot read queue {queue:?}: {error}"));
        last = last.max(store.last_log_offset_of(queue).map_err(unreadable)?);
    }
    Ok(last.filter(|log_offset| *log_offset >= store.log_min_offset()))
}
