//! The steps of `raptormq standby` that a broker carries out: the body of CHANGE_STANDBY_STATE (29035).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::sides::record::Promotion;
use crate::sides::report::Position;

/// Each command can be repeated. The response has the broker's [report](crate::sides::report). The JSON form is released.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
#[expect(missing_docs, reason = "each variant explains its fields")]
pub enum Command {
    /// The master stops accepting sends, and appends what it has only in memory.
    Pause,
    /// The master ends that pause.
    Resume,
    /// A slave of a paused master becomes a standby.
    StandBy,
    /// A paused master becomes a standby, if it is still at the `position` that its `successor` has reached.
    HandOver {
        successor: String,
        position: Position,
        promotion: Promotion,
        /// In controller mode, the ids of the slaves that have become standbys during this pause.
        #[serde(default)]
        departed: BTreeSet<i64>,
    },
    /// A standby becomes the master of its side, if its log reaches `log_end_min`.
    Promote {
        promotion: Promotion,
        log_end_min: i64,
        /// Whether it becomes a `SYNC_MASTER`, if its configuration names a slave.
        is_sync: bool,
        is_failover: bool,
        /// Whether its source has recorded a handover at `log_end_min`, which RocketMQ cannot.
        #[serde(default)]
        is_handed_over: bool,
    },
    /// An empty standby becomes an ordinary member.
    FoundGroup,
    /// Begins or ends a standby's wait for the stop of RocketMQ's master.
    AwaitSourceStop { is_set: bool },
    /// Extends that wait, unless it has ended.
    KeepAwaiting,
    /// The tool has seen the source's log reach this offset. The standby remembers that for a repeated command.
    NoteSourceEnd { log_end: i64 },
    /// From the master with this promotion: an active broker with an earlier one stops serving.
    StepAside { promotion: Promotion },
    /// A standby rejects each promotion before this one. A promoted broker that has not served becomes such a standby.
    Outrank {
        promotion: Promotion,
        /// Where the log of such a promoted broker ends.
        handover_end: Option<i64>,
    },
    /// A standby stops copying, and reports that production must leave this side's name servers.
    StopCopying,
    /// A standby that has stopped copying becomes the master of an independent copy.
    Detach { promotion: Promotion, is_sync: bool },
    /// A member of a detached copy stops serving.
    LeaveCopy,
    /// The broker becomes a standby of the master with this promotion, and saves what that master lacks.
    Rejoin { promotion: Promotion },
    /// The broker looks at both sides now.
    Look,
    /// Changes nothing, and fails if the broker could not register with its controllers.
    CheckControllers,
}

impl Command {
    /// What the broker is asked to do, for its log.
    pub fn action(&self) -> &'static str {
        match self {
            Command::Pause => "pause for a switch",
            Command::Resume => "end its pause",
            Command::StandBy => "become a standby",
            Command::HandOver { .. } => "hand the group over to the other side",
            Command::Promote { .. } => "become the master of its side",
            Command::FoundGroup => "found a new group",
            Command::StepAside { .. } => "step aside for the promoted side",
            Command::AwaitSourceStop { is_set: true } | Command::KeepAwaiting => "wait for RocketMQ's master to stop",
            Command::AwaitSourceStop { is_set: false } | Command::Outrank { .. } => "give up a switch",
            Command::NoteSourceEnd { .. } => "note the end of its source's log",
            Command::StopCopying => "stop copying",
            Command::Detach { .. } => "become the master of an independent copy",
            Command::LeaveCopy => "leave its independent copy",
            Command::Rejoin { .. } => "rejoin as a standby",
            Command::Look => "look at both sides",
            Command::CheckControllers => "check its controllers",
        }
    }
}
