//! Limits what a batch becomes in the store. Each of its messages gets a copy of the header's properties, and with them
//! their keys and LMQs. The batch is measured before anything is built, so a rejection costs no memory and creates no LMQ.

use std::collections::HashSet;

use raptormq_protocol::lite;
use raptormq_protocol::message::batch;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RECORD_BYTES_MIN;
use raptormq_protocol::names::is_lmq;
use raptormq_store::{NewMessage, PutError};

use super::client_properties::illegal;
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::handlers::turn::Turn;

/// The limits apply to each such part of a body, so they grow with `maxMessageSize`.
const PART_BYTES: usize = 4 << 20;
/// Java's `autoBatch` puts the keys of all its sending threads into the header. This allows 1,500 with the longest one.
const STORED_BYTES_MAX: usize = 48 << 20;
/// The limit on the keys and LMQ names of all messages. Each becomes an entry of the index or of a queue.
const ENTRIES_MAX: usize = 1_000_000;
/// The limit on different LMQs, which may all be new. Unlike a lite topic, each has its own file.
const LMQS_MAX: usize = 20_000;
/// `%LMQ%`, a character and a comma.
const LMQ_NAME_BYTES_MIN: usize = 7;
/// The longest offset in an LMQ, with its comma.
const LMQ_OFFSET_BYTES: usize = 20;
/// An empty message in a batch.
const MESSAGE_BYTES_MIN: usize = 22;

/// Rejects a batch that exceeds a limit. `common` is as in [`raptormq_store::NewBatch`].
#[inline]
pub(super) fn check(broker: &Broker, turn: &Turn, topic: &str, common: &NewMessage<'_>) -> Result<(), Failure> {
    let count_max = common.body.len() / MESSAGE_BYTES_MIN;
    let property_bytes_max = count_max * common.properties[0].len() + common.body.len();
    if property_bytes_max <= uncounted_bytes_max(broker) {
        return Ok(());
    }
    check_large(broker, turn, topic, common)
        .inspect_err(|_| broker.stats.counters.count_rejected(&PutError::MessageIllegal))
}

/// A batch with up to this many bytes of the producer's properties cannot have too many entries or LMQs.
fn uncounted_bytes_max(broker: &Broker) -> usize {
    if broker.core.topics.is_lmq_enabled { LMQS_MAX * LMQ_NAME_BYTES_MIN } else { ENTRIES_MAX }
}

#[cold]
fn check_large(broker: &Broker, turn: &Turn, topic: &str, common: &NewMessage<'_>) -> Result<(), Failure> {
    // The store rejects a body that is too long or malformed.
    if common.body.len() > broker.core.settings().store.max_message_size as usize {
        return Ok(());
    }
    let header = common.properties[0];
    let shared_property_bytes: usize = common.properties.iter().map(|piece| piece.len()).sum();
    let shared_bytes = RECORD_BYTES_MIN + topic.len() + shared_property_bytes;
    let mut count = 0;
    let mut stored_bytes = 0;
    let mut property_bytes = 0;
    for (message, own) in batch::decode_bytes(common.body).map_while(Result::ok) {
        count += 1;
        stored_bytes += shared_bytes + message.body.len() + own.len();
        property_bytes += header.len() + own.len();
    }
    if property_bytes > uncounted_bytes_max(broker) {
        stored_bytes += LMQ_OFFSET_BYTES * check_entries(header, common.body)?;
    }
    within(common.body, stored_bytes, STORED_BYTES_MAX, "bytes when it is stored")?;
    // Growing step by step would take twice the memory. The margin is for IPv6 addresses and what the store adds.
    turn.begin();
    turn.staging.borrow_mut().reserve(count, stored_bytes + stored_bytes / 2);
    Ok(())
}

/// Checks the keys and LMQs of a batch. Returns the number of LMQ names in all its messages.
fn check_entries(header: &str, body: &[u8]) -> Result<usize, Failure> {
    let mut lmqs = HashSet::new();
    let shared = Entries::default().replaced_by(header, &mut lmqs);
    let mut total = Entries::default();
    for (_, own) in batch::decode_bytes(body).map_while(Result::ok) {
        let entries = shared.replaced_by(&String::from_utf8_lossy(own), &mut lmqs);
        total.key_count += entries.key_count;
        total.name_count += entries.name_count;
        within(body, total.key_count + total.name_count, ENTRIES_MAX, "keys and LMQ names")?;
        within(body, lmqs.len(), LMQS_MAX, "different LMQs")?;
    }
    Ok(total.name_count)
}

/// The keys and the LMQ names of messages.
#[derive(Clone, Copy, Default)]
struct Entries {
    key_count: usize,
    name_count: usize,
}

impl Entries {
    /// Applies the properties in `text`, and adds the LMQs that they name to `lmqs`.
    fn replaced_by(mut self, text: &str, lmqs: &mut HashSet<String>) -> Entries {
        for (property, value) in Properties(text).iter() {
            match property {
                name::KEYS => self.key_count = value.split(' ').count(),
                name::INNER_MULTI_DISPATCH => {
                    self.name_count = value.split(',').count();
                    let has_file = |name: &&str| is_lmq(name) && lite::split_queue_name(name).is_none();
                    lmqs.extend(value.split(',').filter(has_file).map(str::to_owned));
                }
                _ => {}
            }
        }
        self
    }
}

fn within(body: &[u8], count: usize, part_max: usize, unit: &str) -> Result<(), Failure> {
    let max = part_max * body.len().div_ceil(PART_BYTES);
    if count <= max {
        return Ok(());
    }
    Err(illegal(format!(
        "the batch has at least {count} {unit}, which exceeds the limit of {max}; split it, or shorten the properties in \
         its header, which count for each message"
    )))
}
