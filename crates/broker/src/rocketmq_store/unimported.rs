//! Decides which RocksDB state a broker must not start without, and warns about the rest.

use std::io;

use raptormq_config::TERMINAL;
use raptormq_protocol::names::is_lmq;

use super::Inspection;
use super::import::tables::Files;
use super::rocksdb::messages::Uses;
use super::rocksdb::metadata::Metadata;
use super::rocksdb::queues::QueueEnds;
use super::rocksdb::{self, Part, Source, pop};
use crate::base::import_command::import_command;

/// What a start without an import would mean for a [`Source`].
enum Verdict {
    Harmless,
    /// It is not read, with this result.
    Unread(&'static str),
    /// This data would be lost.
    Lost(String),
}

/// Describes the state that prevents the start, if there is any.
pub(super) fn search(inspection: &Inspection<'_>) -> io::Result<Option<String>> {
    let (root, command) = (inspection.root.display(), import_command(inspection.settings));
    let mut lost = Vec::from_iter(inspection.ledger.unfinished.map(|_| "an unfinished import".to_owned()));
    for source in rocksdb::unimported(inspection)? {
        let directories = source.directories.join(", ");
        let (data, is_readable) = match judge(inspection, &source) {
            Ok(Verdict::Harmless) => continue,
            Ok(Verdict::Unread(result)) => {
                tracing::warn!(target: TERMINAL, "RocksDB in {directories} of {root} is not read: {result}; to convert it, run `{command}`");
                continue;
            }
            Ok(Verdict::Lost(data)) => (data, ""),
            // The import reports why.
            Err(_) => ("data".to_owned(), ", which cannot be read"),
        };
        let found = format!("{data} in RocksDB in {directories}{is_readable}");
        if inspection.has_run_since(&source) {
            tracing::warn!(target: TERMINAL, "{root} has {found}, which RaptorMQ has not served; to convert it, stop the broker and run `{command}`");
        } else {
            lost.push(found);
        }
    }
    Ok((!lost.is_empty()).then(|| format!("{} (to convert it, run `{command}`)", lost.join(" and "))))
}

fn judge(inspection: &Inspection<'_>, source: &Source) -> io::Result<Verdict> {
    let lost = |data: &str| Verdict::Lost(data.to_owned());
    Ok(match source.part {
        Part::Metadata if is_exported(inspection, source)? => Verdict::Unread("the files in config/ are newer"),
        Part::Metadata => lost("topics, groups and offsets"),
        Part::Users => match inspection.modified_ms("config/auth.json")? {
            Some(written_ms) if written_ms >= source.opened_ms && !inspection.was_imported(source) => Verdict::Harmless,
            _ if inspection.settings.auth.authentication_enabled => lost("users and policies"),
            _ => Verdict::Unread("its users and policies are unknown here"),
        },
        Part::Queues if !inspection.has_run_since(source) && needs_queue_ends(inspection, source) => {
            lost("queue offsets")
        }
        Part::Queues => Verdict::Unread("consume queues are built from the commit log, so deleted topics may return"),
        Part::Messages => match Uses::read(inspection)?.names() {
            names if names.is_empty() => Verdict::Harmless,
            names => lost(&names.join(", ")),
        },
        Part::Pop if pop::is_empty(inspection)? => Verdict::Harmless,
        Part::Pop => lost("popped messages"),
    })
}

/// Whether the files replace the databases, as after `mqadmin rocksDBConfigToJson`.
fn is_exported(inspection: &Inspection<'_>, source: &Source) -> io::Result<bool> {
    let files: &[&[&str]] = &[&["topics"], &["subscriptionGroup"], &["consumerOffset", "lmqConsumerOffset"]];
    for directory in &source.directories {
        let tables = match *directory {
            "config/topics" => &files[..1],
            "config/subscriptionGroups" => &files[1..2],
            "config/consumerOffsets" => &files[2..],
            _ => files,
        };
        let opened_ms = inspection.modified_ms(&format!("{directory}/CURRENT"))?.or(Some(source.opened_ms));
        for names in tables {
            let times = names.iter().map(|name| inspection.modified_ms(&format!("config/{name}.json")));
            if times.collect::<io::Result<Vec<_>>>()?.into_iter().max().flatten() <= opened_ms {
                return Ok(false);
            }
        }
    }
    // Copying a store changes the times of its files, and RocketMQ may have run on after an export.
    let is_outdated = |metadata: Metadata| Files::load(inspection).is_ok_and(|files| files.are_behind(&metadata));
    Ok(!inspection.was_imported(source) && !Metadata::read(inspection, source).is_ok_and(is_outdated))
}

/// Whether a start would miss a queue. It builds only the queues that have messages in the part of the log that it
/// scans, and skips what precedes the end of the queue files.
fn needs_queue_ends(inspection: &Inspection<'_>, source: &Source) -> bool {
    let (store, has_files) = (inspection.store, inspection.has_queue_files().unwrap_or(true));
    QueueEnds::read(inspection, source).is_ok_and(|ends| {
        ends.queues.iter().any(|((topic, queue_id), last)| {
            let end = store.queues_of(topic).iter().find(|queue| queue.queue_id == *queue_id).map(|of| of.max_offset());
            end <= Some(last.queue_offset) && (last.log_offset < store.log_min_offset() || has_files && is_lmq(topic))
        })
    })
}
