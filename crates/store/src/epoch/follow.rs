//! Becoming a slave: finding where the logs diverge, and making this log a prefix of the master's.

use std::io;
use std::sync::Arc;

use super::files::{EpochFiles, are_in_order};
use super::{EpochEntry, EpochError, Epochs};
use crate::base::entry::QueueType;
use crate::base::term::Term;
use crate::maintenance::snapshot::Snapshot;
use crate::store::Store;

/// A master's description of its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterLog {
    /// The master's epochs. The last entry is the current epoch.
    pub entries: Vec<EpochEntry>,
    /// Log offset of the master's first record.
    pub min: i64,
    /// Log offset after the master's last record.
    pub end: i64,
}

/// Where a slave resumes replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resumption {
    /// The epochs show that the logs are equal up to `log_offset`. The slave truncates everything after that offset.
    At {
        /// The offset at which replication resumes.
        log_offset: i64,
        /// Offset of the preceding record, which both sides can compare; -1 if there is none.
        last_record: i64,
    },
    /// The slave has nothing that the master still has. The slave starts again at the master's first file.
    Refill,
}

/// A queue whose messages have all expired, so that its next offset cannot be derived from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmptyQueue {
    /// The topic.
    pub topic: String,
    /// Number of the queue.
    pub queue_id: i32,
    /// Offset of the queue's next message.
    pub next_offset: i64,
}

impl Resumption {
    pub(super) fn of_empty_log(end: i64, master: &MasterLog) -> Resumption {
        if end == 0 && master.min == 0 { Resumption::At { log_offset: 0, last_record: -1 } } else { Resumption::Refill }
    }
}

impl MasterLog {
    /// The master's epoch; `None` if this description is inconsistent.
    pub fn epoch(&self) -> Option<i32> {
        if !are_in_order(&self.entries) || !(0..=self.end).contains(&self.min) {
            return None;
        }

        let last = self.entries.last()?;
        (last.start <= self.end).then_some(last.epoch)
    }

    /// Where the last epoch that both logs have ends in the shorter log. Either list may lack earlier entries, if the
    /// list comes from RocketMQ.
    pub(super) fn common_end(&self, own: &[EpochEntry], own_end: i64) -> i64 {
        let (own_next, master_next) = self.indexes_after_common_epoch(own).unwrap_or((0, 0));
        let own_epoch_end = own.get(own_next).map_or(own_end, |next| next.start);
        let master_epoch_end = self.entries.get(master_next).map_or(self.end, |next| next.start);
        own_epoch_end.min(master_epoch_end)
    }

    /// The indexes that follow the last entry which both lists have: in `own`, and in the master's entries.
    fn indexes_after_common_epoch(&self, own: &[EpochEntry]) -> Option<(usize, usize)> {
        for (own_index, entry) in own.iter().enumerate().rev() {
            if let Ok(master_index) = self.entries.binary_search_by_key(&entry.epoch, |other| other.epoch)
                && self.entries[master_index] == *entry
            {
                return Some((own_index + 1, master_index + 1));
            }
        }
        None
    }
}

impl Store {
    /// For a store that is catching up: an epoch and a log offset such that a log which reaches them has every confirmed
    /// record that this store has ever acknowledged. `None` if the store has caught up, or has not met a master yet.
    pub fn acknowledged_max(&self) -> Option<(i32, i64)> {
        // The position is read first, because a refill raises the limit before it drops the log.
        let own = self.position();
        let lost_until = (*self.shared.epochs.get()?.lost_until.lock())?;
        Some(lost_until.max((own.epoch, own.end)))
    }

    /// Fences the store at the master's epoch, and returns what [`Store::follow`] would do.
    pub fn resumption(&self, master: &MasterLog) -> Result<Resumption, EpochError> {
        let epochs = self.shared.epochs()?;
        self.compare(epochs, &epochs.files.lock(), master)
    }

