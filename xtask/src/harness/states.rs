//! At the end of a schedule, compares what the brokers report about a sample of messages with the ledger. Only clear
//! contradictions count: "unknown" is always allowed, and messages from before a loss are left out.

use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::MessageStateRequestHeader;
use raptormq_protocol::state::{Audience, CopyReport, DeliveryState, StoredCopy};
use raptormq_remoting::Request;

use super::ledger::{Allowance, GroupRecord, Loses, Message};
use super::oracle::{Kind, Violation};
use super::stage::Stage;
use super::workload::{group_name, message_id, topic_name};

const SAMPLE_COUNT: usize = 48;

pub(super) fn check(stage: &Stage) {
    let load = &stage.load;
    let numbers: Vec<usize> = {
        let ledger = load.ledger.lock();
        let losses =
            ledger.allowances.iter().filter(|allowance| allowance.loses != Loses::Nothing || allowance.loses_index);
        let last_loss = losses.map(Allowance::end).max();
        // Nobody has waited for a message whose send failed, so it may be between two attempts.
        let is_settled = |message: &Message| message.acknowledged.is_some() && Some(message.sent) > last_loss;
        (0..ledger.messages.len()).filter(|number| is_settled(&ledger.messages[*number])).collect()
    };
    let mut checked = 0;
    for number in numbers.iter().copied().step_by(numbers.len().div_ceil(SAMPLE_COUNT).max(1)) {
        let (topic, groups) = {
            let ledger = load.ledger.lock();
            let dead = ledger.groups.iter().map(|record| record.dead_letters.contains(&number));
            (ledger.messages[number].topic, Vec::from_iter(dead))
        };
        let Some(copies) = copies(stage, topic, number) else { continue };
        checked += 1;
        // The ledger is read after the report, so it has every delivery that led to it.
        let ledger = &mut *load.ledger.lock();
        for (group, is_dead) in
            groups.into_iter().enumerate().filter(|(group, _)| load.workload.consumers[*group].topic == topic)
        {
            let is_processed = is_processed(&ledger.groups[group], number);
            if let Some(problem) = contradiction(&copies, &group_name(group), is_processed, is_dead) {
                let (consumer, history) = (load.workload.describe(group), ledger.history(number, group));
                ledger.report(Violation::new(Kind::Misreported, format!("{consumer}: {problem}\n    {history}")));
            }
        }
    }
    stage.log(&format!("checked the states of {checked} messages"));
}

/// The copies at all masters. `None` if a report is missing or incomplete, or no index has the original.
fn copies(stage: &Stage, topic: usize, number: usize) -> Option<Vec<StoredCopy>> {
    let (topic, id) = (topic_name(topic), message_id(number));
    let header = MessageStateRequestHeader { topic: &topic, unique_key: Some(&id), log_offset: None, group: None };
    let mut copies = Vec::new();
    for replicas in &stage.brokers {
        let response =
            replicas.call(replicas.master, Request::new(RequestCode::QUERY_MESSAGE_STATE).header(&header))?;
        let report: CopyReport = serde_json::from_slice(&response.body).ok()?;
        copies.extend((!report.is_truncated).then_some(report.copies)?);
    }
    copies.iter().any(|copy| copy.topic == topic).then_some(copies)
}

fn is_processed(record: &GroupRecord, number: usize) -> bool {
    record.deliveries.get(&number).into_iter().flatten().any(|delivery| delivery.handling.is_success())
}

fn contradiction(copies: &[StoredCopy], group: &str, is_processed: bool, is_dead: bool) -> Option<&'static str> {
    let states: Vec<DeliveryState> = copies.iter().filter_map(|copy| Some(copy.readings.get(group)?.state)).collect();
    let has_failed = copies.iter().any(|copy| copy.audience.group() == Some(group));
    let has_dead_letter = copies.iter().any(|copy| copy.audience == Audience::DeadLetter(group.to_owned()));
    if states.contains(&DeliveryState::Filtered) {
        Some("reported as filtered out, but the group subscribes to everything")
    } else if states == [DeliveryState::Consumed] && !has_failed && !is_processed {
        Some("reported as consumed, but no consumer processed it")
    } else if is_dead && !has_dead_letter {
        Some("its dead letter is not reported")
    } else {
        None
    }
}
