//! The directory of a Java 5.3.3 broker that ran with an ordinary log, then in DLedger mode
//! (`golden/recorder/dledger.py`).

use std::io;
use std::path::Path;
use std::sync::Arc;

use raptormq_protocol::message::MessageExt;
use raptormq_store::disk::Disk as _;
use raptormq_store::disk::memory::{Fate, MemoryDisk};
use raptormq_store::disk::read_only::ReadOnlyDisk;
use raptormq_store::{DledgerLog, DledgerSummary, Offline, Store};

use crate::common::*;
use crate::older_java::{disk_of, options, unhex, violations};

const FIRST: &str = "/store/dledger-n0/data/00000000000000016384";
const LAST: &str = "/store/dledger-n0/data/00000000000000024576";

fn vector() -> serde_json::Value {
    serde_json::from_str(include_str!("../../../../golden/vectors/dledger-store.json")).unwrap()
}

/// The new store, after a power failure.
fn convert(old: &MemoryDisk) -> io::Result<(MemoryDisk, DledgerSummary)> {
    let store = Offline::open(options(), Arc::new(ReadOnlyDisk(old.clone()))).unwrap();
    let new = MemoryDisk::default();
    let summary =
        DledgerLog::open(&store, &[]).unwrap().convert(Arc::new(new.clone()), Path::new("/store"), Vec::new())?;
    Ok((new.after_crash(|_, _| Fate::Lost), summary))
}

#[test]
fn it_is_rejected_and_left_as_it_is() {
    let disk = disk_of(&vector());
    let before = disk.files();
    let error = Store::open_manual(options(), Arc::new(disk.clone()), clock()).err().unwrap().to_string();
    assert!(error.contains("/store/dledger-n0") && error.contains("raptormq store convert"), "{error}");
    assert!(disk.files() == before);
}

#[test]
fn converted_it_has_what_javas_consumers_read() {
    let vector = vector();
    let (disk, summary) = convert(&disk_of(&vector)).unwrap();
    assert_eq!(summary, DledgerSummary { record_count: 76, last: Some((0, 32)), is_torn: false });
    let store = open_with(options(), &disk, &clock());
    let unplaced = |messages: Vec<MessageExt>| -> Vec<MessageExt> {
        messages
            .into_iter()
            .map(|message| MessageExt { commit_log_offset: 0, msg_id: String::new(), ..message })
            .collect()
    };
    for (place, read) in vector["queues"].as_object().unwrap() {
        let (topic, queue_id) = place.rsplit_once(' ').unwrap();
        let javas = MessageExt::decode_all(&unhex(read["hex"].as_str().unwrap()), 1 << 20).unwrap();
        assert!(javas.iter().all(|message| message.commit_log_offset < store.log_min_offset()), "an offset is reused");
        assert_eq!(unplaced(messages(&get(&store, topic, queue_id.parse().unwrap(), 0))), unplaced(javas));
    }
    assert_eq!(store.query("Plain", "E29", 32, 0..=i64::MAX).unwrap().records.len(), 1);
    store.close().unwrap();
    assert_eq!(violations(&disk), 0);
}

#[test]
fn queues_whose_messages_have_expired_keep_their_offsets() {
    let old = disk_of(&vector());
    old.remove_folder(Path::new("/store/commitlog")).unwrap();
    let store = open_with(options(), &convert(&old).unwrap().0, &clock());
    assert_eq!(bodies(&store, "Plain", 0).len(), 30);
    assert_eq!([0, 1].map(|queue_id| put(&store, "Plain", queue_id, &message(b"ours", &[])).queue_offset), [50, 20]);
}

#[test]
fn the_messages_of_deleted_topics_do_not_return_after_a_clean_stop() {
    for was_clean in [true, false] {
        let old = disk_of(&vector());
        old.remove_folder(Path::new("/store/consumequeue/Other")).unwrap();
        // As if this queue had been deleted, and had got its first new message in DLedger mode.
        old.damage(Path::new("/store/consumequeue/Plain/1/00000000000000000000"), |bytes| {
            bytes[..8].copy_from_slice(&(16_384_i64 + 48).to_be_bytes());
            bytes[20..].fill(0);
        });
        if !was_clean {
            old.replace(Path::new("/store/abort"), &[]).unwrap();
        }
        let store = open_with(options(), &convert(&old).unwrap().0, &clock());
        let end = |topic, queue_id| store.queue(topic, queue_id).map_or(0, |queue| queue.max_offset());
        assert_eq!([end("Other", 0) == 0, end("Plain", 1) == 0], [was_clean; 2]);
        assert_eq!(bodies(&store, "Plain", 0).len(), 50);
    }
}

#[test]
fn damage_is_named_unless_it_comes_after_what_was_committed() {
    let damaged = |path: &str, at: usize| {
        let old = disk_of(&vector());
        old.damage(Path::new(path), |bytes| bytes[at] ^= 0x40);
        convert(&old).map(|(_, summary)| (summary.record_count, summary.is_torn))
    };
    // Magic, size, index, position, body.
    for (path, at) in
        [(FIRST, 3), (FIRST, 4), (LAST, 15), (LAST, 31), (LAST, 150), ("/store/commitlog/00000000000000000000", 90)]
    {
        let error = damaged(path, at).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{path}: expected the next message at byte 0")), "{error}");
    }
    assert_eq!(damaged(LAST, 2835).unwrap(), (76, true));
}