    /// Truncates or empties the log where it differs from the master's, and adopts the master's epochs. `empty_queues`
    /// are the master's, for [`Resumption::Refill`]. Continue with [`Store::log_copy_in`].
    pub fn follow(&self, master: &MasterLog, empty_queues: &[EmptyQueue]) -> Result<Arc<Term>, EpochError> {
        let epochs = self.shared.epochs()?;
        let files = epochs.files.lock();
        let resumption = self.compare(epochs, &files, master)?;
        self.resume(&files, resumption, master, empty_queues)
    }

    /// Like [`Store::follow`], but always drops the log and starts again at the master's first file, to get records
    /// that this store has deleted or lost. A log that has diverged from the master's is left unchanged.
    pub fn refill(&self, master: &MasterLog, empty_queues: &[EmptyQueue]) -> Result<Arc<Term>, EpochError> {
        let epochs = self.shared.epochs()?;
        let files = epochs.files.lock();
        self.compare(epochs, &files, master)?;
        self.resume(&files, Resumption::Refill, master, empty_queues)
    }

    pub(super) fn resume(
        &self,
        files: &EpochFiles,
        resumption: Resumption,
        master: &MasterLog,
        empty_queues: &[EmptyQueue],
    ) -> Result<Arc<Term>, EpochError> {
        let epochs = self.shared.epochs()?;
        self.limit_loss(epochs, resumption, master)?;

        match resumption {
            Resumption::At { log_offset, .. } if log_offset == self.log_max_offset() => {}
            Resumption::At { log_offset, last_record } => {
                self.shared.truncate(Some(epochs), log_offset, last_record)?
            }
            Resumption::Refill => self.start_refill(epochs, files, master, empty_queues)?,
        }

        self.shared.flush_if_promised()?;
        // The entries are written last. Otherwise, after a crash, they would attribute the truncated records to the
        // master.
        epochs.set_entries(files, master.entries.clone())?;
        Ok(epochs.begin(Term::of_slave(self.fenced_epoch(), self.log_max_offset())))
    }

    /// Empties the store, so that the log starts again at the master's first file.
    fn start_refill(
        &self,
        epochs: &Epochs,
        files: &EpochFiles,
        master: &MasterLog,
        empty_queues: &[EmptyQueue],
    ) -> io::Result<()> {
        epochs.set_filling(files, true)?;
        self.shared.skip_log_to(master.min, || self.shared.start_again_at(Some(epochs), master.min))?;

        self.continue_empty_queues(master.min, QueueType::Simple, empty_queues)?;
        files.remove_damage()
    }

    /// Records how much this store can have acknowledged, if its log does not show that, or is about to be dropped.
    fn limit_loss(&self, epochs: &Epochs, resumption: Resumption, master: &MasterLog) -> io::Result<()> {
        let limit = if let Some(known) = self.acknowledged_max() {
            known
        } else if self.may_lack_acknowledged() {
            // A master has every record that was confirmed so far.
            (self.fenced_epoch(), master.end)
        } else if resumption == Resumption::Refill {
            let own = self.position();
            (own.epoch, own.end)
        } else {
            return Ok(());
        };
        *epochs.lost_until.lock() = Some(limit);

        if epochs.is_controlled {
            // Brokers do not vote in controller mode.
            return epochs.boot.clear_catch_up_target();
        }
        epochs.boot.set_catch_up_target(self.fenced_epoch(), master.end)
    }

    fn may_lack_acknowledged(&self) -> bool {
        self.position().is_filling || self.has_crashed() || self.is_copy()
    }

    /// Records that a slave has caught up with the master's log as of the start of the term.
    pub fn note_filled(&self, term: &Term) -> Result<(), EpochError> {
        let epochs = self.shared.epochs()?;
        let files = epochs.files.lock();
        if term.is_over() {
            return Ok(());
        }

        let was_catching_up = self.may_lack_acknowledged() || self.acknowledged_max().is_some();
        if was_catching_up {
            self.shared.note_flushed(self.shared.log.flush()?);
            epochs.note_complete(&files)?;
        }
        Ok(())
    }

