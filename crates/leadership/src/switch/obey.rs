//! What a broker does on each [`Command`].

use std::collections::BTreeSet;

use raptormq_protocol::route::MASTER_ID;
use raptormq_protocol::standby::StandbyState::{self, Active, Detached, Detaching, Replaced, Standby};

use super::command::Command;
use crate::sides::record::{AssignedRole, FirstTerm, Handover, MemberRole, Promotion, Record};
use crate::sides::report::Position;

/// By how much a promotion raises the epoch. The old side may elect further masters before it learns of the promotion,
/// and name servers must still prefer the new side's.
const EPOCH_GAP: i32 = 1000;

/// What a broker knows of itself when a command arrives, besides its [`Record`].
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Whether `peerNamesrvAddr` is set.
    pub has_peer: bool,
    /// Whether the broker is the master, or its store has begun a term.
    pub is_leading: bool,
    /// Whether the master is still in a pause that [`Command::Pause`] has begun.
    pub is_paused: bool,
    /// How far the broker is.
    pub position: Position,
    /// At a master in controller mode: whether a slave is connected.
    pub has_elected_slaves: bool,
    /// At a master in controller mode: the other members of the sync state set.
    pub electable: BTreeSet<i64>,
    /// The latest epoch for which the store is fenced.
    pub fenced_epoch: i32,
    /// Whether the roles are configured, and the configuration names a slave.
    pub is_configured_slave: bool,
    /// Whether the broker has seen other brokers of its group on its own side.
    pub has_fellows: bool,
    /// Why a promotion would lose data, or leave a master that accepts nothing.
    pub why_unpromotable: Option<String>,
}

/// What the broker must do before it responds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The command was carried out before.
    Nothing,
    /// Begin or extend the pause. That fails unless the broker is a serving or paused master.
    Pause,
    /// End the pause, if there is one.
    Resume,
    /// Look at both sides now.
    Look,
    /// Fail unless a controller accepts the broker's account.
    CheckControllers,
    /// Begin or end the wait for the stop of RocketMQ's master.
    AwaitSourceStop(bool),
    /// Extend that wait, unless it has ended.
    KeepAwaiting,
    /// Remember that the source's log has reached this offset.
    NoteSourceEnd(i64),
    /// Replace the record, and restart if its state has changed.
    Save(Record),
    /// Like `Save`, after a sync of the log, of which the other side may be left without a copy.
    SyncAndSave(Record),
}

/// Why a command has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The command does not apply in this state.
    #[error("this broker is {0}")]
    State(StandbyState),
    /// The broker may have accepted sends.
    #[error("this broker is the master")]
    IsMaster,
    /// `peerNamesrvAddr` is empty.
    #[error("peerNamesrvAddr is not set at this broker, so it could not follow the other side; set it")]
    NoPeer,
    /// The successor may lack records.
    #[error("this master is not paused, or has stored more since its pause")]
    Moved,
    /// The broker tries again for a moment, because a slave that has become a standby needs time to disconnect.
    #[error(
        "this master still has a slave that its controllers could elect; check that the controllers run, and repeat the \
         command"
    )]
    HasSlaves,
    /// The standby lacks records.
    #[error("this standby's commit log ends at offset {log_end}, and must reach {log_end_min}")]
    Behind {
        /// Where the standby's log ends.
        log_end: i64,
        /// Where the source's does.
        log_end_min: i64,
    },
    /// Only an empty store can found a group.
    #[error("this broker's store is not empty")]
    NotEmpty,
    /// The command's promotion is too early.
    #[error("this broker knows of a later promotion")]
    Outdated,
    /// See [`Facts::why_unpromotable`].
    #[error("this standby cannot be promoted: {0}")]
    Unpromotable(String),
}

