//! Runs the plans against brokers that are only a record and some facts.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::standby::{StandbyState, StandbyStatus};

use super::cancel::{self, Cancel};
use super::command::Command;
use super::error::PlanError;
use super::obey::{Effect, Facts, Rejection, decide};
use super::plan::{Plan, plan};
use super::steps::Step;
use super::survey::{Broker, Contact, Survey};
use crate::identity::GroupId;
use crate::sides::record::{Promotion, Record};
use crate::sides::report::{Position, Report};

const MASTER: &str = "east-1";
const SLAVE: &str = "east-2";
const TARGET: &str = "west-1";
const SLAVE_ID: i64 = 2;
const POSITION: Position = Position { epoch: 1, log_end: 100, term_id: None, revision: 0 };

/// Two sides in controller mode. No controller changes the sync state set.
struct Sides(BTreeMap<&'static str, (Record, Facts)>);

impl Sides {
    fn new() -> Sides {
        let facts = Facts { has_peer: true, position: POSITION, ..Facts::default() };
        let of_master = Facts { is_leading: true, electable: BTreeSet::from([SLAVE_ID]), ..facts.clone() };
        let standby = Record { state: StandbyState::Standby, ..Record::default() };
        Sides(BTreeMap::from([
            (MASTER, (Record::default(), of_master)),
            (SLAVE, (Record::default(), facts.clone())),
            (TARGET, (standby, facts)),
        ]))
    }

    fn survey(&self) -> Survey {
        let brokers = self.0.iter().map(|(address, (record, facts))| {
            let report = Report {
                status: StandbyStatus { state: record.state, ..StandbyStatus::default() },
                promotion: record.promotion,
                awaits_first_term: record.first_term.is_some(),
                handover: record.handover.clone(),
                is_master: facts.is_leading,
                accepts_sends: facts.is_leading && !facts.is_paused,
                candidate_id: (*address == SLAVE).then_some(SLAVE_ID),
                peer_name_servers: vec!["peer".to_owned()],
                ..Report::default()
            };
            let contact = Contact::Report(Box::new(report));
            let is_on_this_side = *address == TARGET;
            Broker { address: (*address).to_owned(), is_on_this_side, own_id: None, peer_id: None, contact }
        });
        Survey { brokers: brokers.collect(), peer_groups: Some(BTreeSet::new()) }
    }

    fn send(&mut self, address: &str, command: &Command) -> Result<(), Rejection> {
        let (record, facts) = self.0.get_mut(address).unwrap();
        match decide(record.clone(), facts, command)? {
            Effect::Pause => facts.is_paused = true,
            Effect::Resume => facts.is_paused = false,
            Effect::Save(next) | Effect::SyncAndSave(next) => {
                *record = next;
                facts.is_leading = false;
                facts.is_paused = false;
            }
            _ => {}
        }
        Ok(())
    }

    fn take(&mut self, steps: &[Step]) {
        for step in steps {
            match step {
                Step::Send(commands) => commands.iter().for_each(|(to, command)| self.send(to, command).unwrap()),
                Step::AwaitRestart(_) => {}
                Step::Serve { master, .. } => {
                    let (record, facts) = self.0.get_mut(master.as_str()).unwrap();
                    assert_eq!(record.state, StandbyState::Active);
                    record.first_term = None;
                    facts.is_leading = true;
                }
            }
            assert!(self.serving().len() <= 1);
        }
    }

    /// Pauses the master, and returns the steps that follow.
    fn begin(&mut self) -> Vec<Step> {
        let survey = self.survey();
        let Ok(Plan::Move(planned)) = plan(&survey, false) else { panic!("no switch is planned") };
        self.send(planned.source.address, &Command::Pause).unwrap();
        planned.after_pause(POSITION, 1)
    }

    fn serving(&self) -> Vec<&str> {
        let serving = self.0.iter().filter(|(_, (_, facts))| facts.is_leading && !facts.is_paused);
        serving.map(|(address, _)| *address).collect()
    }
}

#[test]
fn a_switch_is_canceled_after_each_step_until_its_target_serves() {
    let step_count = Sides::new().begin().len();
    for taken_count in 0..=step_count {
        let mut sides = Sides::new();
        let steps = sides.begin();
        sides.take(&steps[..taken_count]);

        match cancel::plan(&sides.survey(), 2) {
            Ok(Cancel::Resume { steps, .. } | Cancel::TakeBack { steps, .. }) => sides.take(&steps),
            Err(PlanError::Promoted) if taken_count == step_count => continue,
            other => panic!("{other:?} after {taken_count} steps"),
        }
        assert_eq!(sides.serving(), [MASTER]);

        // A tool that was only slow gets no further.
        let mut rest = steps[taken_count..].iter().flat_map(|step| match step {
            Step::Send(commands) => commands.as_slice(),
            Step::AwaitRestart(_) | Step::Serve { .. } => &[],
        });
        let _ = rest.try_for_each(|(address, command)| sides.send(address, command));
        assert_eq!(sides.0[TARGET].0.state, StandbyState::Standby);
        assert_eq!(sides.serving(), [MASTER]);
    }
}

#[test]
fn a_master_hands_over_only_if_each_electable_member_has_departed() {
    let mut sides = Sides::new();
    let steps = sides.begin();
    sides.take(&steps[..1]);
    let Step::Send(commands) = &steps[1] else { panic!("no handover follows") };

    sides.0.get_mut(MASTER).unwrap().1.electable.insert(3);
    assert_eq!(sides.send(MASTER, &commands[0].1), Err(Rejection::HasSlaves));
}

#[test]
fn a_successor_whose_log_has_grown_is_not_taken_back() {
    let mut sides = Sides::new();
    let steps = sides.begin();
    sides.take(&steps[..steps.len() - 1]);
    sides.0.get_mut(TARGET).unwrap().1.position.log_end += 1;

    let survey = sides.survey();
    let Ok(Cancel::TakeBack { steps, .. }) = cancel::plan(&survey, 2) else { panic!("nothing is taken back") };
    let Step::Send(commands) = &steps[0] else { panic!("the successor is not asked first") };
    assert_eq!(sides.send(TARGET, &commands[0].1), Err(Rejection::IsMaster));
}

#[test]
fn only_unexpired_messages_that_the_target_lacks_prevent_a_switch() {
    for lacks_only_expired in [false, true] {
        let mut survey = Sides::new().survey();
        let Some(Contact::Report(target)) = survey.brokers.last_mut().map(|broker| &mut broker.contact) else {
            panic!()
        };
        target.source_log_start = Some(0);
        target.log_start = 50;
        target.lacks_only_expired = lacks_only_expired;

        assert_eq!(plan(&survey, false).is_ok(), lacks_only_expired);
        assert!(plan(&survey, true).is_ok());
    }
}

/// A switch once paused the master of an unrelated group, which a second standby's mistyped key had added to the survey.
#[test]
fn no_command_goes_to_another_group() {
    let mut survey = Sides::new().survey();
    let mut unrelated = survey.brokers[0].clone();
    unrelated.address = "unrelated".to_owned();
    survey.brokers.push(unrelated);

    for broker in &mut survey.brokers {
        let Contact::Report(report) = &mut broker.contact else { panic!() };
        let is_of_other_group = broker.address == "unrelated";
        report.position = POSITION;
        report.group_id = Some(GroupId(is_of_other_group.into()));
        report.promotion = Promotion { number: is_of_other_group.into(), at_ms: 0 };
    }

    for error in [plan(&survey, false).err(), cancel::plan(&survey, 1).err()] {
        assert!(
            matches!(&error, Some(PlanError::OtherGroup { unrelated, .. }) if unrelated == "unrelated"),
            "{error:?}"
        );
    }
    survey.brokers.pop();
    assert!(matches!(plan(&survey, false), Ok(Plan::Move(_))));
}

#[test]
fn a_side_is_not_detached_between_a_handover_and_its_promotion() {
    let mut sides = Sides::new();
    let steps = sides.begin();
    assert!(sides.survey().check_no_handover().is_ok());

    sides.take(&steps[..2]);
    assert!(matches!(sides.survey().check_no_handover(), Err(PlanError::UnfinishedSwitch(former)) if former == MASTER));
}

#[test]
fn a_master_that_has_missed_a_failover_has_a_successor() {
    let mut sides = Sides::new();
    let successor_of = |sides: &Sides, address: &str| {
        let survey = sides.survey();
        survey.successor_of(survey.report_of(address).unwrap()).map(|successor| successor.address.to_owned())
    };
    assert_eq!(successor_of(&sides, MASTER), None);

    let (record, facts) = sides.0.get_mut(TARGET).unwrap();
    *record = Record { promotion: Promotion::default().next(1), ..Record::default() };
    facts.is_leading = true;
    assert_eq!(successor_of(&sides, MASTER).as_deref(), Some(TARGET));
    assert_eq!(successor_of(&sides, TARGET), None);
}
