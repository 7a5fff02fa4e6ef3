//! Raft's vote, log and state machine. They are saved together, so the disk always has a state that once was in memory.
//! Only what Raft promises to others is saved at once; the rest goes along with the next write.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::{
    Entry, EntryPayload, LogId, LogIdOptionExt as _, LogState, Membership, RaftLogReader, RaftSnapshotBuilder,
    StoredMembership,
};
use raptormq_protocol::collections::CollectTree;
use serde::{Deserialize, Serialize};

use super::Types;
use crate::dledger::election::Election;
use crate::dledger::state::Persister;
use crate::{Group, MemberId};

/// The end of a Raft log. No member votes for a candidate whose log is shorter than its own.
pub(crate) type LogEnd = Option<LogIdOf<Types>>;

pub(super) type Snapshot = SnapshotOf<Types, Option<Election>>;

/// All persistent Raft state.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct RaftState {
    vote: Option<VoteOf<Types>>,
    purged: LogEnd,
    log: BTreeMap<u64, EntryOf<Types>>,
    applied: Applied,
    snapshot: Option<Applied>,
}

/// The state machine after some entry.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Applied {
    pub(super) meta: SnapshotMetaOf<Types>,
    pub(super) election: Option<Election>,
}

impl Applied {
    pub(super) fn into_snapshot(self) -> Snapshot {
        Snapshot { meta: self.meta, snapshot: self.election }
    }
}

impl RaftState {
    /// The state that all members of a new group begin with: one entry, which names them.
    pub(crate) fn new(group: &Group) -> RaftState {
        let vote = VoteOf::<Types>::new_committed(0, 0);
        let voters = group.peers.iter().map(|peer| u64::from(peer.id)).collect_tree();
        let payload = EntryPayload::Membership(Membership::new_with_defaults(vec![voters], []));
        let entry = Entry { log_id: LogId::new(vote.leader_id, 0), payload };
        RaftState { vote: Some(vote), log: [(0, entry)].into(), ..RaftState::default() }
    }

    pub(crate) fn end(&self) -> LogEnd {
        self.last_entry().max(self.applied.meta.last_log_id)
    }

    /// The last election that was applied. A leader has applied all elections that were committed before it began to
    /// lead.
    pub(crate) fn election(&self) -> Option<Election> {
        self.applied.election
    }

    /// Keeps the higher vote and the longer log of the two.
    pub(crate) fn merge(&mut self, other: RaftState) {
        let vote = if other.vote > self.vote { other.vote } else { self.vote };
        if other.end() > self.end() {
            *self = other;
        }
        self.vote = vote;
    }

    /// Leaves this many terms unused, by voting for `me` after them.
    pub(crate) fn skip_terms(&mut self, count: u64, me: MemberId) {
        let term = self.vote.map_or(0, |vote| vote.leader_id.term);
        self.vote = Some(VoteOf::<Types>::new(term.saturating_add(count), me.into()));
    }

    fn last_entry(&self) -> LogEnd {
        self.log.last_key_value().map(|(_, entry)| entry.log_id).or(self.purged)
    }

    fn apply(&mut self, entry: EntryOf<Types>) -> Option<Election> {
        let Applied { meta, election } = &mut self.applied;
        meta.last_log_id = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(proposal) => *election = Some(proposal.apply_to(*election)),
            EntryPayload::Membership(voters) => meta.last_membership = StoredMembership::new(meta.last_log_id, voters),
        }
        *election
    }
}

#[derive(Clone)]
pub(super) struct Storage(pub Arc<Persister>);

impl Storage {
    fn with<T>(&self, work: impl FnOnce(&mut RaftState) -> T) -> T {
        self.0.with(|saved| work(&mut saved.raft))
    }
}

impl RaftLogReader<Types> for Storage {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        Ok(self.with(|raft| raft.log.values().filter(|entry| range.contains(&entry.log_id.index)).cloned().collect()))
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.with(|raft| raft.vote))
    }
}

impl RaftLogStorage<Types> for Storage {
    type LogReader = Storage;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(self.with(|raft| LogState { last_purged_log_id: raft.purged, last_log_id: raft.last_entry() }))
    }

    async fn get_log_reader(&mut self) -> Storage {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.with(|raft| raft.vote = Some(*vote));
        self.0.save().await;
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
        I::IntoIter: Send,
    {
        self.with(|raft| raft.log.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry))));
        self.0.save().await;
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: LogEnd) -> io::Result<()> {
        self.with(|raft| raft.log.retain(|index, _| *index < last.next_index()));
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        self.with(|raft| {
            raft.log.retain(|index, _| *index > last.index);
            raft.purged = Some(last);
        });
        Ok(())
    }
}

impl RaftStateMachine<Types> for Storage {
    type SnapshotData = Option<Election>;
    type SnapshotBuilder = Storage;

