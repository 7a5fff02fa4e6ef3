//! The topic on which the preset `previews` compares the console's previews with their effects, and its ledger.
//!
//! The topic is at the first broker name. Like the [archive](super::archive), it starts with messages of several days
//! ago. No client runs in the background, so the ledger knows exactly what each [`group`] has consumed.

pub(super) mod group;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{PullMessageRequestHeader, SendMessageRequestHeaderV2, SendMessageResponseHeader};
use raptormq_protocol::message::MessageExt;
use raptormq_remoting::Request;
use raptormq_testkit::peer::{pull_header, send_header};

use self::group::Group;
use super::replicas::Replicas;
use super::workload::remoting::decode;
use super::workload::{body, message_id, number_of};
use super::{until, witness};

pub(super) const TOPIC: &str = "previewed";
pub(super) const QUEUE_COUNT: usize = 2;
/// How many messages [`PreviewLedger::send_batch`] adds to each queue.
pub(super) const BATCH_COUNT: usize = 4;
/// The prefix of the groups that collect dead letters from the start, so that a restore leaves a gap among those.
pub(super) const FAILING_GROUPS: &str = "failing";

/// Messages, by their numbers.
pub(super) type Numbers = BTreeSet<usize>;

#[derive(Default)]
pub(super) struct PreviewLedger {
    /// A message's number is its index.
    pub(super) messages: Vec<Stored>,
    /// By group.
    pub(super) dead_letters: BTreeMap<String, Numbers>,
}

#[derive(Clone, Copy)]
pub(super) struct Stored {
    pub(super) queue: usize,
    pub(super) offset: i64,
    pub(super) age_hours: u64,
    log_offset: i64,
}

impl PreviewLedger {
    /// Sends messages while the brokers' clocks are `age_hours` behind.
    pub(super) fn send_batch(&mut self, replicas: &mut Replicas, age_hours: u64) -> Result<()> {
        for queue in (0..QUEUE_COUNT).cycle().take(QUEUE_COUNT * BATCH_COUNT) {
            let number = self.messages.len();
            let properties = format!("UNIQ_KEY\u{1}{}\u{2}", message_id(number));
            let header = SendMessageRequestHeaderV2 {
                queue_id: queue as i32,
                properties: Some(&properties),
                born_timestamp: hours_ago_ms(age_hours)?,
                ..send_header(witness::GROUP, TOPIC)
            };
            let request = Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body(body(number));
            let response = replicas.command(&request)?;
            let SendMessageResponseHeader { msg_id, queue_offset, .. } = response.header()?;
            let log_offset = u128::from_str_radix(msg_id, 16)? as i64;
            self.messages.push(Stored { queue, offset: queue_offset, age_hours, log_offset });
        }
        ensure!(read_topic(replicas)?.len() <= self.messages.len(), "a repeated send was stored twice in {TOPIC}");
        Ok(())
    }

    /// Sends new messages, and makes the last of each queue a dead letter of all [`FAILING_GROUPS`].
    pub(super) fn add_dead_letters(&mut self, replicas: &mut Replicas) -> Result<()> {
        self.send_batch(replicas, 0)?;
        for group in Group::create_all(replicas, FAILING_GROUPS)? {
            for number in self.messages.len() - QUEUE_COUNT..self.messages.len() {
                group.send_back(replicas, self.messages[number], group::DEAD_LETTER_LEVEL)?;
                self.dead_letters.entry(group.name.clone()).or_default().insert(number);
            }
        }
        Ok(())
    }

    pub(super) fn select(&self, condition: impl Fn(&Stored) -> bool) -> Numbers {
        (0..self.messages.len()).filter(|number| condition(&self.messages[*number])).collect()
    }

    /// The messages that a consumer gets if it starts at these offsets.
    pub(super) fn starting_at(&self, offsets: [i64; QUEUE_COUNT]) -> Numbers {
        self.select(|message| message.offset >= offsets[message.queue])
    }
}

pub(super) fn hours_ago_ms(hours: u64) -> Result<i64> {
    Ok(std::time::UNIX_EPOCH.elapsed()?.as_millis() as i64 - hours as i64 * 3_600_000)
}

/// The numbers of all readable messages.
pub(super) fn read_topic(replicas: &mut Replicas) -> Result<Vec<usize>> {
    let mut numbers = Vec::new();
    for queue_id in 0..QUEUE_COUNT as i32 {
        let mut header = PullMessageRequestHeader { queue_id, ..pull_header(witness::GROUP, TOPIC) };
        numbers.extend(pull_to_end(replicas, &mut header)?);
    }
    Ok(numbers)
}

/// Follows the broker's next offsets as a client does, and leaves the last one in `header`.
fn pull_to_end(replicas: &mut Replicas, header: &mut PullMessageRequestHeader<'_>) -> Result<Vec<usize>> {
    let mut numbers = Vec::new();
    until(&format!("{} reads {} to its end", header.consumer_group, header.topic), || {
        let request = Request::new(RequestCode::PULL_MESSAGE).header(&*header);
        let Some(response) = replicas.call_master(request) else { return Ok(None) };
        numbers.extend(numbers_of(&decode(&response).context("the response has no valid records")?)?);

        let previous = header.queue_offset;
        header.queue_offset = witness::next_offset(&response).unwrap_or(previous);
        Ok((response.code == ResponseCode::PULL_NOT_FOUND && header.queue_offset == previous).then_some(()))
    })?;
    Ok(numbers)
}

fn numbers_of(messages: &[MessageExt]) -> Result<Vec<usize>> {
    messages.iter().map(|message| number_of(&message.body).context("a message was never sent")).collect()
}
