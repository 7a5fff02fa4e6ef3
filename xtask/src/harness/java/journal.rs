//! What the Java clients have sent and processed, and the rules for it.
//!
//! The main rule is that a message is delivered if it matches the filter of every live member of a group. The journal
//! decides who must receive a message when the message is sent.

use std::collections::BTreeMap;
use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use crate::harness::ledger::Time;

/// A message has one of these as its tag, and in the property `color`.
pub(super) const TAGS: [&str; 4] = ["red", "green", "blue", "white"];

/// A set of [`TAGS`], with one bit for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::harness) struct Filter(pub(super) u8);

impl Filter {
    pub(super) const ALL: Filter = Filter((1 << TAGS.len()) - 1);

    pub(super) fn intersection(self, other: Filter) -> Filter {
        Filter(self.0 & other.0)
    }

    pub(super) fn tags(self) -> Vec<&'static str> {
        (0..TAGS.len()).filter(|bit| self.0 & (1 << bit) != 0).map(|bit| TAGS[bit]).collect()
    }
}

/// Its text is the client's instance name. A newer member sorts last, so it gets no queue if there are too few.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MemberId {
    pub(super) group: usize,
    pub(super) serial: usize,
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:03}", self.group, self.serial)
    }
}

impl FromStr for MemberId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<MemberId, ParseIntError> {
        let (group, serial) = text.split_once('-').unwrap_or_default();
        Ok(MemberId { group: group.parse()?, serial: serial.parse()? })
    }
}

/// Who must process a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Recipient {
    AnyMemberOf(usize),
    Broadcaster(MemberId),
}

impl Recipient {
    pub(super) fn group(self) -> usize {
        match self {
            Recipient::AnyMemberOf(group) => group,
            Recipient::Broadcaster(member) => member.group,
        }
    }

    fn includes(self, member: MemberId) -> bool {
        self == Recipient::AnyMemberOf(member.group) || self == Recipient::Broadcaster(member)
    }
}

#[derive(Default)]
pub(super) struct Journal {
    pub(super) is_sending: bool,
    /// Which of the next messages each recipient must process.
    pub(super) expected: BTreeMap<Recipient, Filter>,
    /// A message's number is its index.
    pub(super) messages: Vec<Message>,
}

pub(super) struct Message {
    tag: &'static str,
    pub(super) sent: Time,
    pub(super) outcome: Outcome,
    recipients: Vec<Recipient>,
    pub(super) deliveries: Vec<Delivery>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Pending,
    Acknowledged {
        at: Time,
        queue: String,
    },
    /// The send timed out, or its status is not `SEND_OK`.
    Unconfirmed,
    Failed {
        at: Time,
        error: String,
    },
}

pub(super) struct Delivery {
    pub(super) member: MemberId,
    pub(super) at: Time,
    pub(super) queue: String,
}

impl Message {
    pub(super) fn is_acknowledged(&self) -> bool {
        matches!(self.outcome, Outcome::Acknowledged { .. })
    }

    fn first_delivery(&self, recipient: Recipient) -> Option<&Delivery> {
        self.deliveries.iter().find(|delivery| recipient.includes(delivery.member))
    }
}

impl Journal {
    /// Records a send, and returns the message's number. Returns `None` while the producers are paused.
    pub(super) fn begin_send(&mut self, now: Time, tag: &'static str) -> Option<usize> {
        if !self.is_sending {
            return None;
        }

        let matching = self.expected.iter().filter(|(_, filter)| filter.tags().contains(&tag));
        let recipients = matching.map(|(recipient, _)| *recipient).collect();
        self.messages.push(Message { tag, sent: now, outcome: Outcome::Pending, recipients, deliveries: Vec::new() });
        Some(self.messages.len() - 1)
    }

    pub(super) fn message(&mut self, number: &str) -> Option<&mut Message> {
        self.messages.get_mut(number.parse::<usize>().ok()?)
    }

