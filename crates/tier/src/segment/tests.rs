use std::net::SocketAddr;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use raptormq_protocol::message::record::{self, Placement, RecordParts, RecordView};

use super::*;

const ID: ObjectId = ObjectId { generation: 3, number: 7 };
const START_MS: i64 = 1_700_000_000_000;

/// A record that was stored `log_offset` milliseconds after [`START_MS`].
fn record(queue: (&str, i32), queue_offset: i64, log_offset: i64, body_bytes: usize, properties: &str) -> Vec<u8> {
    let host = SocketAddr::from(([127, 0, 0, 1], 10911));
    let parts = RecordParts {
        topic: queue.0,
        queue_id: queue.1,
        flag: 0,
        sys_flag: 0,
        born_timestamp_ms: START_MS,
        born_host: host,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: &vec![b'x'; body_bytes],
        properties: &[&properties.replace('=', "\u{1}").replace(';', "\u{2}")],
    };
    let mut bytes = Vec::new();
    record::encode(&parts, &mut bytes).unwrap();
    record::patch(&mut bytes, &Placement { queue_offset, log_offset, store_timestamp_ms: START_MS + log_offset });
    bytes
}

fn finish(builder: Builder) -> (Segment, Vec<u8>) {
    let built = builder.finish(ID, 0..5000, Some(Fingerprint { log_offset: 4000, crc: 9 })).unwrap();
    let object = built.parts.concat();
    let directory = directory_of(&built.segment, &object).unwrap();
    assert!(directory.runs().iter().map(|(run, _)| run).eq(&built.runs));
    (built.segment, object)
}

fn part(object: &[u8], range: Range<u64>) -> &[u8] {
    &object[range.start as usize..range.end as usize]
}

fn directory_of(segment: &Segment, object: &[u8]) -> Result<Directory> {
    Directory::decode(segment, part(object, segment.directory_at..segment.bytes))
}

fn find(segment: &Segment, object: &[u8], key: Key<'_>) -> Vec<usize> {
    segment.find_in_page(part(object, segment.page_of(key)), key).unwrap()
}

fn verify(segment: &Segment, object: &[u8]) -> Result<()> {
    segment.verify_table(part(object, segment.table_at..segment.directory_at))?;
    let directory = directory_of(segment, object)?;
    directory.blocks().iter().try_for_each(|block| segment.verify_block(block, part(object, block.range.clone())))
}

/// Two topics, with a gap and a batch.
fn sample() -> (Segment, Vec<u8>) {
    let mut builder = Builder::new(0);
    builder.begin_queue("A", 0, QueueType::Simple);
    builder.push(&record(("A", 0), 5, 100, 3, "UNIQ_KEY=u1;TAGS=red;KEYS=k1 k2;")).unwrap();
    builder.push(&record(("A", 0), 6, 400, 3, "TAGS=red;")).unwrap();
    builder.push(&record(("A", 0), 9, 900, 3, "KEYS=k2;")).unwrap();
    builder.begin_queue("A", 1, QueueType::Simple);
    builder.begin_queue("A", 2, QueueType::Simple);
    builder.push(&record(("A", 2), 0, 250, 0, "")).unwrap();
    builder.begin_queue("B", 0, QueueType::Batch);
    builder.push(&record(("B", 0), 300, 600, 3, "INNER_NUM=4;INNER_BASE=300;KEYS=k2;")).unwrap();
    finish(builder)
}

#[test]
fn format_1_is_written_and_read() {
    let (segment, written) = sample();
    let object = include_bytes!("format-1.segment");
    assert_eq!(written, object, "a change of the format needs a new version");
    let footer = &object[object.len() - FOOTER_BYTES..];
    assert_eq!(Segment::from_footer(object.len() as u64, footer).unwrap(), segment);
    assert_eq!((segment.first_ms, segment.last_ms), (START_MS + 100, START_MS + 900));
    assert_eq!(segment.name(), "segments/0000000003-0000000007");
    assert_eq!(ObjectId::in_name(&segment.name()), Some(ID));

    let directory = directory_of(&segment, object).unwrap();
    let offsets: Vec<_> = directory.blocks().iter().map(|block| block.offsets.clone()).collect();
    assert_eq!(offsets, [5..7, 9..10, 0..1, 300..304]);
    assert_eq!(directory.run("A", 0).map(|(run, blocks)| (&run.offsets, blocks)), Some((&(5..10), &(0..2))));
    assert!(directory.run("A", 1).is_none());
    let by_key = |topic, key| find(&segment, object, Key::Index { topic, key });
    assert_eq!([by_key("A", "u1"), by_key("A", "T#red"), by_key("B", "k2")], [[0], [0], [3]]);
    assert_eq!((by_key("A", "k2"), by_key("A", "red")), (vec![0, 1], vec![]));
    assert_eq!(find(&segment, object, Key::LogOffset(250)), [2]);
}

#[test]
fn every_changed_byte_is_detected() {
    let (segment, mut object) = sample();
    verify(&segment, &object).unwrap();
    for at in 0..object.len() {
        object[at] ^= 2;
        assert_eq!(verify(&segment, &object).unwrap_err().kind, ErrorKind::Corrupt, "byte {at}");
        object[at] ^= 2;
    }
    assert!(directory_of(&Segment { id: ObjectId::default(), ..segment.clone() }, &object).is_err());
    object[segment.bytes as usize - 9] = 2;
    assert!(directory_of(&segment, &object).unwrap_err().to_string().contains("format 2"));
}

