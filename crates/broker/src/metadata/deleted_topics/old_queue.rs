//! Who in one group may still have an offset of a deleted queue.
//!
//! Most groups have one offset for each queue. Each member of a broadcasting group has its own, and returns separately.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// No further member of a broadcasting group is awaited once this many have returned.
const RETURNED_MAX: usize = 16_384;
/// How far the offset that a member has saved can lie below its last pull from the deleted queue. Java's consumers pull
/// at most this far ahead of their oldest unfinished message.
const SAVED_OFFSET_SPAN: i64 = 2000;

/// A queue of a deleted topic, as one group read it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct OldQueue {
    /// The members of a broadcasting group that were connected, and have not returned; empty for other groups.
    client_ids: BTreeSet<String>,
    /// The members of a broadcasting group that have an offset of the new queue. Any other one may have been stopped
    /// during the deletion, so the queue stays listed until the deletion expires.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    returned_ids: BTreeSet<String>,
    /// The offset from which each member was first sent to the start. It lies below the end if the member was lagging.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    old_offsets: BTreeMap<String, i64>,
    /// The offset of the last pull of each returned member since this broker's start.
    #[serde(skip)]
    last_pulls: BTreeMap<String, i64>,
    /// The connections that have an offset of the new queue. Two running members can have one client id.
    #[serde(skip)]
    returned_connections: BTreeSet<u64>,
    /// The group broadcasts, and was [listed](super::DeletedTopics::list_broadcasters) after the deletion.
    #[serde(skip)]
    is_listed_late: bool,
    /// The end of the queue; 0 if a slave has only inferred the deletion, or if no member is awaited any more.
    pub(crate) max_offset: i64,
}

/// A member of a broadcasting group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Broadcaster<'a> {
    pub(crate) client_id: &'a str,
    pub(crate) connection_id: u64,
    /// A lite pull consumer saves its offset only when it receives a message.
    pub(crate) is_lite_pull: bool,
}

/// What a return to the new queue means for the persisted table.
#[derive(Clone, Copy, Debug)]
pub(super) enum Return {
    Unchanged,
    /// The queue stays listed for other members.
    Changed,
    /// The queue need not be listed any more.
    Complete,
}

impl OldQueue {
    pub(crate) fn new(client_ids: BTreeSet<String>, max_offset: i64) -> OldQueue {
        OldQueue { client_ids, max_offset, ..OldQueue::default() }
    }

    /// The queue of a broadcasting group that was not known at the deletion.
    pub(super) fn listed_late(max_offset: i64) -> OldQueue {
        OldQueue { is_listed_late: true, max_offset, ..OldQueue::default() }
    }

    /// The same queue, after a further deletion has replaced `earlier`.
    pub(super) fn replacing(self, earlier: &OldQueue) -> OldQueue {
        OldQueue { max_offset: earlier.max_offset.max(self.max_offset), ..self }
    }

    pub(super) fn is_broadcast(&self) -> bool {
        self.is_listed_late || !self.client_ids.is_empty() || !self.returned_ids.is_empty()
    }

    /// Whether an offset that both the deleted and the new queue have may be left over from the deleted queue.
    pub(super) fn may_be_old_offset(&self, puller: Puller<'_>, offset: i64) -> bool {
        if puller.connection_id().is_some_and(|id| self.returned_connections.contains(&id)) {
            return false;
        }

        match puller {
            Puller::Broadcaster(member) => {
                !self.returned_ids.contains(member.client_id) || self.has_relapsed(member, offset)
            }
            // It may have restarted with its old offset, so it gets messages twice rather than not at all.
            Puller::UnknownLitePull { .. } => true,
            // The group may have returned before it had sent a heartbeat or committed an offset.
            Puller::Group | Puller::Unknown { .. } if !self.is_broadcast() => self.returned_connections.is_empty(),
            Puller::Group => true,
            // A member that has reconnected gets messages twice rather than not at all, but not for three days.
            Puller::Unknown { .. } => !self.client_ids.is_empty() || self.returned_ids.is_empty(),
        }
    }