    /// The acknowledged messages among the first `count` that each recipient must still process.
    pub(super) fn missing(&self, count: usize) -> BTreeMap<Recipient, Vec<usize>> {
        let mut missing: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (number, message) in self.messages[..count].iter().enumerate() {
            for recipient in &message.recipients {
                if message.is_acknowledged() && message.first_delivery(*recipient).is_none() {
                    missing.entry(*recipient).or_default().push(number);
                }
            }
        }
        missing
    }

    /// Finds a message, and a later message of its queue that the same member processed first. Repeats do not count.
    pub(super) fn find_reordered(&self, group: usize) -> Option<(usize, usize)> {
        let recipient = Recipient::AnyMemberOf(group);
        for (number, message) in self.messages.iter().enumerate() {
            let Outcome::Acknowledged { at: acknowledged, queue } = &message.outcome else { continue };
            let Some(delivery) = message.first_delivery(recipient) else { continue };
            if !message.recipients.contains(&recipient) {
                continue;
            }

            for (later_number, later) in self.messages.iter().enumerate().skip(number + 1) {
                let Some(other) = later.first_delivery(recipient) else { continue };
                let is_stored_later = later.sent > *acknowledged && other.queue == *queue;
                if is_stored_later && other.member == delivery.member && other.at < delivery.at {
                    return Some((number, later_number));
                }
            }
        }
        None
    }

    /// One line about a message's send.
    pub(super) fn describe(&self, number: usize) -> String {
        let Message { tag, sent, outcome, .. } = &self.messages[number];
        format!("#{number} {tag}, sent {sent:.2?}, {outcome:.2?}")
    }
}

impl fmt::Display for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, message) in self.messages.iter().enumerate() {
            write!(f, "{}", self.describe(number))?;
            for Delivery { member, at, .. } in &message.deliveries {
                write!(f, "; {at:.2?} to {member}")?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: MemberId = MemberId { group: 0, serial: 0 };
    const SECOND: MemberId = MemberId { group: 0, serial: 1 };

    /// Acknowledged messages of one queue, one with each tag. The recipients expect the first two.
    fn journal(recipients: &[Recipient]) -> Journal {
        let expected = recipients.iter().map(|recipient| (*recipient, Filter(0b11))).collect();
        let mut journal = Journal { is_sending: true, expected, messages: Vec::new() };
        for (number, tag) in TAGS.into_iter().enumerate() {
            let at = Time::from_secs(number as u64);
            journal.begin_send(at, tag);
            journal.messages[number].outcome = Outcome::Acknowledged { at, queue: String::new() };
        }
        journal
    }

    fn deliver(journal: &mut Journal, member: MemberId, numbers: &[usize]) {
        for (second, number) in (10..).zip(numbers) {
            let delivery = Delivery { member, at: Time::from_secs(second), queue: String::new() };
            journal.messages[*number].deliveries.push(delivery);
        }
    }

    #[test]
    fn a_group_misses_only_acknowledged_messages_that_match() {
        let mut journal = journal(&[Recipient::AnyMemberOf(0)]);
        deliver(&mut journal, SECOND, &[0]);
        assert_eq!(journal.missing(4), BTreeMap::from([(Recipient::AnyMemberOf(0), vec![1])]));

        journal.messages[1].outcome = Outcome::Unconfirmed;
        assert!(journal.missing(4).is_empty());
    }

    #[test]
    fn each_broadcaster_needs_its_own_delivery() {
        let mut journal = journal(&[FIRST, SECOND].map(Recipient::Broadcaster));
        deliver(&mut journal, FIRST, &[0, 1]);
        assert_eq!(journal.missing(4), BTreeMap::from([(Recipient::Broadcaster(SECOND), vec![0, 1])]));
    }

    #[test]
    fn only_first_deliveries_must_be_in_order() {
        for (numbers, expected) in [([0, 1, 0], None), ([1, 0, 1], Some((0, 1)))] {
            let mut journal = journal(&[Recipient::AnyMemberOf(0)]);
            deliver(&mut journal, FIRST, &numbers);
            assert_eq!(journal.find_reordered(0), expected);
        }
    }
}
