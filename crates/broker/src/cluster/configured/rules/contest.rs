//! Which of two running masters of one group stays.
//!
//! Both masters apply the same ranking to the same two reports, so they agree without a vote.

use super::{Log, Peer};
use crate::cluster::configured::report::{Report, Role};
use crate::metadata::lineage::history::{Branch, Origin};

/// The result of a contest, for the master that has examined the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster::configured) enum Outcome {
    /// The other master must step aside.
    Won,
    /// This master must step aside.
    Lost,
    /// Neither steps aside now. The masters are compared again while a name server names the other.
    Undecided,
}

/// The greater rank stays. The fields are compared in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// A master whose bucket makes it reject sends during its term has been replaced there.
    is_unfenced: bool,
    /// `None` at both masters if they have no common term.
    descent: Option<Descent>,
    /// Clients use the listed master, so a second broker that was given the same name by mistake does not displace it.
    is_listed: bool,
    log_end: i64,
    /// A random number, which breaks the last tie.
    term_id: Option<u64>,
}

/// What a master has done since the last common term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Descent {
    /// A master that is still in the common term has been succeeded.
    has_later_term: bool,
    /// A master that has written nothing in its own terms can follow the other without a fork.
    has_written: bool,
    /// A promotion is an operator's decision, and a restart is not.
    promotion_count: usize,
}

/// Decides between this master and another broker that a name server has named as the master.
pub(in crate::cluster::configured) fn contest(own: &Report, other: &Peer) -> Outcome {
    if !own.is_contender() || !other.report.is_contender() {
        return Outcome::Undecided;
    }
    if other.report.claim.is_none() {
        return contest_with_older(own, other);
    }

    // A report with the same last term may be this broker's own, from an earlier address that is still listed.
    if own.term_id() == other.report.term_id() {
        return Outcome::Undecided;
    }

    if displaces(own, &other.report) {
        return Outcome::Won;
    }
    if displaces(&other.report, own) {
        return Outcome::Lost;
    }
    Outcome::Undecided
}

/// RocketMQ and releases before 0.6.0 do not know the ranking, and cannot be told to step aside.
fn contest_with_older(own: &Report, other: &Peer) -> Outcome {
    // A master that waits applies the rules of its start instead.
    if !own.is_leading() {
        return Outcome::Undecided;
    }

    let is_rejected_everywhere = !own.is_listed() && other.has_other_messages();
    let continues_log = other.log == Log::Longer && own.parting(&other.report).is_none();
    if is_rejected_everywhere || continues_log || other.has_succeeded(own) || other.is_later_than(own) {
        return Outcome::Lost;
    }
    Outcome::Undecided
}

fn displaces(winner: &Report, loser: &Report) -> bool {
    // The group gains nothing from a winner that does not serve.
    if !winner.accepts_sends() {
        return false;
    }
    // A master that waits unlisted does no harm, and may be meant to take over when the other stops.
    if !loser.accepts_sends() && !loser.is_listed() {
        return false;
    }
    // The same holds beside an unrelated master that has no message yet.
    if winner.log_end() == 0 && winner.parting(loser).is_none() {
        return false;
    }
    rank(winner, loser) > rank(loser, winner)
}

/// Whether a master that has stepped aside may lead again, because its successor no longer does.
pub(in crate::cluster::configured) fn may_return(own: &Report, successor: &Peer) -> bool {
    if successor.report.role == Role::Slave {
        return successor.log != Log::Other && own.parting(&successor.report).is_some();
    }

    // Each has stepped aside for the other, which can happen if their ranks changed while they compared them.
    rank(own, &successor.report) > rank(&successor.report, own)
}

fn rank(master: &Report, other: &Report) -> Rank {
    Rank {
        is_unfenced: master.accepts_sends() || !master.is_leading(),
        descent: master.parting(other).map(|parting| descent(parting.own)),
        is_listed: master.is_listed(),
        log_end: master.log_end(),
        term_id: master.term_id(),
    }
}

fn descent(branch: Branch<'_>) -> Descent {
    let origins = branch.terms.iter().map(|term| term.origin);
    let promotions = origins.filter(|origin| matches!(origin, Origin::Promotion | Origin::PromotionAfterCrash));
    Descent {
        has_later_term: !branch.terms.is_empty(),
        has_written: branch.has_written,
        promotion_count: promotions.count(),
    }
}
