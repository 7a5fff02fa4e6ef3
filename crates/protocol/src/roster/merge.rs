//! Recognizes a member that returns, and combines the rosters of several name servers.

use std::cmp::Reverse;

use super::{Forgotten, Group, MASTER_ID, Member, Roster};
use crate::route::ClusterInfo;

impl Roster {
    /// The running brokers of a name server that keeps no roster.
    pub fn of_running(cluster: ClusterInfo, now_ms: i64) -> Roster {
        let mut roster = Roster { now_ms, ..Roster::default() };
        for (name, brokers) in cluster.broker_addr_table {
            let mut group = Group { name: name.clone(), cluster: brokers.cluster, ..Group::default() };
            for (broker_id, address) in brokers.broker_addrs {
                group.members.push(Member { address, broker_id, ..Member::default() });
            }
            roster.groups.insert(name, group);
        }
        roster
    }

    /// Converts all times to the reader's clock, which showed `now_ms` when the response arrived.
    pub fn convert_times(&mut self, now_ms: i64) {
        let offset_ms = now_ms.saturating_sub(self.now_ms);
        self.now_ms = now_ms;
        for forgotten in &mut self.forgotten {
            forgotten.at_ms = forgotten.at_ms.saturating_add(offset_ms);
        }
        for group in self.groups.values_mut() {
            group.no_master_since_ms = group.no_master_since_ms.map(|ms| ms.saturating_add(offset_ms));
            for member in &mut group.members {
                member.registered_ms = member.registered_ms.saturating_add(offset_ms);
                member.down_since_ms = member.down_since_ms.map(|ms| ms.saturating_add(offset_ms));
            }
        }
    }

    /// Combines rosters whose times are on one clock.
    ///
    /// A member is running if any name server says so. A stopped member is listed if any name server remembers it,
    /// unless it was forgotten after its last registration. So an empty name server changes nothing.
    pub fn merge(mut rosters: Vec<Roster>) -> Roster {
        let mut merged = Roster::default();
        for roster in &mut rosters {
            merged.now_ms = merged.now_ms.max(roster.now_ms);
            merged.is_kept |= roster.is_kept;
            merged.forgotten.append(&mut roster.forgotten);
        }

        let mut views = Vec::new();
        for mut roster in rosters {
            for forgotten in &merged.forgotten {
                if let Some(group) = roster.groups.get_mut(&forgotten.group) {
                    group.members.retain(|member| !forgotten.covers(member));
                }
            }
            views.extend(roster.groups.into_values().filter(|group| !group.members.is_empty()));
        }

        // The most recent view of a group comes first, and the older views add what it lacks.
        views.sort_by_key(|view| Reverse(view.members.iter().map(Member::recency).max()));
        for view in views {
            if let Some(group) = merged.groups.get_mut(&view.name) {
                group.add_view(view);
            } else {
                merged.groups.insert(view.name.clone(), view);
            }
        }

        for group in merged.groups.values_mut() {
            group.note_master(merged.now_ms);
        }
        merged
    }
}

impl Group {
    /// The position of the entry that `member` continues.
    ///
    /// A member is recognized by its identity, then by its address, and then by its broker id. Without identities, an
    /// unknown broker is finally taken for the former master, or for a member that is only presumed down.
    pub fn position_of(&self, member: &Member) -> Option<usize> {
        position_among(&self.members, member, self.master().is_some())
    }

    /// Updates [`Group::no_master_since_ms`] after the members have changed.
    pub fn note_master(&mut self, now_ms: i64) {
        if self.master().is_some() {
            self.no_master_since_ms = None;
        } else if self.no_master_since_ms.is_none() {
            self.no_master_since_ms = Some(now_ms);
        }
    }

    /// Adds another name server's view of this group.
    fn add_view(&mut self, mut view: Group) {
        self.is_drained |= view.is_drained;
        self.has_unlisted_topics |= view.has_unlisted_topics;
        self.topics.append(&mut view.topics);
        // A name server that has restarted noticed the master's absence later than the others.
        self.no_master_since_ms = self.no_master_since_ms.into_iter().chain(view.no_master_since_ms).min();

        // Each entry has at most one counterpart. The strongest matches go first, so that no guess takes theirs.
        let has_master = self.master().is_some() || view.master().is_some();
        let mut unmatched = std::mem::take(&mut self.members);
        view.members
            .sort_by_key(|member| Reverse(unmatched.iter().map(|known| compare(known, member, has_master)).max()));
        for member in view.members {
            let Some(position) = position_among(&unmatched, &member, has_master) else {
                self.members.push(member);
                continue;
            };
            let known = unmatched.remove(position);
            self.members.push(if member.recency() > known.recency() { member } else { known });
        }
        self.members.append(&mut unmatched);
    }
}

/// Why two entries are taken for the same member, from the weakest reason to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    /// A member without an identity may have changed its address and its id while a name server was down.
    MissedChange,
    FormerMaster,
    BrokerId,
    Address,
    Identity,
    IdentityAndAddress,
}

fn position_among(members: &[Member], member: &Member, has_master: bool) -> Option<usize> {
    let mut best = None;
    for (position, known) in members.iter().enumerate() {
        if let Some(reason) = compare(known, member, has_master) {
            best = best.max(Some((reason, known.recency(), position)));
        }
    }
    best.map(|(_, _, position)| position)
}

fn compare(known: &Member, member: &Member, has_master: bool) -> Option<Match> {
    let both_have_identities = known.identity.is_some() && member.identity.is_some();
    let has_same_identity = both_have_identities && known.identity == member.identity;
    let has_same_id = known.broker_id == member.broker_id;
    if known.address == member.address {
        return Some(if has_same_identity { Match::IdentityAndAddress } else { Match::Address });
    }
    // Members whose disks were cloned from one image can share an identity.
    if known.is_running() && member.is_running() && !(has_same_identity && has_same_id) {
        return None;
    }

    if has_same_identity {
        Some(Match::Identity)
    } else if has_same_id {
        Some(Match::BrokerId)
    } else if has_master && !both_have_identities && (known.is_stopped_master() || member.is_stopped_master()) {
        Some(Match::FormerMaster)
    } else if !both_have_identities && (known.may_have_become(member) || member.may_have_become(known)) {
        Some(Match::MissedChange)
    } else {
        None
    }
}

impl Member {
    fn may_have_become(&self, other: &Member) -> bool {
        self.is_presumed_down && other.is_running()
    }

    fn is_stopped_master(&self) -> bool {
        !self.is_running() && self.broker_id == MASTER_ID
    }

    /// Orders reports about a member: a running member first, and then by the last event that the name server has seen.
    fn recency(&self) -> (bool, i64) {
        match self.down_since_ms {
            Some(since_ms) if !self.is_presumed_down => (false, since_ms),
            _ => (self.is_running(), self.registered_ms),
        }
    }
}

impl Forgotten {
    /// Whether this record removes a member of its group.
    pub fn covers(&self, member: &Member) -> bool {
        let is_selected = self.address.as_ref().is_none_or(|address| *address == member.address);
        is_selected && !member.is_running() && member.registered_ms <= self.at_ms
    }
}