    /// Fences the store at the master's epoch, and ends its term as a slave.
    pub(super) fn stop_for(&self, epochs: &Epochs, files: &EpochFiles, epoch: i32) -> Result<(), EpochError> {
        epochs.fence(files, epoch, self.shared.flushed_as_promised())?;

        let is_master = epochs.term.read().as_ref().is_some_and(|term| term.is_master);
        if is_master {
            return Err(EpochError::Used(epoch));
        }

        epochs.end_term();
        Ok(())
    }

    fn compare(&self, epochs: &Epochs, files: &EpochFiles, master: &MasterLog) -> Result<Resumption, EpochError> {
        let epoch = master.epoch().ok_or_else(|| io::Error::other("the master's epochs are out of order"))?;
        self.stop_for(epochs, files, epoch)?;

        let min = self.log_min_offset();
        let end = self.log_max_offset();
        if min == end {
            return Ok(Resumption::of_empty_log(end, master));
        }

        let confirmed = epochs.confirmed.value().min(end);
        let diverged = |common| EpochError::Diverged { confirmed, common, master_end: master.end };
        let common = master.common_end(&self.epochs(), end);
        if common < confirmed {
            return Err(diverged(common));
        }
        if common <= master.min && epochs.state.lock().entries.is_empty() {
            // There is no evidence that this log ever belonged to the group.
            return Err(diverged(min));
        }
        if common < master.min.max(min) {
            return Ok(Resumption::Refill);
        }

        let last_record = self.shared.record_before(common)?.ok_or_else(|| diverged(min))?;
        Ok(Resumption::At { log_offset: common, last_record })
    }

    /// The queues of a type that once had messages, but have no confirmed message at or after `log_min`.
    pub fn empty_queues(&self, log_min: i64, queue_type: QueueType) -> io::Result<Vec<EmptyQueue>> {
        let mut empty = Vec::new();
        for queue in self.shared.queues.of_type(queue_type) {
            let next_offset = self.visible_end(&queue)?;
            let is_empty = next_offset <= queue.local_min_offset()
                || self.shared.entry_at(&queue, next_offset - 1)?.is_some_and(|last| last.log_offset < log_min);
            if is_empty && next_offset > 0 {
                empty.push(EmptyQueue { topic: queue.topic.to_string(), queue_id: queue.queue_id, next_offset });
            }
        }
        Ok(empty)
    }

    /// In a store that was just emptied for a refill from `log_min` on: durably continues the master's [`Store::empty_queues`].
    pub fn continue_empty_queues(&self, log_min: i64, queue_type: QueueType, queues: &[EmptyQueue]) -> io::Result<()> {
        let mut snapshot = Snapshot::at(log_min);
        for queue in queues {
            // The emptied queues may belong to an earlier topic with this name.
            self.retype_unused_queues(&queue.topic, queue_type)?;
            snapshot.add_queue(&queue.topic, queue.queue_id, queue_type, queue.next_offset);
        }

        match snapshot.install(self) {
            // The other queues are continued. The broker copies all queue ends again later.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
            installed => installed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_part_where_their_last_common_epoch_ends_first() {
        let entries = |pairs: &[(i32, i64)]| -> Vec<EpochEntry> {
            pairs.iter().map(|&(epoch, start)| EpochEntry { epoch, start }).collect()
        };
        let master = MasterLog { entries: entries(&[(2, 100), (5, 300)]), min: 0, end: 400 };
        let common = |own: &[(i32, i64)], end| master.common_end(&entries(own), end);
        assert_eq!([common(&[], 50), common(&[], 150), common(&[(1, 100)], 500)], [50, 100, 100]);
        assert_eq!([common(&[(2, 100)], 200), common(&[(2, 100)], 500)], [200, 300]);
        assert_eq!([common(&[(2, 100), (3, 250)], 500), common(&[(2, 100), (4, 350)], 500)], [250, 300]);
        assert_eq!(common(&[(2, 100), (5, 300)], 350), 350);
        assert_eq!([common(&[(5, 300)], 350), common(&[(1, 0), (2, 100)], 500)], [350, 300], "lists with gaps");
    }
}