    async fn applied_state(&mut self) -> io::Result<(LogEnd, StoredMembershipOf<Types>)> {
        Ok(self.with(|raft| (raft.applied.meta.last_log_id, raft.applied.meta.last_membership.clone())))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let state = self.with(|raft| raft.apply(entry));
            if let Some(responder) = responder {
                responder.send(state);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Storage {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, election: Option<Election>) -> io::Result<()> {
        self.with(|raft| {
            raft.applied = Applied { meta: meta.clone(), election };
            raft.snapshot = Some(raft.applied.clone());
        });
        self.0.save().await;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.with(|raft| raft.snapshot.clone()).map(Applied::into_snapshot))
    }
}

impl RaftSnapshotBuilder<Types> for Storage {
    type SnapshotData = Option<Election>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(self.with(|raft| raft.snapshot.insert(raft.applied.clone()).clone()).into_snapshot())
    }
}

#[cfg(test)]
mod tests {
    use openraft::StorageError;
    use openraft::testing::log::{StoreBuilder, Suite};
    use serde_json::{Value, json};

    use super::*;
    use crate::dledger::consensus::{RaftCall, Transport, start};
    use crate::dledger::state::PersistentState;
    use crate::{BoxFuture, Disk};

    struct Blank;

    fn group() -> Group {
        Group::parse("g", "n0-a:1", "n0", "").unwrap()
    }

    impl Disk for Blank {
        fn write(&self, content: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
            assert_eq!(serde_json::to_vec(&PersistentState::parse(&group(), &content).unwrap()).unwrap(), content);
            Box::pin(async { Ok(()) })
        }
    }

    impl Transport for Blank {
        fn send(&self, _: MemberId, _: RaftCall) -> BoxFuture<'_, io::Result<Vec<u8>>> {
            Box::pin(std::future::pending())
        }
    }

    impl StoreBuilder<Types, Storage, Storage> for Blank {
        async fn build(&self) -> Result<((), Storage, Storage), StorageError<Types>> {
            let storage = Storage(Arc::new(Persister::new(PersistentState::new(&group()), Arc::new(Blank))));
            storage.with(|raft| *raft = RaftState::default());
            Ok(((), storage.clone(), storage))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn passes_the_suite_of_openraft() {
        Suite::test_all(Blank).await.unwrap();
    }

    /// The controllers' messages and state consist of the same types.
    #[tokio::test(start_paused = true)]
    async fn messages_and_state_have_the_released_forms() {
        let ((), storage, _) = Blank.build().await.unwrap();
        let follower = start(0, storage.0.clone(), Arc::new(Blank)).await.unwrap();
        let respond = async |request: Value| -> Value {
            let call = RaftCall::deserialize(&request).unwrap();
            assert_eq!(json!(call), request);
            serde_json::from_slice(&follower.respond(call).await.unwrap()).unwrap()
        };
        let leader = |term: u64| json!({ "term": term, "node_id": term });
        let vote = |term: u64, committed: bool| json!({ "leader_id": leader(term), "committed": committed });
        let id = |term: u64, index: u64| json!({ "leader_id": leader(term), "index": index });
        let members = json!({ "configs": [[0, 1, 2]], "nodes": { "0": {}, "1": {}, "2": {} } });
        let first = json!({ "log_id": id(0, 0), "payload": { "Membership": members } });
        let second = json!({ "log_id": id(1, 1), "payload": "Blank" });
        let append = |previous: Value, entries: Value| {
            json!({ "Append": {
                "vote": vote(1, true), "prev_log_id": previous, "entries": entries, "leader_commit": null,
            } })
        };
        assert_eq!(respond(append(Value::Null, json!([first, second]))).await, "Success");
        assert_eq!(respond(append(id(1, 5), json!([]))).await, "Conflict");
        assert_eq!(storage.with(|raft| json!(raft))["log"], json!({ "0": first, "1": second }));

        // The first leader's lease is running, but only the candidate's log decides.
        for (last, is_granted, after) in [(id(0, 0), false, vote(1, true)), (id(1, 1), true, vote(2, false))] {
            let request = json!({ "vote": vote(2, false), "last_log_id": last, "leadership_transfer": true });
            let expected = json!({ "vote": after, "vote_granted": is_granted, "last_log_id": id(1, 1) });
            assert_eq!(respond(json!({ "Vote": request })).await, expected);
        }
        assert_eq!(respond(append(id(1, 1), json!([]))).await, json!({ "HigherVote": vote(2, false) }));

        let membership = json!({ "log_id": id(0, 0), "membership": members });
        let meta = json!({ "last_log_id": id(2, 9), "last_membership": membership, "snapshot_id": "" });
        let applied = json!({ "meta": meta, "election": null });
        assert_eq!(respond(json!({ "Snapshot": [vote(2, true), applied] })).await, json!({ "vote": vote(2, true) }));
        let stored = storage.with(|raft| json!(raft));
        assert_eq!([&stored["vote"], &stored["applied"]], [&vote(2, true), &applied]);
    }

    #[test]
    fn a_merge_keeps_the_higher_vote_and_the_longer_log() {
        let voter = RaftState { vote: Some(VoteOf::<Types>::new(9, 1)), ..RaftState::default() };
        let holder = RaftState::new(&group());
        for (mut merged, other) in [(voter.clone(), holder.clone()), (holder.clone(), voter.clone())] {
            merged.merge(other);
            assert_eq!((merged.vote, merged.end()), (voter.vote, holder.end()));
        }
    }
}
