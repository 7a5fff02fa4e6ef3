//! Checks consumers' positions when a master may lack messages that they have read.
//!
//! After a power loss, a restore or a promotion by hand, new messages get the offsets of the lost ones. A consumer that
//! pulls keeps its position in memory, so correcting the stored offset would not stop it from skipping them. Often nothing
//! was lost, but the broker cannot know that: a restored snapshot looks like a killed process.
//!
//! The [`rules`] decide about each pull and commit. They take what is known of the [`loss`], and what the [`ledger`] has
//! about the connection.

mod ledger;
mod loss;
mod rules;

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raptormq_protocol::header::PullMessageRequestHeader;
use raptormq_protocol::heartbeat::MessageModel;
use raptormq_protocol::pull_flag;
use raptormq_remoting::Connection;

pub(crate) use self::ledger::ReaderId;
use self::ledger::{Ledger, Sought};
use self::loss::Loss;
pub(crate) use self::rules::Verdict;
use self::rules::{ConsumerKind, PullRequest};
use super::Consumers;
use super::pull::Pull;
use crate::core::Core;
use crate::metadata::names;
use crate::metadata::offsets::GroupQueue;
use crate::options::VIP_LISTENER;

/// The checks after a possible loss.
#[derive(Default)]
pub(crate) struct Positions {
    checks: Mutex<Option<Checks>>,
    /// Whether `checks` has a value. Changed while that is locked.
    is_checking: AtomicBool,
}

struct Checks {
    loss: Loss,
    ledger: Ledger,
}

/// What a new master may lack.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Missing {
    Nothing,
    /// The last messages of its queues.
    Messages,
    /// After a failover between regions: also the retries of messages that it has.
    MessagesAndRetries,
}

impl Positions {
    /// Checks the commits at a master that waits for its term, because that term will trust the stored offsets.
    pub(crate) fn await_term(&self, core: &Core, missing: Missing) {
        self.set_loss(core, find_loss(core, missing));
    }

    /// Begins the checks, or continues those of an earlier term. Called before the term's first append.
    pub(crate) fn begin_term(&self, core: &Core, missing: Missing) {
        let loss = find_loss(core, missing);
        if missing != Missing::Nothing
            && let Some(loss) = &loss
        {
            loss.save(core);
        }
        self.set_loss(core, loss);
    }

    /// Begins the checks in the first term of a store that turns out to replace a lost one.
    pub(crate) fn note_lost_store(&self, core: &Core) {
        let loss = Loss::of_store(core.now_ms());
        loss.save(core);
        self.set_loss(core, Some(loss));
    }

    fn set_loss(&self, core: &Core, loss: Option<Loss>) {
        let has_loss = loss.is_some();
        let mut checks = self.checks.lock();
        let _former = std::mem::replace(&mut *checks, loss.map(|loss| Checks { loss, ledger: Ledger::default() }));
        self.is_checking.store(has_loss, Ordering::Release);
        drop(checks);

        // Suspended pulls are only looked at again after a change of the rules.
        if has_loss {
            core.persister.rules_changed();
        }
    }

    /// Whether pulls need a [check](Positions::check_pull).
    #[inline]
    pub(crate) fn is_checking(&self) -> bool {
        self.is_checking.load(Ordering::Acquire)
    }

    /// Decides whether a pull is served, and what it commits.
    #[cold]
    pub(crate) fn check_pull(
        &self,
        consumers: &Consumers,
        pull: &mut Pull,
        header: &PullMessageRequestHeader<'_>,
        peer: &Connection,
    ) -> Verdict {
        let is_committing = header.sys_flag & pull_flag::COMMIT_OFFSET != 0;
        let commit = is_committing.then_some(header.commit_offset);
        let is_long_poll = header.sys_flag & pull_flag::SUSPEND != 0;
        let request = PullRequest { offset: pull.queue_offset, commit, is_long_poll, kind: kind_of(consumers, pull) };

        let verdict = self.judge_pull(&consumers.core, pull, request, peer);
        // A slave's queue may lag behind the consumer for good reasons.
        if consumers.core.is_slave() {
            return Verdict::Serve { commit };
        }

        if let Verdict::Redirect(safe_offset) | Verdict::Reset(safe_offset) = verdict {
            // A waiting master may still copy those messages. The pull earns no trust, so the term will judge the next.
            if consumers.core.role.awaits_term() {
                return Verdict::Serve { commit: None };
            }

            tracing::warn!(
                group = pull.group.group_name.as_str(),
                topic = pull.queue.topic.as_str(),
                queue_id = pull.queue.queue_id,
                queue_offset = pull.queue_offset,
                safe_offset,
                "a consumer may have read messages that this master has lost; moving it back"
            );
        }
        verdict
    }

    /// Judges a pull that may have waited since before the term. Such a pull is served in any case, but an unsafe one earns
    /// its connection no trust, so the next pull is moved.
    #[cold]
    pub(super) fn note_resumed(&self, consumers: &Consumers, pull: &mut Pull, peer: &Connection) {
        if !self.is_checking() {
            return;
        }

        let kind = kind_of(consumers, pull);
        let request = PullRequest { offset: pull.queue_offset, commit: None, is_long_poll: true, kind };
        self.judge_pull(&consumers.core, pull, request, peer);
    }

