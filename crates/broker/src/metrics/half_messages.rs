//! The open transactions by topic. A half message's real topic must be read from its record, so the topics that one
//! scrape has used are kept for the next.

use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use raptormq_metrics::{Metric, Snapshot};
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;

use crate::broker::Broker;
use crate::core::term::MasterTerm;
use crate::metadata::names;

const HALF_MESSAGES: Metric = Metric::gauge("rocketmq_half_messages", "Half messages without commit or rollback.");
/// Half messages that are not read within this time are counted under the half topic.
const READ_TIME_MAX: Duration = Duration::from_secs(1);
/// The number of half messages whose topics are kept, in 6 MiB.
const KNOWN_COUNT_MAX: usize = 1 << 18;

#[derive(Default)]
pub(super) struct HalfMessages {
    /// The term in which the topics were read. As a slave, the broker may have truncated its log since.
    term: Option<Arc<MasterTerm>>,
    /// Queue offsets, in ascending order, and their topics.
    known: Vec<(i64, Arc<str>)>,
}

impl HalfMessages {
    pub(super) fn collect(&mut self, broker: &Broker, out: &mut Snapshot) {
        let last_term = std::mem::replace(&mut self.term, broker.core.role.master.get());
        if last_term.is_none_or(|term| term.is_over()) {
            self.known = Vec::new();
        }
        let Some(transactions) = broker.deferred.transactions.current.get() else { return };
        let deadline = Instant::now() + READ_TIME_MAX;
        let read = |offset| (Instant::now() < deadline).then(|| topic_of_half(broker, offset)).flatten();
        for (topic, count) in self.count(transactions.open(&broker.core.offsets), read) {
            out.add(HALF_MESSAGES, &[("topic", &topic)], count as f64);
        }
    }

    /// Counts the half messages at these ascending offsets by topic, and forgets all others.
    fn count(
        &mut self,
        open: impl IntoIterator<Item = i64>,
        mut read: impl FnMut(i64) -> Option<String>,
    ) -> HashMap<Arc<str>, u64> {
        let before = std::mem::take(&mut self.known);
        let unread = Arc::<str>::from(names::TRANS_HALF_TOPIC);
        let mut counts = HashMap::default();
        for offset in open {
            let topic = match before.binary_search_by_key(&offset, |(known, _)| *known) {
                Ok(at) => Some(Arc::clone(&before[at].1)),
                Err(_) => read(offset).map(Arc::from),
            };
            let is_kept = topic.is_some() && self.known.len() < KNOWN_COUNT_MAX;
            let entry = counts.entry(topic.unwrap_or_else(|| Arc::clone(&unread)));
            if is_kept {
                self.known.push((offset, Arc::clone(entry.key())));
            }
            *entry.or_default() += 1;
        }
        counts
    }
}

fn topic_of_half(broker: &Broker, offset: i64) -> Option<String> {
    let log_offset = broker.core.store.log_offset_of(&broker.deferred.transactions.half, offset).ok()??;
    let record = broker.core.store.local_record(log_offset).ok()?;
    Properties(&RecordView::parse(&record).ok()?.properties()).get(name::REAL_TOPIC).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrape_reads_only_the_half_messages_that_the_last_one_has_not() {
        for end in [10, 1000] {
            let mut half_messages = HalfMessages::default();
            let counts = half_messages.count(0..end, |offset| (offset != 5).then(|| "T".to_owned()));
            assert_eq!((counts["T"], counts[names::TRANS_HALF_TOPIC]), (end as u64 - 1, 1));
            let counts = half_messages.count(1..=end, |_| Some("Read".to_owned()));
            assert_eq!((counts["T"], counts["Read"]), (end as u64 - 2, 2));
        }
    }
}
