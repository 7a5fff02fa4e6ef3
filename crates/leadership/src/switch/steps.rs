//! The order in which a switch changes the brokers.

use super::command::Command;
use super::survey::{Reporter, Survey};
use crate::sides::record::Promotion;
use crate::sides::report::{Position, Report};

/// The tool carries out one step after the other. If one fails, the tool [cancels](super::cancel) the switch.
#[derive(Clone, Debug)]
pub enum Step {
    /// Send each command to its address, all at once, and wait for the responses.
    Send(Vec<(String, Command)>),
    /// Wait until the broker at this address has restarted in its new state.
    AwaitRestart(String),
    /// Wait until a broker accepts sends, and its `fellows` have become its slaves. While it
    /// [awaits its first term](Report::awaits_first_term), have its controllers elect it.
    Serve {
        /// The address of the broker.
        master: String,
        /// The addresses of the other brokers of its side.
        fellows: Vec<String>,
    },
}

/// A switch from a running master of RaptorMQ.
///
/// The tool waits until the standbys have a [small lag](has_small_lag), and sends [`Command::Pause`] to the `source`. It
/// waits until the `target` has the source's position, and then takes the steps of [`Move::after_pause`].
#[derive(Clone, Copy, Debug)]
pub struct Move<'a> {
    /// The other side's master.
    pub source: Reporter<'a>,
    /// The standby that replaces it.
    pub target: Reporter<'a>,
    pub(super) survey: &'a Survey,
}

impl Move<'_> {
    /// The steps for a target that has reached this `position` of the paused source.
    pub fn after_pause(&self, position: Position, now_ms: i64) -> Vec<Step> {
        let Move { source, target, survey } = *self;
        let promotion = survey.next_promotion(now_ms);

        let slaves = Vec::from_iter(survey.members_there().filter(|member| member.address != source.address));
        let stand_by = slaves.iter().map(|slave| (slave.address.to_owned(), Command::StandBy)).collect();
        let departed = slaves.iter().filter_map(|slave| slave.report.candidate_id).collect();
        let hand_over = Command::HandOver { successor: target.address.to_owned(), position, promotion, departed };

        let mut steps = vec![Step::Send(stand_by), Step::send(source.address, hand_over)];
        steps.extend(promote(survey, target.address, position.log_end, promotion, SourceEnd::HandedOver));
        steps
    }
}

impl Step {
    pub(super) fn send(address: &str, command: Command) -> Step {
        Step::Send(vec![(address.to_owned(), command)])
    }

    pub(super) fn serve<'a>(master: &str, side: impl Iterator<Item = Reporter<'a>>) -> Step {
        let fellows = side.map(|broker| broker.address.to_owned()).filter(|address| address != master).collect();
        Step::Serve { master: master.to_owned(), fellows }
    }
}

/// How the source of a switch has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceEnd {
    /// It has recorded its successor, and the end of its log.
    HandedOver,
    /// It runs RocketMQ, and an operator has stopped it.
    Stopped,
}

/// The steps that promote a standby of this side, which has all of its source's log up to `log_end_min`.
pub fn promote(survey: &Survey, address: &str, log_end_min: i64, promotion: Promotion, end: SourceEnd) -> Vec<Step> {
    let is_sync = is_sync(survey.this_side());
    let is_handed_over = end == SourceEnd::HandedOver;
    let command = Command::Promote { promotion, log_end_min, is_sync, is_failover: false, is_handed_over };
    vec![Step::send(address, command), finish(survey, address)]
}

/// The last step of every promotion on this side.
pub fn finish(survey: &Survey, address: &str) -> Step {
    Step::serve(address, survey.this_side())
}

/// Whether the configured master among these brokers is a `SYNC_MASTER`.
pub fn is_sync<'a>(mut brokers: impl Iterator<Item = Reporter<'a>>) -> bool {
    brokers.any(|broker| broker.report.configured_role.is_sync)
}

/// Whether a standby would catch up within a short pause of its source.
pub fn has_small_lag(standby: &Report) -> bool {
    const LAG_MS_MAX: u64 = 1500;
    const LAG_BYTES_MAX: u64 = 256 << 10;

    let status = &standby.status;
    status.lag_bytes.is_some_and(|lag_bytes| lag_bytes <= LAG_BYTES_MAX)
        || status.lag_ms.is_some_and(|lag_ms| lag_ms <= LAG_MS_MAX)
}
