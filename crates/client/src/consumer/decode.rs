//! Splits a pull response into messages.

use std::ptr;
use std::sync::Arc;

use raptormq_protocol::header::PullMessageResponseHeader;
use raptormq_protocol::inner_batch;
use raptormq_protocol::message::batch::InnerMessage;
use raptormq_protocol::message::record::{RecordError, RecordView, body_crc};
use raptormq_protocol::message::{MessageExt, sys_flag};

use super::calls::{self, BODY_BYTES_MAX, Corrupt, Pull};
use crate::names;
use crate::view::MessageView;
use crate::view::chunker::Chunker;
use crate::view::encoded::Origin;

/// The messages of a response. Skips one whose body is corrupt or cannot be decompressed, because it would block the
/// queue and pulling it again would not help. Such a message is added to `corrupt`.
pub(super) fn messages(
    pull: &Pull<'_>,
    origin: Origin,
    header: &PullMessageResponseHeader,
    body: &[u8],
    corrupt: &mut Vec<Corrupt>,
) -> Result<Vec<MessageView>, RecordError> {
    let topic = pull.queue.topic.as_str();
    let is_retry = topic.starts_with(names::RETRY_PREFIX);
    let origin = Arc::new(origin);
    let mut decoder = Decoder { pull, header, origin: &origin, messages: Vec::new(), corrupt };
    let mut chunker = Chunker::new(body, &origin, None);
    let mut rest = body;
    while !rest.is_empty() {
        let record = RecordView::parse_after(rest, topic)?;
        // The messages of a retry topic or an LMQ each have a topic of their own. The parser returns `topic` itself if
        // the record's is equal.
        let is_plain = !is_retry && ptr::eq(record.topic, topic) && record.sys_flag & sys_flag::COMPRESSED == 0;
        if is_plain && !inner_batch::is_flagged(record.sys_flag) && body_crc(record.body) == record.body_crc {
            decoder.add_encoded(&mut chunker, rest, &record);
        } else {
            // Parsing it again lets the compiler omit the fields that the common case does not use.
            let record = RecordView::parse(rest)?;
            match is_plain.then(|| inner_batch::parts(&record)).flatten() {
                Some(parts) => decoder.add_batch(&record, parts),
                None => decoder.add_decoded(&record),
            }
        }
        rest = &rest[record.size..];
    }
    Ok(decoder.messages)
}

struct Decoder<'a> {
    pull: &'a Pull<'a>,
    header: &'a PullMessageResponseHeader,
    origin: &'a Arc<Origin>,
    messages: Vec<MessageView>,
    corrupt: &'a mut Vec<Corrupt>,
}