    /// Applies the rule, and sets [`Pull::checked_reader`].
    fn judge_pull(&self, core: &Core, pull: &mut Pull, request: PullRequest, peer: &Connection) -> Verdict {
        pull.checked_reader = None;
        let unchecked = Verdict::Serve { commit: request.commit };
        let queue =
            GroupQueue { group: &pull.group.group_name, topic: &pull.queue.topic, queue_id: pull.queue.queue_id };
        // Tools choose their offsets.
        if names::is_system_group(queue.group) {
            return unchecked;
        }

        let reader = reader_of(peer, queue);
        let now_ms = core.now_ms();
        let judged = self.with_checks(|Checks { loss, ledger }| {
            let facts = loss.facts(queue, request.kind, pull.progress.consumed(), now_ms)?;
            ledger.judge(reader, |evidence| rules::pull(facts, evidence, request))
        });
        let Some(verdict) = judged else { return unchecked };

        if matches!(verdict, Verdict::Serve { .. }) {
            pull.checked_reader = Some(reader);
        }
        verdict
    }

    /// Returns the offset to store for a commit.
    pub(crate) fn check_commit(&self, core: &Core, queue: GroupQueue<'_>, offset: i64, peer: &Connection) -> i64 {
        if !self.is_checking() || core.is_slave() {
            return offset;
        }
        // A gateway pulls as a tool, and commits for its sessions.
        if names::is_system_group(queue.group) || names::is_lmq(queue.group) {
            return offset;
        }

        let reader = reader_of(peer, queue);
        let rule = if peer.listener() == VIP_LISTENER { rules::vip_commit } else { rules::commit };
        let stored = core.offsets.get(queue.group, queue.topic, queue.queue_id);
        let now_ms = core.now_ms();
        let believed = self.with_checks(|Checks { loss, ledger }| {
            let facts = loss.facts(queue, ConsumerKind::Retrying, stored, now_ms)?;
            ledger.judge(reader, |evidence| rule(facts, evidence, offset))
        });
        believed.unwrap_or(offset)
    }

    /// Records up to which offset a response to a served pull lets its client continue.
    #[cold]
    pub(super) fn note_told(&self, reader: ReaderId, offset: i64) {
        self.update_ledger(|ledger| ledger.note_told(reader, offset));
    }

    /// Records a query for the group's offset, with which a member takes over a queue.
    pub(crate) fn note_query(&self, queue: GroupQueue<'_>, peer: &Connection) {
        self.update_ledger(|ledger| ledger.note_query(reader_of(peer, queue)));
    }

    /// Records that the group's clients are told to start over at this offset.
    pub(crate) fn note_reset(&self, queue: GroupQueue<'_>, offset: i64) {
        self.update_ledger(|ledger| ledger.note_reset(queue, offset));
    }

    /// Records a query for the end of a queue or for the offset at a time, which precedes every seek.
    pub(crate) fn note_seek(&self, core: &Core, topic: &str, queue_id: i32, peer: &Connection) {
        if !self.is_checking() {
            return;
        }

        let is_static = core.topics.mappings.get(topic).is_some();
        let sought = if is_static { Sought::topic(topic) } else { Sought::queue(topic, queue_id) };
        self.update_ledger(|ledger| ledger.note_sought(peer.id(), sought));
    }

    /// Records a query for the statistics of a group or a topic, from which tools take the offsets that they commit.
    pub(crate) fn note_tool(&self, peer: &Connection) {
        self.update_ledger(|ledger| ledger.note_sought(peer.id(), Sought::AnyTopic));
    }

    /// Forgets a connection that has closed.
    pub(crate) fn closed(&self, connection_id: u64) {
        self.update_ledger(|ledger| ledger.forget(connection_id));
    }

    /// Ends the checks when their time is up.
    pub(super) fn expire(&self, now_ms: i64) {
        let mut checks = self.checks.lock();
        let _expired = checks.take_if(|checks| checks.loss.has_expired(now_ms));
        self.is_checking.store(checks.is_some(), Ordering::Release);
        // I/O threads must not wait while a large table is freed.
        drop(checks);
    }

    fn with_checks<T>(&self, judge: impl FnOnce(&mut Checks) -> Option<T>) -> Option<T> {
        let mut checks = self.checks.lock();
        judge(checks.as_mut()?)
    }

    fn update_ledger(&self, update: impl FnOnce(&mut Ledger)) {
        if !self.is_checking() {
            return;
        }

        let mut checks = self.checks.lock();
        if let Some(checks) = checks.as_mut() {
            update(&mut checks.ledger);
        }
    }
}

/// The loss with which a term would begin now: a new one, or that of an earlier term.
fn find_loss(core: &Core, missing: Missing) -> Option<Loss> {
    let earlier = Loss::load(core);
    if missing == Missing::Nothing {
        return earlier;
    }

    let mut loss = Loss::survey(core, missing == Missing::MessagesAndRetries);
    if let Some(earlier) = earlier {
        loss.include(&earlier);
    }
    Some(loss)
}

fn reader_of(peer: &Connection, queue: GroupQueue<'_>) -> ReaderId {
    ReaderId::new(peer.id(), peer.peer_addr().ip(), queue)
}

/// A broadcasting group is known as such only after a member's heartbeat. Until then, it merely has no stored offset.
fn kind_of(consumers: &Consumers, pull: &Pull) -> ConsumerKind {
    let group = consumers.clients.consumer_group(&pull.group.group_name);
    if group.is_some_and(|group| group.mode().message_model == MessageModel::Broadcasting) {
        return ConsumerKind::Broadcasting;
    }

    if pull.is_from_lite_consumer { ConsumerKind::LitePull } else { ConsumerKind::Retrying }
}