    /// Records that a member is sent to the start from this offset.
    pub(super) fn note_redirected(&mut self, member: Broadcaster<'_>, offset: i64) {
        if !self.returned_ids.contains(member.client_id) && self.old_offsets.len() < RETURNED_MAX {
            self.old_offsets.insert(member.client_id.to_owned(), offset);
        }
    }

    /// Records that the puller has this offset of the new queue.
    pub(super) fn note_returned(&mut self, puller: Puller<'_>, offset: i64) -> Return {
        match puller {
            Puller::Broadcaster(member) => self.note_member_returned(member, offset),
            Puller::UnknownLitePull { connection_id } => {
                self.note_connection_returned(connection_id);
                Return::Unchanged
            }
            Puller::Unknown { connection_id } if self.is_broadcast() => {
                if offset == 0 {
                    self.note_connection_returned(connection_id);
                }
                Return::Unchanged
            }
            Puller::Group | Puller::Unknown { .. } => self.note_group_returned(),
        }
    }

    /// Records that the whole group has an offset of the new queue.
    pub(super) fn note_group_returned(&mut self) -> Return {
        if !self.is_broadcast() {
            return Return::Complete;
        }

        // The next pull would list the group again if it were removed.
        self.await_nobody();
        Return::Changed
    }

    fn note_member_returned(&mut self, member: Broadcaster<'_>, offset: i64) -> Return {
        self.last_pulls.insert(member.client_id.to_owned(), offset);
        self.client_ids.remove(member.client_id);
        self.note_connection_returned(member.connection_id);

        if !self.returned_ids.insert(member.client_id.to_owned()) {
            return Return::Unchanged;
        }
        if self.returned_ids.len() >= RETURNED_MAX {
            self.await_nobody();
        }
        Return::Changed
    }

    fn note_connection_returned(&mut self, connection_id: u64) {
        self.returned_connections.insert(connection_id);
        if self.returned_connections.len() > RETURNED_MAX {
            self.returned_connections.pop_first();
        }
    }

    fn await_nobody(&mut self) {
        *self = OldQueue::default();
    }

    /// Whether a member that has returned pulls its old offset on a new connection. Some of Java's consumers keep that
    /// offset in their file until they have passed it in the new queue.
    fn has_relapsed(&self, member: Broadcaster<'_>, offset: i64) -> bool {
        let old_offset = self.old_offsets.get(member.client_id).copied().unwrap_or(self.max_offset);
        let old_positions = [old_offset, self.max_offset];
        let may_be_saved =
            old_positions.iter().any(|old| (old.saturating_sub(SAVED_OFFSET_SPAN)..=*old).contains(&offset));

        match self.last_pulls.get(member.client_id) {
            // With a filter, a lite pull consumer's saved offset can lie any distance below its last pull.
            Some(last_offset) => offset > *last_offset && (may_be_saved || member.is_lite_pull),
            None => old_positions.contains(&offset) || member.is_lite_pull,
        }
    }
}

/// Whose offset a pull has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Puller<'a> {
    /// That of the whole group.
    Group,
    /// That of one member.
    Broadcaster(Broadcaster<'a>),
    /// The connection has sent no heartbeat, so it can be either.
    Unknown { connection_id: u64 },
    /// Like `Unknown`, for a lite pull consumer whose group has no offset at the broker. With assigned queues, such a
    /// consumer pulls before its first heartbeat, and may be any member of a broadcasting group.
    UnknownLitePull { connection_id: u64 },
}

impl Puller<'_> {
    fn connection_id(self) -> Option<u64> {
        match self {
            Puller::Group => None,
            Puller::Broadcaster(member) => Some(member.connection_id),
            Puller::Unknown { connection_id } | Puller::UnknownLitePull { connection_id } => Some(connection_id),
        }
    }
}
