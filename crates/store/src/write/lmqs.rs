//! Messages that cannot be added to their LMQs when they are stored: those that wait for their delivery, and those that
//! a replica copies while LMQs are disabled there.
//!
//! Such a replica would, as master, lack the messages and use their offsets again. So the replica creates
//! [`SKIPPED_FILE`], and its first start with LMQs adds the entries from the log.

use std::io;
use std::sync::atomic::Ordering;

use raptormq_config::TERMINAL;
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::names::is_lmq;

use super::dispatch::{RecentQueues, written_type};
use crate::base::properties::DispatchProperties;
use crate::consume_queue::lite::names::{begins_with_own, is_lite};
use crate::consume_queue::lmq;
use crate::consume_queue::table::is_directory_name;
use crate::disk::is_full;
use crate::store::{Shared, Store};

/// Exists while the LMQs lack messages of the log.
pub(crate) const SKIPPED_FILE: &str = "raptormq.lmqs-skipped";
/// What a delivery adds to the properties for each LMQ.
const OFFSET_BYTES: usize = 14;
/// What a delivery adds to the properties in total, besides the offsets.
const DELIVERY_BYTES: usize = 256;

impl Store {
    /// Whether a message that has this list of LMQs among its properties can be added to them later.
    pub fn accepts_lmqs(&self, list: &str, properties_bytes: usize) -> bool {
        let count = lmq::split(list).count();
        count <= lmq::NAMES_MAX
            && properties_bytes + count * OFFSET_BYTES + DELIVERY_BYTES <= i16::MAX as usize
            && lmq::split(list).filter(|name| is_lmq(name)).all(is_directory_name)
    }

    /// Whether LMQs are disabled, although the store has LMQs or has copied messages of LMQs. Does not block.
    pub fn has_disabled_lmqs(&self) -> bool {
        self.shared.skips_lmqs() || (!self.shared.options.light_enabled && self.lmq_count() > 0)
    }
}

impl Shared {
    /// Whether LMQs are disabled, although messages of LMQs were copied.
    pub(crate) fn skips_lmqs(&self) -> bool {
        self.has_skipped_lmqs.load(Ordering::Acquire) && !self.options.light_enabled
    }

    /// Called for each copied record that has a list of LMQs.
    #[inline]
    pub(super) fn note_copied_lmqs(&self, record: &RecordView<'_>, facts: &DispatchProperties<'_>) {
        let Some((names, offsets)) = facts.multi_dispatch.zip(facts.multi_offsets) else { return };
        if self.options.light_enabled || begins_with_own(names, record.topic) || self.skips_lmqs() {
            return;
        }

        if lmq::may_have_lmqs(record.topic) && lmq::places(names, offsets).any(|(name, _)| !is_lite(name)) {
            self.note_skipped_lmqs();
        }
    }

    #[cold]
    fn note_skipped_lmqs(&self) {
        if self.disk.replace(&self.options.root.join(SKIPPED_FILE), &[]).is_err() {
            // The next record whose LMQs are skipped repeats the attempt.
            return;
        }

        self.has_skipped_lmqs.store(true, Ordering::Release);
        tracing::warn!(
            target: TERMINAL,
            "the master's messages are in LMQs, which this broker cannot serve; set enableLmq=true and \
             enableMultiDispatch=true, and restart it"
        );
    }

    /// Adds the messages that were copied while LMQs were disabled to their LMQs. Called after recovery.
    pub(crate) fn add_skipped_lmqs(&self) -> io::Result<()> {
        if !self.options.light_enabled || !self.has_skipped_lmqs.load(Ordering::Acquire) {
            return Ok(());
        }

        tracing::info!("reading the commit log for the messages that were copied while LMQs were disabled");
        let _maintenance = self.maintenance.lock();
        self.tails.forget()?;

        let mut recent = RecentQueues::default();
        self.log.for_each_from(self.log.min_offset(), |record| {
            let properties = record.properties();
            let facts = DispatchProperties::read(&[&properties]);
            if facts.multi_dispatch.is_some()
                && let Some(stored) = self.stored(record, &properties, &facts, &mut recent)
            {
                self.entries_of(stored, &mut Vec::new(), |queue, new| {
                    let is_new = queue.cached_last_entry().is_none_or(|last| last.log_offset < record.log_offset);
                    if queue.topic != record.topic && is_new {
                        self.push_copied(&mut self.dispatch.lock(), &queue, &new, written_type(&facts));
                    }
                });
            }
            Ok(())
        })?;

        match self.settle_queues() {
            // The entries are served from memory, and the next start looks for them again.
            Err(error) if is_full(&error) => return Ok(()),
            settled => settled?,
        }

        self.disk.remove(&self.options.root.join(SKIPPED_FILE))?;
        self.disk.sync_folder(&self.options.root)
    }
}
