//! Whether a master may lead, and what a slave does with records that its master lacks. No clock or socket is used.

#[cfg(test)]
mod tests;

use super::report::{Report, Role};
use crate::metadata::lineage::history::{Origin, Parting};

/// The longest tail that a slave saves without an operator: the default of `haMaxGapNotInSync`.
pub(super) const TAIL_BYTES_MAX: i64 = 256 << 20;

/// Another broker of the group.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) address: String,
    pub(super) report: Report,
    pub(super) log: Log,
    /// The [guess](super::legacy) whether its messages are the later ones, if either broker has no history.
    pub(super) seems_later: Option<bool>,
}

/// How a peer's log compares with this one, by their records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Log {
    Same,
    /// It is a part of this one.
    Shorter,
    /// It continues this one.
    Longer,
    /// Neither is shown to be a part of the other.
    Other,
}

#[derive(Debug)]
pub(super) enum Verdict<'a> {
    Lead,
    CopyFrom(&'a Peer),
    /// This broker has crashed, and has not heard its slaves.
    AwaitSlave,
    /// This store is empty, and that slave's is not.
    Empty(&'a Peer),
    /// That slave has later messages, which cannot be appended to this log.
    Outdated(&'a Peer),
    /// That master runs with other messages, or already leads this log.
    StepAside(&'a Peer),
}

/// Which tables a master has after copying from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tables {
    /// Its own. If the peer has other changes, it saves them before it follows.
    Own,
    /// The peer's, which include all of its changes.
    Theirs,
    /// The peer's, with what has changed here since the peer's [base](crate::tables::merge::Base).
    Merged { has_changes: bool },
}

/// Decides for a master that has not begun its term, or has appended nothing in it.
pub(super) fn decide<'a>(own: &Report, peers: &'a [Peer], awaits_slave: bool) -> Verdict<'a> {
    let is_slave = |peer: &&Peer| peer.report.role == Role::Slave;
    let leads_log = |peer: &Peer| peer.report.is_leading() && own.parting(&peer.report).is_some();
    if let Some(master) = peers.iter().find(|peer| !is_slave(peer) && (peer.has_other_messages() || leads_log(peer))) {
        return Verdict::StepAside(master);
    }
    let slaves = || peers.iter().filter(is_slave);
    let sources = slaves().filter(|peer| has_more(own, &peer.report, peer.log));
    let rank = |Peer { report, .. }: &&Peer| (report.log_end(), report.history.position.revision, report.is_author);
    match (sources.max_by_key(rank), slaves().find(|peer| peer.is_later_than(own))) {
        // It would lack the users, and all that is older than the slave's log.
        (Some(slave), _) if own.log_end() == 0 && slave.log == Log::Longer && own.parting(&slave.report).is_none() => {
            Verdict::Empty(slave)
        }
        (Some(slave), _) if slave.report.log_start <= own.log_end() => Verdict::CopyFrom(slave),
        (Some(slave), _) | (None, Some(slave)) => Verdict::Outdated(slave),
        (None, None) if awaits_slave => Verdict::AwaitSlave,
        (None, None) => Verdict::Lead,
    }
}

/// Whether a master can get records or later tables from a slave.
pub(super) fn has_more(master: &Report, slave: &Report, log: Log) -> bool {
    log == Log::Longer || log != Log::Other && tables(master, slave) != Tables::Own
}

pub(super) fn tables(own: &Report, peer: &Report) -> Tables {
    let Some(parting) = own.parting(peer) else { return Tables::Own };
    let Parting { own: mine, other, .. } = parting;
    let has_base = other.terms.first().is_some_and(|term| Some(term.id) == peer.base_term_id);
    // Of two terms without a record or a change, the one that is about to continue has the current offsets.
    let is_later = other.has_changes || other.has_written || mine.terms.is_empty() && !other.terms.is_empty();
    match mine.has_changes {
        _ if mine.has_written || !is_later => Tables::Own,
        has_changes if has_base && own.is_author => Tables::Merged { has_changes },
        false => Tables::Theirs,
        true => Tables::Own,
    }
}

/// The records of a slave that its master lacks.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Tail {
    pub(super) start: i64,
    /// The id of the master's term that began without them.
    pub(super) term_id: u64,
    /// Why only an operator may have the slave give them up.
    pub(super) objection: Option<&'static str>,
}

/// For a slave whose log has diverged. `None` if the histories do not show where.
pub(super) fn tail(own: &Report, master: &Report) -> Option<Tail> {
    let Parting { common, own: mine, other } = own.parting(master)?;
    let start = common.log_end;
    let cutting = other.terms.iter().find(|term| term.start.log_end == start);
    let shared = &master.history.terms[..master.history.terms.len() - other.terms.len()];
    let first = shared.iter().rposition(|term| term.start.log_end <= start).unwrap_or(0);
    let origin = cutting.map(|term| term.origin);
    // The only slave of a synchronous master has all that was acknowledged.
    let is_unacknowledged = own.is_author && own.slave_count <= 1 && origin == Some(Origin::Promotion);
    let may_be_promised = shared[first..].iter().any(|term| term.is_sync) && !is_unacknowledged;
    let objection = match origin {
        _ if mine.has_written => Some("both have been extended by masters that did not know of each other"),
        None | Some(Origin::Restart | Origin::Restore) => Some("the master's store seems to be an older copy"),
        _ if start == 0 => Some("the master began with an empty log"),
        _ if may_be_promised && origin != Some(Origin::Forced) => Some("a SYNC_MASTER may have acknowledged them"),
        _ if own.log_end() - start > TAIL_BYTES_MAX => Some("they exceed 256 MiB"),
        _ => None,
    };
    let term_id = cutting.or(master.history.terms.last())?.id;
    (own.log_start..own.log_end()).contains(&start).then_some(Tail { start, term_id, objection })
}

/// For a slave whose log ends before its master's begins: whether that master has had all of it, and deleted it.
pub(super) fn has_expired(own: &Report, master: &Report) -> bool {
    own.parting(master).is_some_and(|Parting { common, other, .. }| {
        let is_same_store = other.terms.iter().all(|term| matches!(term.origin, Origin::Restart | Origin::Crash));
        common.log_end == own.log_end() && is_same_store
    })
}

impl Report {
    pub(super) fn parting<'a>(&'a self, other: &'a Report) -> Option<Parting<'a>> {
        self.history.parting(&other.history)
    }
}

impl Peer {
    /// An earlier address of this broker may still be listed, and has the same log.
    pub(super) fn has_other_messages(&self) -> bool {
        self.report.log_end() > 0 && self.log != Log::Same
    }

    /// Whether it leads a term that descends from this broker's last one. It may have no record yet, because producers
    /// keep their routes for a while. Two masters cannot both find this.
    pub(super) fn has_succeeded(&self, own: &Report) -> bool {
        let parting = own.parting(&self.report);
        self.report.is_leading() && parting.is_some_and(|it| it.own.terms.is_empty() && it.is_other_later())
    }

    /// Whether it has records that this log lacks, from a later term.
    pub(super) fn is_later_than(&self, own: &Report) -> bool {
        let descends = || own.parting(&self.report).is_some_and(|it| it.is_other_later() && it.other.has_written);
        matches!(self.log, Log::Longer | Log::Other) && self.seems_later.unwrap_or_else(descends)
    }
}