#[test]
fn records_out_of_order_are_rejected() {
    let mut builder = Builder::new(0);
    builder.begin_queue("B", 0, QueueType::Simple);
    builder.push(&record(("B", 0), 5, 0, 1, "")).unwrap();
    for (queue, offset) in [(("B", 0), 5), (("B", 0), i64::MAX), (("B", 1), 6), (("C", 0), 6)] {
        assert!(builder.push(&record(queue, offset, 100, 1, "")).is_err());
    }
    builder.begin_queue("A", 0, QueueType::Simple);
    assert!(builder.push(&record(("A", 0), 0, 100, 1, "")).is_err());
    let (segment, object) = finish(builder);
    verify(&segment, &object).unwrap();
    assert!(Builder::new(0).finish(ID, 0..1, None).is_none());
}

#[test]
fn a_key_of_all_records_does_not_displace_the_others() {
    let mut builder = Builder::new(0);
    for id in 0..2000 {
        builder.begin_queue("T", id, QueueType::Simple);
        builder.push(&record(("T", id), 0, id.into(), 0, &format!("KEYS=shared own{id};"))).unwrap();
    }
    let (segment, object) = finish(builder);
    assert!(find(&segment, &object, Key::Index { topic: "T", key: "shared" }).into_iter().eq(0..2000));
    for id in 0..2000 {
        assert_eq!(find(&segment, &object, Key::Index { topic: "T", key: &format!("own{id}") }), [id]);
    }
}

#[test]
fn a_page_with_too_many_hashes_matches_every_block() {
    let in_first_half = (0..).filter(|log_offset| Key::LogOffset(*log_offset).hash() < 1 << 31);
    let log_offsets: Vec<i64> = in_first_half.take(600).collect();
    let mut builder = Builder::new(0);
    builder.begin_queue("T", 0, QueueType::Simple);
    for (offset, log_offset) in (0..).zip(&log_offsets) {
        builder.push(&record(("T", 0), offset, *log_offset, 1000, "")).unwrap();
    }
    let (segment, object) = finish(builder);
    assert_eq!(find(&segment, &object, Key::LogOffset(log_offsets[0])), [0, 1, 2]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn every_record_is_found_by_offset_log_offset_and_key(
        queues in prop::collection::btree_map(
            (prop::sample::select(vec!["a", "b", "a-topic-whose-name-is-on-the-heap"]), 0..4),
            prop::collection::vec((0..9_i64, prop_oneof![30 => 0..50_usize, 1 => 0..300_000_usize], 0..20), 0..60),
            1..8,
        ),
    ) {
        let (mut builder, mut pushed, mut cost) = (Builder::new(0), Vec::new(), 0);
        for (queue, messages) in queues {
            builder.begin_queue(queue.0, queue.1, QueueType::Simple);
            cost += Builder::QUEUE_COST;
            let mut offset = 0;
            for (step, body_bytes, key) in messages {
                offset += 1 + step / 8;
                let log_offset = pushed.len() as i64;
                let bytes = record(queue, offset, log_offset, body_bytes, &format!("KEYS=k{key} o{log_offset};"));
                builder.push(&bytes).unwrap();
                cost += Builder::cost(&RecordView::parse(&bytes).unwrap());
                pushed.push((queue, offset, key, bytes));
            }
        }
        prop_assume!(!pushed.is_empty());
        let (segment, object) = finish(builder);
        verify(&segment, &object).unwrap();
        prop_assert!(object.len() <= cost);
        let directory = directory_of(&segment, &object).unwrap();
        for (log_offset, ((topic, id), offset, key, bytes)) in (0..).zip(&pushed) {
            let mut numbers = directory.run(topic, *id).unwrap().1.clone();
            let number = numbers.find(|number| directory.blocks()[*number].offsets.contains(offset)).unwrap();
            let block = &directory.blocks()[number];
            let block_bytes = part(&object, block.range.clone());
            prop_assert!(block_bytes.len() <= 256 << 10 || block_bytes == bytes);
            prop_assert!(records(block_bytes).nth((offset - block.offsets.start) as usize).unwrap().unwrap() == bytes);
            let key = format!("k{key}");
            for key in [Key::LogOffset(log_offset), Key::Index { topic, key: &key }] {
                prop_assert!(find(&segment, &object, key).contains(&number));
            }
        }
    }
}

#[test]
fn invalid_content_with_valid_checksums_causes_no_panic() {
    let (segment, object) = sample();
    let mut random = fastrand::Rng::with_seed(1);
    let mut damage = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        let at = random.usize(..bytes.len());
        let end = bytes.len().min(at + random.usize(..3));
        let noise: Vec<u8> = (0..random.usize(..11)).map(|_| [0, 1, 0xFF, random.u8(..)][random.usize(..4)]).collect();
        bytes.splice(at..end, noise);
        bytes
    };
    for _ in 0..5000 {
        let mut bytes = damage(part(&object, segment.directory_at..segment.bytes - FOOTER_BYTES as u64));
        footer::append(&mut bytes, &segment);
        if let Ok(directory) = Directory::decode(&segment, &bytes) {
            assert!(directory.blocks().iter().all(|block| block.range.end <= segment.table_at));
        }
        let content = damage(part(&object, segment.table_at + 4..segment.directory_at));
        let page = [&crc32fast::hash(&content).to_be_bytes()[..], &content].concat();
        let found = segment.find_in_page(&page, Key::Index { topic: "A", key: "k2" });
        assert!(found.unwrap_or_default().len() < 10);
    }
}
