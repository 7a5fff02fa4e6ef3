//! The golden files must stay readable for ever. Never regenerate them; add new ones for a new format.

use bytes::Bytes;

use super::super::frame::{Frame, Kind, Position};
use super::super::history::{History, encode_entry};
use super::*;

const ENTRY: &[u8] = include_bytes!("format-1.entry");
const SNAPSHOT: &[u8] = include_bytes!("format-1.snapshot");
const POINTER: &[u8] = include_bytes!("format-1.pointer");

/// Every kind of change, in two entries.
fn entries() -> [Vec<Change>; 2] {
    let batch = Run { queue_type: QueueType::Batch, ..run("B", 3, 50..70, 310) };
    let runs = vec![batch, run("T", 0, 3..4, 300), run("T", 1, 0..2, 301)];
    let first =
        [take_over(7), upload(0), upload(1), upload(2), vec![Change::Add(segment(3, 300..400), runs)], upload(4)];
    let (old, id) = (vec![segment(0, 0..1).id, segment(1, 0..1).id], |number| ObjectId { generation: 1, number });
    let to =
        Progress { log_offset: 400, last_record: segment(3, 300..400).last_record, complete_ms: 1_700_000_400_000 };
    let second = vec![
        Change::Replace { old, new: Some(segment(5, 0..200)), dropped: vec![run("T", 0, 0..1, 0)] },
        Change::Rewind { to, dropped: vec![run("T", 0, 4..5, 400)] },
        Change::Add(segment(6, 400..500), vec![run("U", 0, 0..1, 400)]),
        Change::Advance(to),
        Change::TakeOver { epoch: 8, address: "b:1".into() },
        Change::Delete(Deletion { topic: "T".into(), queue_id: Some(1), log_end: 450 }),
        Change::Reserve("B".into(), Some(86_400_000)),
        Change::Metadata(id(7), 1_700_000_500_000),
        Change::Purge(vec![id(0).segment_name()]),
    ];
    [first.concat(), second]
}

fn after_first_entry() -> History {
    let mut history = History::default();
    let position = Position { catalog_id: 0x0123_4567_89AB_CDEF, owner: owner(), ..Position::default() };
    history.apply(&encode_entry(&position, 11, &entries()[0]).unwrap()).unwrap();
    history
}

#[test]
fn format_1_is_written_and_read() {
    let mut history = after_first_entry();
    let written = encode_entry(&history.position, 12, &entries()[1]).unwrap();
    history.apply(&written).unwrap();
    let snapshot = history.snapshot().unwrap();
    assert_eq!((&written.bytes[..], &snapshot.bytes[..]), (ENTRY, SNAPSHOT));

    let bucket = Bucket::in_memory();
    let objects =
        [("entries/00000000000000000002", ENTRY), ("snapshots/00000000000000000002", SNAPSHOT), ("pointer", POINTER)];
    for (name, bytes) in objects {
        bucket.block_on(bucket.put(&format!("catalog/{name}"), vec![Bytes::from_static(bytes)])).unwrap();
    }
    let mut log = open(&bucket);
    assert!(log.refresh().unwrap() && log.audit().unwrap().is_empty());
    assert_eq!(encoded(&log.catalog().read()), encoded(&history.catalog.read()));
    assert_eq!(entry::decode(&written.body[1..]).unwrap(), entries()[1]);
}

#[test]
fn any_damage_is_detected() {
    for (kind, bytes) in [(Kind::Entry, ENTRY), (Kind::Snapshot, SNAPSHOT), (Kind::Pointer, POINTER)] {
        for at in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 0x10;
            assert!(Frame::decode(kind, damaged.into()).is_err() && Frame::decode(kind, bytes[..at].into()).is_err());
        }
    }
    assert!(Frame::decode(Kind::Entry, SNAPSHOT.into()).is_err());
    assert!(changed(Kind::Entry, ENTRY, 4, 2).unwrap_err().contains("format version 2"));
}

#[test]
fn nonsense_with_a_correct_checksum_causes_no_panic() {
    for value in [0, 1, 2, 0x7F, 0x80, 0xFF] {
        for at in 0..ENTRY.len() - 4 {
            _ = changed(Kind::Entry, ENTRY, at, value).and_then(|frame| after_first_entry().apply(&frame));
        }
        for at in 0..SNAPSHOT.len() - 4 {
            let mut history = History::default();
            if changed(Kind::Snapshot, SNAPSHOT, at, value).and_then(|frame| history.load(&frame)).is_ok() {
                _ = history.catalog.write().apply(&[upload(9), entries()[1][5..].to_vec()].concat());
            }
        }
    }
}

/// Changes one byte, and corrects the checksum.
fn changed(kind: Kind, bytes: &[u8], at: usize, value: u8) -> Result<Frame, String> {
    let mut bytes = bytes[..bytes.len() - 4].to_vec();
    bytes[at] = value;
    bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
    Frame::decode(kind, bytes.into())
}