/// Decides on a command.
///
/// # Errors
/// The command must change nothing.
pub fn decide(record: Record, facts: &Facts, command: &Command) -> Result<Effect, Rejection> {
    match *command {
        Command::Pause => {
            require(&record, &[Active])?;
            require_peer(facts)?;
            Ok(Effect::Pause)
        }
        Command::Resume => Ok(Effect::Resume),
        Command::Look => Ok(Effect::Look),
        Command::CheckControllers => Ok(Effect::CheckControllers),
        Command::StandBy => stand_by(&record, facts),
        Command::HandOver { ref successor, position, promotion, ref departed } => {
            let handover = Handover { successor: successor.clone(), log_end: position.log_end };
            if record.handover.as_ref() == Some(&handover) && record.promotion == promotion {
                return Ok(Effect::Nothing);
            }
            check_handover(&record, facts, position, promotion, departed)?;
            Ok(Effect::SyncAndSave(Record { state: Standby, promotion, handover: Some(handover), ..Record::default() }))
        }
        Command::Promote { promotion, .. } | Command::Detach { promotion, .. }
            if record.state.is_member() && record.promotion == promotion =>
        {
            Ok(Effect::Nothing)
        }
        Command::Promote { promotion, log_end_min, is_sync, is_failover, is_handed_over } => {
            require(&record, &[Standby, Replaced, Detaching])?;
            check_promotable(facts, log_end_min)?;
            let first_term = first_term(facts, is_handed_over);
            let promoted = promoted(&record, facts, promotion, is_sync, first_term)?;
            Ok(Effect::SyncAndSave(Record { registers_at_peer: true, has_failed_over: is_failover, ..promoted }))
        }
        Command::Detach { promotion, is_sync } => {
            require(&record, &[Detaching])?;
            // Production's consumers never read from a copy.
            let promoted = promoted(&record, facts, promotion, is_sync, first_term(facts, true))?;
            Ok(Effect::SyncAndSave(Record { state: Detached, ..promoted }))
        }
        Command::FoundGroup => {
            require(&record, &[Standby])?;
            if facts.position.log_end > 0 {
                return Err(Rejection::NotEmpty);
            }
            Ok(Effect::Save(Record { promotion: record.promotion, ..Record::default() }))
        }
        Command::AwaitSourceStop { is_set } => {
            require(&record, &[Standby])?;
            Ok(Effect::AwaitSourceStop(is_set))
        }
        Command::KeepAwaiting => Ok(Effect::KeepAwaiting),
        Command::NoteSourceEnd { log_end } => Ok(Effect::NoteSourceEnd(log_end)),
        Command::StepAside { promotion } => {
            require(&record, &[Active])?;
            if promotion <= record.promotion {
                return Err(Rejection::Outdated);
            }
            Ok(Effect::Save(Record { replaced_by: Some(promotion), ..record.replaced() }))
        }
        Command::Outrank { promotion, handover_end } => outrank(record, facts, promotion, handover_end),
        Command::StopCopying => {
            require(&record, &[Standby, Replaced, Detaching])?;
            let Record { promotion, has_trial_data, .. } = record;
            Ok(Effect::Save(Record { state: Detaching, promotion, has_trial_data, ..Record::default() }))
        }
        Command::LeaveCopy => {
            require(&record, &[Detached, Replaced])?;
            Ok(Effect::Save(record.replaced()))
        }
        Command::Rejoin { promotion } => {
            require(&record, &[Replaced, Detaching, Standby])?;
            let has_trial_data = record.has_trial_data;
            let rejoining = Record { state: Standby, promotion, is_rejoining: true, ..Record::default() };
            Ok(Effect::Save(Record { has_trial_data, ..rejoining }))
        }
    }
}

fn require(record: &Record, states: &[StandbyState]) -> Result<(), Rejection> {
    if states.contains(&record.state) { Ok(()) } else { Err(Rejection::State(record.state)) }
}

fn require_peer(facts: &Facts) -> Result<(), Rejection> {
    if facts.has_peer { Ok(()) } else { Err(Rejection::NoPeer) }
}

fn stand_by(record: &Record, facts: &Facts) -> Result<Effect, Rejection> {
    require(record, &[Active, Standby])?;
    require_peer(facts)?;
    if record.state == Standby {
        return Ok(Effect::Nothing);
    }
    if facts.is_leading {
        return Err(Rejection::IsMaster);
    }
    Ok(Effect::Save(Record { state: Standby, promotion: record.promotion, ..Record::default() }))
}

fn check_handover(
    record: &Record,
    facts: &Facts,
    position: Position,
    promotion: Promotion,
    departed: &BTreeSet<i64>,
) -> Result<(), Rejection> {
    require(record, &[Active])?;
    if promotion <= record.promotion {
        return Err(Rejection::Outdated);
    }
    if !facts.is_paused || facts.position != position {
        return Err(Rejection::Moved);
    }

    // The tool has made the slaves standbys, but only those that it has found. A broker is unlisted while it starts. A
    // standby takes part in no election, so the controllers need not have removed it from the sync state set.
    if facts.has_elected_slaves || !facts.electable.is_subset(departed) {
        return Err(Rejection::HasSlaves);
    }
    Ok(())
}

fn check_promotable(facts: &Facts, log_end_min: i64) -> Result<(), Rejection> {
    let log_end = facts.position.log_end;
    if log_end < log_end_min {
        return Err(Rejection::Behind { log_end, log_end_min });
    }

    match &facts.why_unpromotable {
        Some(reason) => Err(Rejection::Unpromotable(reason.clone())),
        None => Ok(()),
    }
}

fn first_term(facts: &Facts, is_lossless: bool) -> FirstTerm {
    FirstTerm { fence_epoch: facts.fenced_epoch.saturating_add(EPOCH_GAP), has_fellows: facts.has_fellows, is_lossless }
}

/// The state of the broker as the first master after a promotion.
fn promoted(
    record: &Record,
    facts: &Facts,
    promotion: Promotion,
    is_sync: bool,
    first_term: FirstTerm,
) -> Result<Record, Rejection> {
    if promotion < record.promotion {
        return Err(Rejection::Outdated);
    }

    let role = MemberRole { broker_id: MASTER_ID, is_sync };
    Ok(Record {
        state: Active,
        promotion,
        first_term: Some(first_term),
        assigned_role: facts.is_configured_slave.then_some(AssignedRole { role, is_configured_master: false }),
        ..Record::default()
    })
}

fn outrank(
    record: Record,
    facts: &Facts,
    promotion: Promotion,
    handover_end: Option<i64>,
) -> Result<Effect, Rejection> {
    if record.state == Standby {
        return Ok(Effect::Save(Record { promotion: promotion.max(record.promotion), ..record }));
    }

    require(&record, &[Active])?;
    if promotion <= record.promotion {
        return Err(Rejection::Outdated);
    }

    // A broker that could not record its first term may have served, so its log must prove that it has not.
    let has_served = facts.is_leading || record.first_term.is_none() || Some(facts.position.log_end) != handover_end;
    if has_served {
        return Err(Rejection::IsMaster);
    }
    Ok(Effect::Save(Record { state: Standby, promotion, ..Record::default() }))
}
