//! Replaces damaged messages by the copy of any other member or of a standby, at masters and slaves alike.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use raptormq_config::backoff::Backoff;
use raptormq_store::{Damage, DamagedPlace, REPAIR_CONTEXT_BYTES, Voids};

use super::group::Group;
use super::records::{self, RecordsError};
use crate::cluster::configured::remote::Remote;
use crate::tables::peer::PeerError;

const PART: &str = "a replacement for damaged messages";

/// The pause between two attempts while the damage stays the same.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(500), max: Duration::from_secs(10) };
/// A longer range is not repaired, because it is held in memory. Such a replica is refilled instead.
const RANGE_BYTES_MAX: i64 = 256 << 20;

#[derive(Default)]
pub(super) struct Repairer {
    /// What the last attempt has left, when that was, and the pause after it.
    last: Option<(Vec<DamagedPlace>, Instant, Duration)>,
}

impl Repairer {
    pub(super) async fn step(&mut self, group: &mut Group) {
        let damages = group.cluster.core.store.damage();
        let places = Vec::from_iter(damages.iter().map(|damage| damage.place.clone()));
        let pause = match &self.last {
            _ if places.is_empty() => return,
            Some((left, at, pause)) if *left == places && at.elapsed() < *pause => return,
            Some((left, _, pause)) if *left == places => BACKOFF.after(*pause),
            _ => BACKOFF.min,
        };

        let members = group.others().await;
        let mut left = repair_all(group, damages, members).await;
        if !left.is_empty() {
            let standbys = group.standbys().await;
            left = repair_all(group, left, standbys).await;
        }

        let left = Vec::from_iter(left.into_iter().map(|damage| damage.place));
        self.last = Some((left, Instant::now(), pause));
    }
}

/// Returns the damage that is left.
async fn repair_all(group: &mut Group, damages: Vec<Damage>, mut sources: Vec<String>) -> Vec<Damage> {
    let mut left = Vec::new();
    for damage in damages {
        if !repair(group, &damage, &mut sources).await {
            left.push(damage);
        }
    }
    left
}

/// Returns whether some source had the messages. A source that cannot be reached is removed.
async fn repair(group: &mut Group, damage: &Damage, sources: &mut Vec<String>) -> bool {
    let place = &damage.place;
    for source in sources.clone() {
        match repair_from(group, damage, &source).await {
            Ok(true) => {
                tracing::warn!(damage = %place, source, "repaired damaged messages with another broker's copy; check the disk");
                return true;
            }
            Ok(false) | Err(RecordsError::Behind(_)) => {}
            Err(RecordsError::Store(error)) if error.kind() == io::ErrorKind::WouldBlock => return false,
            Err(error) => {
                if matches!(error, RecordsError::Peer(PeerError::Unreachable(_))) {
                    sources.retain(|other| *other != source);
                }
                group.warn(PART, &error);
            }
        }
    }
    false
}

async fn repair_from(group: &Group, damage: &Damage, source: &str) -> Result<bool, RecordsError> {
    let store = &group.cluster.core.store;
    let bytes = match &damage.place {
        DamagedPlace::Log(log) => {
            let bytes = read_log(group, source, log).await?;
            if bytes.is_empty() {
                // Retention finds damage in a backlog just when the other members delete their copies of that file.
                let records = read_messages(group, source, damage).await?;
                return Ok(store.repair_messages(log, &records)?);
            }
            bytes
        }
        DamagedPlace::SideLog { topic, queue_id, offsets } => {
            let mut bytes = Vec::new();
            read_queue(group, source, (topic.as_str(), *queue_id), offsets.clone(), &mut bytes).await?;
            bytes
        }
    };

    let voids = if group.master.as_deref() == Some(source) { Voids::Accepted } else { Voids::Rejected };
    Ok(store.repair(&damage.place, &bytes, voids)?)
}

/// The source's records of the damaged messages, as far as its queues still have them.
async fn read_messages(group: &Group, source: &str, damage: &Damage) -> Result<Vec<u8>, RecordsError> {
    let mut queues: BTreeMap<(&str, i32), Range<i64>> = BTreeMap::new();
    for (topic, queue_id, offset) in &damage.messages {
        queues.entry((topic.as_str(), *queue_id)).or_insert(*offset..*offset).end = *offset + 1;
    }

    let mut bytes = Vec::new();
    for (name, offsets) in queues {
        match read_queue(group, source, name, offsets, &mut bytes).await {
            // The source may still have the other queues.
            Ok(()) | Err(RecordsError::Behind(_) | RecordsError::Peer(PeerError::Rejected { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

/// Appends the source's records at some offsets of a queue to `bytes`.
async fn read_queue(
    group: &Group,
    source: &str,
    (topic, queue_id): (&str, i32),
    offsets: Range<i64>,
    bytes: &mut Vec<u8>,
) -> Result<(), RecordsError> {
    let store = &group.cluster.core.store;
    let Some(queue) = store.queue(topic, queue_id) else { return Ok(()) };

    // A thinned block can span any number of messages that the source still has.
    let first_offset = offsets.start;
    let mut append = |records: &[u8]| {
        bytes.extend(store.without_thinned(&queue, first_offset, records));
        Ok(())
    };
    records::read(group, source, &queue, offsets, &mut append).await?;
    Ok(())
}

/// The source's bytes of a range and some after it, as far as it has them.
async fn read_log(group: &Group, source: &str, log: &Range<i64>) -> Result<Vec<u8>, RecordsError> {
    let remote = Remote { cluster: &group.cluster, client: &group.client, address: source };
    let mut bytes = Vec::new();
    if log.end - log.start > RANGE_BYTES_MAX {
        return Ok(bytes);
    }

    let wanted_bytes = (log.end - log.start) as usize + REPAIR_CONTEXT_BYTES;
    while bytes.len() < wanted_bytes {
        let part = remote.settled_part(log.start + bytes.len() as i64, wanted_bytes - bytes.len()).await?;
        if part.is_empty() {
            break;
        }
        bytes.extend_from_slice(&part);
    }
    Ok(bytes)
}