impl Decoder<'_> {
    /// Adds the message that extends from the start of `from` to the end of its properties.
    #[inline(always)]
    fn add_encoded(&mut self, chunker: &mut Chunker<'_>, from: &[u8], record: &RecordView<'_>) {
        let mut message = chunker.encode(from, record);
        message.queue_offset = self.logical(record.queue_offset);
        let is_static = self.header.offset_delta.is_some();
        if is_static {
            message.queue_id = self.pull.queue.queue_id;
        }
        self.messages.push(MessageView::encoded(message));
    }

    #[inline(never)]
    fn add_batch(&mut self, batch: &RecordView<'_>, parts: Vec<(InnerMessage<'_>, &[u8])>) {
        let shared = MessageExt::bare(&RecordView { properties_bytes: &[], ..*batch });
        let mut chunker = Chunker::new(batch.body, self.origin, Some(Arc::new(shared)));
        self.messages.reserve(parts.len());
        // Include each message's header, or a chunk would end just short of its last message.
        let mut start = batch.body;
        for (index, (InnerMessage { flag, body, .. }, properties_bytes)) in (0..).zip(parts) {
            let queue_offset = batch.queue_offset.saturating_add(index);
            // A pull that begins within a batch returns all of it.
            if self.logical(queue_offset) >= self.pull.offset {
                let record = RecordView { queue_offset, flag, body, properties_bytes, ..*batch };
                self.add_encoded(&mut chunker, start, &record);
            }
            start = &properties_bytes[properties_bytes.len()..];
        }
    }

    #[inline(never)]
    fn add_decoded(&mut self, record: &RecordView<'_>) {
        let queue = self.pull.queue;
        let mut messages = match MessageExt::from_record(record, BODY_BYTES_MAX) {
            Ok(message) => inner_batch::messages(message),
            Err(error) => {
                tracing::error!(%queue, offset = record.queue_offset, %error, "skipping a corrupt message");
                let offset = self.logical(record.queue_offset);
                self.corrupt.push(Corrupt { offset, store_timestamp_ms: record.store_timestamp_ms });
                return;
            }
        };
        calls::make_logical(&mut messages, queue, self.header);
        calls::drop_earlier(&mut messages, queue, self.pull.offset);
        for mut message in messages {
            self.origin.annotate(&mut message);
            (self.pull.restore_topic)(&mut message);
            self.messages.push(MessageView::new(message));
        }
    }

    /// The records of a static topic have physical offsets.
    fn logical(&self, queue_offset: i64) -> i64 {
        queue_offset.saturating_add(self.header.offset_delta.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raptormq_protocol::body::MessageQueue;
    use raptormq_protocol::message::batch;
    use raptormq_protocol::message::compress::{self, Compression};
    use raptormq_protocol::message::properties::name;
    use raptormq_protocol::message::record::{self, Placement, RecordParts};

    use super::*;
    use crate::view::encoded::CHUNK_BYTES_MAX;

    const BATCH: i32 = sys_flag::NEED_UNWRAP | sys_flag::INNER_BATCH;

    fn record(queue_offset: i64, sys_flag: i32, body: &[u8], properties: &str) -> Vec<u8> {
        let parts = RecordParts {
            topic: "ns%T",
            queue_id: 1,
            flag: 2,
            sys_flag,
            born_timestamp_ms: 3,
            born_host: "[::1]:4".parse().unwrap(),
            store_host: "127.0.0.1:5".parse().unwrap(),
            reconsume_times: 6,
            prepared_transaction_offset: 7,
            body,
            properties: &[properties],
        };
        let mut bytes = Vec::new();
        record::encode(&parts, &mut bytes).unwrap();
        record::patch(&mut bytes, &Placement { queue_offset, log_offset: queue_offset << 8, store_timestamp_ms: 8 });
        bytes
    }

    /// The same messages as ordinary records and as an inner batch.
    fn both_forms(sizes: &[usize], properties: &str) -> [Vec<u8>; 2] {
        let mut records = Vec::new();
        let mut inner = Vec::new();
        for (index, size) in (0..).zip(sizes) {
            let body = &vec![index as u8; *size];
            records.extend(record(index.into(), 0, body, properties));
            batch::encode(&InnerMessage { flag: index, body, properties }, &mut inner).unwrap();
        }
        [records, record(0, BATCH, &inner, &format!("INNER_NUM\u{1}{}", sizes.len()))]
    }

    fn views(body: &[u8], offset: i64, offset_delta: Option<i64>) -> Vec<MessageView> {
        let queue = |topic: &str| MessageQueue { topic: topic.into(), broker_name: "b".into(), queue_id: 9 };
        let pull = Pull {
            group: "g",
            queue: &queue("ns%T"),
            offset,
            commit_offset: None,
            messages_max: 1,
            bytes_max: 1,
            suspend: Duration::ZERO,
            is_lite: false,
            subscription: None,
            expression_type: "",
            sub_version: 0,
            adds_offset_range: true,
            restore_topic: &|message| message.topic = "T".into(),
        };
        let header = PullMessageResponseHeader { offset_delta, ..PullMessageResponseHeader::default() };
        messages(&pull, Origin { queue: queue("T"), offset_range: Some(0..99) }, &header, body, &mut Vec::new())
            .unwrap()
    }

    fn assert_equal_to_decoded(body: &[u8]) {
        let decoded = MessageExt::decode_all(body, BODY_BYTES_MAX).unwrap();
        let decoded = Vec::from_iter(decoded.into_iter().flat_map(inner_batch::messages));
        let views = views(body, 0, None);
        assert_eq!(views.len(), decoded.len());
        for (mut view, message) in views.into_iter().zip(decoded) {
            let mut ext = MessageExt { topic: "T".into(), broker_name: "b".into(), reconsume_times: 7, ..message };
            ext.set_property(name::MIN_OFFSET, "0");
            ext.set_property(name::MAX_OFFSET, "99");
            ext.set_property(name::CONSUME_START_TIME, "42");
            let earlier = view.clone();
            assert_eq!(earlier.ext().reconsume_times, 6);
            view.count_redelivery();
            for name in name::ALL {
                // This also discards the decoded form.
                view.set_consume_start(42);
                assert_eq!(view.property(name), ext.property(name), "{name}");
            }
            assert_eq!((view.topic(), view.body(), view.reconsume_times()), ("T", &ext.body, 7));
            assert_eq!((view.queue_id(), view.queue_offset()), (1, ext.queue_offset));
            assert_eq!(view.message_id(), ext.unique_key().unwrap_or(&ext.msg_id));
            assert_eq!(format!("{view:?}"), format!("MessageView {{ ext: {ext:?} }}"));
            assert_eq!(view, MessageView::new(ext));
            assert_ne!(view, earlier);
        }
    }

    #[test]
    fn a_view_equals_the_decoded_message() {
        let odd = "TAGS\u{1}a\u{2}KEYS\u{1}\u{2}MIN_OFFSET\u{1}5\u{2}INNER_NUM\u{1}2\u{2}TAGS\u{1}é";
        for properties in ["", "UNIQ_KEY\u{1}id\u{2}", odd] {
            let sizes = [0, 100, 3000, 3000, 3000, 1, CHUNK_BYTES_MAX, 100, 0];
            assert_equal_to_decoded(&both_forms(&sizes, properties).concat().repeat(2));
        }
        let mut not_utf8 = record(0, 0, b"x", "TAGS\u{1}ab");
        *not_utf8.last_mut().unwrap() = 0xFF;
        let zipped = compress::compress(Compression::Zlib, 5, b"text").unwrap();
        let compressed = record(1, sys_flag::COMPRESSED, &zipped, "");
        let malformed_batch = record(2, BATCH, b"x", "INNER_NUM\u{1}2");
        assert_equal_to_decoded(&[not_utf8, compressed, malformed_batch, record(4, 0, b"y", "")].concat());
    }

    #[test]
    fn a_static_topic_has_logical_positions_and_a_batch_starts_at_the_pulled_offset() {
        let [records, batch] = both_forms(&[1, 1], "");
        let position = |view: &MessageView| (view.ext().queue_id, view.ext().queue_offset);
        assert_eq!(Vec::from_iter(views(&records, 10, Some(10)).iter().map(position)), [(9, 10), (9, 11)]);
        assert_eq!(Vec::from_iter(views(&batch, 11, Some(10)).iter().map(position)), [(9, 11)]);
    }

    #[test]
    fn a_corrupt_record_is_skipped() {
        for mut body in both_forms(&[200], "") {
            body[200] ^= 1;
            body.extend(record(1, 0, b"x", ""));
            assert_eq!(Vec::from_iter(views(&body, 0, None).iter().map(MessageView::queue_offset)), [1]);
        }
    }

    #[test]
    fn messages_of_equal_size_are_copied_once() {
        for body in [0, 100, 1024, 3000, 10_000].into_iter().flat_map(|size| both_forms(&[size; 1000], "")) {
            let held: usize = MessageView::held_bytes(&views(&body, 0, None)).sum();
            assert!(held.abs_diff(body.len()) < body.len() / 100, "{held} of {} bytes", body.len());
        }
    }

    #[test]
    fn a_retained_message_holds_one_chunk() {
        for body in both_forms(&[100; 10_000], "") {
            let views = views(&body, 0, None);
            for retained in Vec::from_iter(views.into_iter().step_by(1000)) {
                let body = retained.body().clone();
                drop(retained);
                // As the only owner, it can reclaim the whole allocation.
                let mut allocation = body.try_into_mut().unwrap();
                allocation.clear();
                assert!(allocation.try_reclaim(CHUNK_BYTES_MAX / 2) && !allocation.try_reclaim(CHUNK_BYTES_MAX + 1));
            }
        }
    }
}
