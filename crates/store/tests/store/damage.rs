//! Damage in the commit log and in queues: readers wait, recovery keeps what follows, and a repair or a void ends it.

use std::ops::Range;
use std::path::Path;

use raptormq_store::disk::Disk;
use raptormq_store::disk::memory::{MemoryDisk, Plan};
use raptormq_store::{DamagedPlace, QueueType, REPAIR_CONTEXT_BYTES, StoreOptions, Voids};

use crate::common::*;
use crate::filled::*;

/// Where a record has its body, and what follows that.
const BODY_AT: usize = 88;
const TOPIC_LEN_AT: usize = BODY_AT + BODY_BYTES;

/// A byte of each field that the record itself shows to be wrong.
const CHECKED_FIELDS: [(&str, usize); 9] = [
    ("size", 3),
    ("size's high byte", 0),
    ("magic", 5),
    ("CRC", 11),
    ("log offset", 35),
    ("body length", 87),
    ("body", BODY_AT + 40),
    ("topic length", TOPIC_LEN_AT),
    ("properties length", TOPIC_LEN_AT + 3),
];
/// A byte of each field that the queue's entry shows to be wrong, even in a record without a checksum.
const PLACE_FIELDS: [(&str, usize); 3] = [("queue id", 15), ("queue offset", 27), ("topic", TOPIC_LEN_AT + 1)];
/// A byte of each field that only the record's checksum covers, or a CRC of the whole record.
const SEALED_FIELDS: [(&str, usize); 9] = [
    ("flag", 19),
    ("system flag", 39),
    ("born timestamp", 47),
    ("born host", 51),
    ("store timestamp", 63),
    ("store host", 67),
    ("reconsume times", 75),
    ("prepared transaction offset", 83),
    ("properties", TOPIC_LEN_AT + 14),
];

/// What the store finds besides the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    /// All its files.
    Clean,
    /// A log that was never flushed, and no queue entries.
    Kill,
    /// A flushed log, and no queues.
    QueuesRemoved,
}

/// Starts a store like `replica` whose log was changed, in the file that has `log_offset`.
fn damaged(replica: &Filled, stopped: &MemoryDisk, log_offset: i64, change: impl FnOnce(&mut [u8])) -> Filled {
    let disk = stopped.after_kill();
    disk.damage(&log_file(log_offset), |file| change(&mut file[(log_offset % FILE_BYTES) as usize..]));
    replica.reopen(disk)
}

/// An intact replica, and the disk of its stopped twin.
fn twins(queue_type: QueueType, options: StoreOptions, stop: Stop) -> (Filled, MemoryDisk) {
    let mut filled = Filled::empty(queue_type, options);
    filled.send(COUNT, b'a');
    let disk = if stop == Stop::Kill { filled.disk.after_kill() } else { filled.close() };
    let replica = filled.reopen(disk.after_kill());

    if stop == Stop::QueuesRemoved {
        disk.remove_folder(Path::new("/store/consumequeue")).unwrap();
        disk.remove_folder(Path::new("/store/batchconsumequeue")).unwrap();
        disk.remove(Path::new("/store/raptormq.queues")).unwrap();
    }
    (replica, disk)
}

/// An intact replica, and a store with a flipped bit in the body of a record.
fn with_damaged_body(queue_type: QueueType, number: usize) -> (Filled, Filled) {
    let (replica, disk) = twins(queue_type, options(), Stop::Clean);
    let filled = damaged(&replica, &disk, replica.sent[number].log.start, |record| record[BODY_AT + 40] ^= 1);
    (replica, filled)
}

/// The first, a middle and the last record of a full file, and a record of the file that is being written.
fn positions(filled: &Filled) -> [usize; 4] {
    let second_file = filled.records_of_file(1);
    [second_file.start, second_file.start + 3, second_file.end - 1, COUNT - 3]
}

fn only_damage(filled: &Filled) -> DamagedPlace {
    filled.store.examine_suspicions().unwrap();
    let damage = filled.store.damage();
    assert_eq!(damage.len(), 1, "{damage:?}");
    damage[0].place.clone()
}

/// Offers the source's bytes for the only damage, as a broker does.
fn repair(filled: &Filled, source: &Filled, voids: Voids) -> bool {
    let place = only_damage(filled);
    let DamagedPlace::Log(log) = &place else { panic!("{place:?}") };
    filled.store.repair(&place, &log_bytes(source, log.start..log.end + REPAIR_CONTEXT_BYTES as i64), voids).unwrap()
}

fn log_bytes(filled: &Filled, log: Range<i64>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let len = (log.end - log.start) as usize;
    while bytes.len() < len
        && let Some(part) = filled.store.log_part(log.start + bytes.len() as i64, len - bytes.len()).unwrap()
    {
        bytes.extend_from_slice(&part);
    }
    bytes
}

/// Checks that consumers wait at some records and get all others, and get those too after a repair.
fn assert_is_repairable(filled: &Filled, replica: &Filled, records: Range<usize>, case: &str) {
    let log_end = replica.store.log_max_offset();
    assert_eq!(filled.store.log_max_offset(), log_end, "{case}");
    assert_eq!(filled.consume(0), numbers(0..records.start), "{case}");
    assert_eq!(filled.consume(records.end), numbers(records.end..COUNT), "{case}");

    assert!(repair(filled, replica, Voids::Rejected), "{case}");
    assert_eq!(filled.consume(0), numbers(0..COUNT), "{case}");
    assert!(log_bytes(filled, 0..log_end) == log_bytes(replica, 0..log_end), "{case}");
    assert_eq!((filled.store.damage_count(), filled.store.damage_statistics().voided_count), (0, 0), "{case}");
    assert_eq!(filled.reopen(filled.disk.after_kill()).consume(0), numbers(0..COUNT), "{case}");
}

fn assert_flips_are_repairable(options: &StoreOptions, stop: Stop, fields: &[(&str, usize)]) {
    for queue_type in TYPES {
        let (replica, disk) = twins(queue_type, options.clone(), stop);
        for number in positions(&replica) {
            for (field, at) in fields {
                let filled = damaged(&replica, &disk, replica.sent[number].log.start, |record| record[*at] ^= 1);
                let case = format!("{queue_type:?}, {stop:?}, record {number}, {field}");
                assert_is_repairable(&filled, &replica, number..number + 1, &case);
            }
        }
    }
}

#[test]
fn a_flipped_bit_stops_readers_until_it_is_repaired() {
    assert_flips_are_repairable(&options(), Stop::Clean, &CHECKED_FIELDS);
    assert_flips_are_repairable(&options(), Stop::Clean, &PLACE_FIELDS);
    assert_flips_are_repairable(&options(), Stop::Clean, &SEALED_FIELDS);
}

#[test]
fn the_queue_protects_the_place_of_a_record_without_a_checksum() {
    // Nothing checks this CRC, so the records are like those of RocketMQ and of earlier releases.
    let unchecked = StoreOptions { append_property_crc: true, ..options() };
    assert_flips_are_repairable(&unchecked, Stop::Clean, &PLACE_FIELDS);
}

#[test]
fn a_slave_does_not_copy_changed_properties() {
    let (replica, disk) = twins(QueueType::Simple, options(), Stop::Clean);
    let log = replica.sent[2].log.clone();
    let master = damaged(&replica, &disk, log.end - 2, |tag| tag[0] ^= 2);

    let slave = Filled::empty(QueueType::Simple, options());
    let bytes = log_bytes(&master, 0..log.end);
    assert!(slave.store.append_copy(&mut slave.store.log_copy(), 0, &bytes, &mut |_| ()).is_err());

    master.store.suspect_log_from(slave.store.log_max_offset());
    assert_eq!(only_damage(&master), DamagedPlace::Log(log));
}

#[test]
fn recovery_after_a_kill_keeps_the_records_after_a_flipped_bit() {
    assert_flips_are_repairable(&options(), Stop::Kill, &CHECKED_FIELDS);
}

#[test]
fn queues_are_rebuilt_across_a_flipped_bit() {
    assert_flips_are_repairable(&options(), Stop::QueuesRemoved, &CHECKED_FIELDS);
}

#[test]
fn the_crc_of_the_properties_protects_all_other_fields() {
    let sealed = StoreOptions { append_property_crc: true, verify_property_crc: true, ..options() };
    assert_flips_are_repairable(&sealed, Stop::Clean, &SEALED_FIELDS);
}

#[test]
fn a_zeroed_sector_of_a_flushed_log_is_repaired() {
    for (queue_type, stop) in TYPES.into_iter().flat_map(|it| [(it, Stop::Clean), (it, Stop::QueuesRemoved)]) {
        let (replica, disk) = twins(queue_type, options(), stop);
        let last_start = replica.sent[COUNT - 2].log.start;
        for start in (FILE_BYTES..last_start - 512).step_by(512) {
            let filled = damaged(&replica, &disk, start, |sector| sector[..512].fill(0));
            let case = format!("{queue_type:?}, {stop:?}, sector at {start}");
            assert_eq!(filled.store.log_max_offset(), replica.store.log_max_offset(), "{case}");

            filled.scrub();
            let first = replica.sent.partition_point(|sent| sent.log.end <= start);
            let end = replica.sent.partition_point(|sent| sent.log.start < start + 512);
            assert_eq!(filled.consume(end), numbers(end..COUNT), "{case}");
            assert!(first == end || filled.consume(0) == numbers(0..first), "{case}");

            assert!(first == end || repair(&filled, &replica, Voids::Rejected), "{case}");
            assert_eq!(filled.consume(0), numbers(0..COUNT), "{case}");
            assert!(filled.records(0..COUNT) == replica.records(0..COUNT), "{case}");
        }
    }
}

#[test]
fn a_zeroed_sector_of_a_log_that_was_never_flushed_is_its_end() {
    for queue_type in TYPES {
        let (replica, disk) = twins(queue_type, options(), Stop::Kill);
        let start = FILE_BYTES + 1024;
        let filled = damaged(&replica, &disk, start, |sector| sector[..512].fill(0));

        let first_lost = replica.sent.partition_point(|sent| sent.log.end <= start);
        assert_eq!(filled.store.log_max_offset(), replica.sent[first_lost].log.start);
        assert_eq!((filled.consume(0), filled.store.damage_count()), (numbers(0..first_lost), 0));
    }
}

#[test]
fn a_damaged_last_record_that_was_flushed_is_kept_or_reported_as_lost() {
    for keeps_damaged_end in [true, false] {
        let (replica, disk) = twins(QueueType::Simple, StoreOptions { keeps_damaged_end, ..options() }, Stop::Clean);
        let last = replica.sent[COUNT - 1].log.clone();
        for (field, at) in [("size", 3), ("magic", 5), ("CRC", 11), ("log offset", 35), ("body", BODY_AT + 40)] {
            let filled = damaged(&replica, &disk, last.start, |record| record[at] ^= 1);
            assert_eq!(filled.consume(0), numbers(0..COUNT - 1), "{field}");
            assert_eq!(filled.store.recovered().has_lost_end, !keeps_damaged_end, "{field}");
            assert_eq!(filled.store.recovered().may_reuse_offsets(), !keeps_damaged_end, "{field}");
            if !keeps_damaged_end {
                assert_eq!(filled.store.log_max_offset(), last.start, "{field}");
                continue;
            }

            let restarted = filled.reopen(filled.close());
            assert_eq!(restarted.queue().max_offset(), COUNT as i64, "{field}");
            assert_eq!(only_damage(&restarted), DamagedPlace::Log(last.clone()), "{field}");
            assert!(repair(&restarted, &replica, Voids::Rejected), "{field}");
            assert_eq!(restarted.consume(0), numbers(0..COUNT), "{field}");
        }
    }
}

#[test]
fn a_damaged_blank_record_costs_no_later_file() {
    let (replica, disk) = twins(QueueType::Simple, options(), Stop::QueuesRemoved);
    let last_file = replica.store.log_last_file_start() / FILE_BYTES;
    let blank_at = replica.sent[replica.records_of_file(last_file - 1).end - 1].log.end;
    let filled = damaged(&replica, &disk, blank_at, |blank| blank[5] ^= 1);
    assert_eq!(filled.consume(0), numbers(0..COUNT));

    filled.store.examine_suspicions().unwrap();
    assert_eq!(filled.store.damage_count(), 0);
    assert_eq!(filled.disk.files()[&log_file(blank_at)], replica.disk.files()[&log_file(blank_at)]);
}

/// RocketMQ truncates without erasing, so new records may end in the middle of old ones.
#[test]
fn records_that_rocketmq_has_truncated_do_not_come_back() {
    let stale = Filled::new(QueueType::Simple);
    let mut filled = Filled::empty(QueueType::Simple, options());
    filled.clock.advance(100_000);
    filled.send(2, b'b');
    put(&filled.store, "Short", 0, &message(b"short", &[]));
    let end = filled.store.log_max_offset() as usize;

    let disk = filled.close();
    disk.remove(Path::new("/store/raptormq.queues")).unwrap();
    disk.damage(&log_file(0), |file| file[end..].copy_from_slice(&stale.disk.files()[&log_file(0)][end..]));
    let filled = filled.reopen(disk);
    assert_eq!((filled.store.log_max_offset(), filled.store.recovered().damaged_bytes), (end as i64, 0));
}

#[test]
fn no_lookup_returns_a_damaged_record() {
    let (replica, filled) = with_damaged_body(QueueType::Simple, 12);
    assert!(filled.store.record(replica.sent[12].log.start).is_err());
    assert!(filled.store.record_of(&filled.queue(), 12, raptormq_store::Wait::Yes).is_err());
    assert!(!filled.store.query("T", "u012", 10, 0..=i64::MAX).is_ok_and(|found| !found.records.is_empty()));
    assert_eq!(only_damage(&filled), DamagedPlace::Log(replica.sent[12].log.clone()));
}

#[test]
fn a_log_that_has_diverged_repairs_nothing() {
    let (replica, disk) = twins(QueueType::Simple, options(), Stop::Clean);
    for number in positions(&replica).into_iter().chain([COUNT - 2]) {
        let mut diverged = Filled::empty(QueueType::Simple, options());
        diverged.send(number, b'a');
        diverged.clock.advance(1);
        diverged.send(COUNT - number, b'b');

        let filled = damaged(&replica, &disk, replica.sent[number].log.start, |record| record[BODY_AT] ^= 1);
        assert_eq!(filled.consume(0), numbers(0..number));
        assert!(!repair(&filled, &diverged, Voids::Accepted), "record {number}");
        assert!(repair(&filled, &replica, Voids::Rejected), "record {number}");
    }
}

#[test]
fn a_log_that_has_diverged_within_the_damage_repairs_nothing() {
    let (replica, disk) = twins(QueueType::Simple, options(), Stop::Clean);
    let mut diverged = Filled::empty(QueueType::Simple, options());
    diverged.send(13, b'a');
    diverged.clock.advance(1);
    diverged.send(COUNT - 13, b'b');

    let filled = damaged(&replica, &disk, replica.sent[12].log.start, |record| record[100..612].fill(0));
    assert_eq!(filled.consume(0), numbers(0..12));
    assert!(!repair(&filled, &diverged, Voids::Rejected));
    assert!(repair(&filled, &replica, Voids::Rejected));
}

#[test]
fn single_records_repair_their_part_of_the_damage() {
    for queue_type in TYPES {
        let (replica, disk) = twins(queue_type, options(), Stop::Clean);
        let mut diverged = Filled::empty(queue_type, options());
        diverged.clock.advance(3_600_000);
        diverged.send(COUNT, b'b');

        // The first record keeps its header, and the second loses it.
        let first = replica.records_of_file(1).start + 2;
        let log = replica.sent[first].log.start..replica.sent[first + 1].log.end;
        let zeroed = 100..(replica.sent[first + 1].log.start - log.start) as usize + 100;
        let filled = damaged(&replica, &disk, log.start, |records| records[zeroed].fill(0));
        assert_eq!(filled.consume(0), numbers(0..first));
        assert_eq!(only_damage(&filled), DamagedPlace::Log(log.clone()));
        assert!(!filled.store.repair_messages(&log, &diverged.records(first..first + 2)).unwrap());

        assert!(filled.store.repair_messages(&log, &replica.records(first + 1..COUNT)).unwrap());
        assert_eq!(filled.consume(first + 1), numbers(first + 1..COUNT));
        let rest = replica.sent[first].log.clone();
        assert_eq!(only_damage(&filled), DamagedPlace::Log(rest.clone()));

        assert!(filled.store.repair_messages(&rest, &replica.records(0..COUNT)).unwrap());
        assert_eq!((filled.consume(0), filled.store.damage_count()), (numbers(0..COUNT), 0));
    }
}

#[test]
fn a_replica_with_the_same_damage_repairs_nothing() {
    let (replica, disk) = twins(QueueType::Simple, options(), Stop::Clean);
    for (field, at) in CHECKED_FIELDS.into_iter().chain(PLACE_FIELDS) {
        let flipped = || damaged(&replica, &disk, replica.sent[12].log.start, |record| record[at] ^= 1);
        let filled = flipped();
        assert_eq!(filled.consume(0), numbers(0..12), "{field}");
        assert!(!repair(&filled, &flipped(), Voids::Accepted), "{field}");
        assert!(!repair(&filled, &filled, Voids::Accepted), "placeholders for the {field}");
    }
}

#[test]
fn readers_pass_a_void() {
    for queue_type in TYPES {
        for number in positions(&Filled::new(queue_type)) {
            let (replica, filled) = with_damaged_body(queue_type, number);
            assert_eq!(filled.consume(0), numbers(0..number));
            let place = only_damage(&filled);
            let offsets = replica.sent[number].offsets.clone();
            let named = Vec::from_iter(offsets.clone().map(|offset| (filled.topic().into(), 0, offset)));
            assert_eq!(filled.store.damage()[0].messages, named);

            assert_eq!(filled.store.void(&place).unwrap(), offsets.count() as u64);
            assert!(filled.store.void(&place).is_err());
            assert_eq!(filled.consume(0), all_but(number..number + 1));
            assert!(filled.store.record(replica.sent[number].log.start).is_err());
            let void = filled.store.log_slice(replica.sent[number].log.start, 64).unwrap();
            assert_eq!(void[56..], replica.sent[number + 1].stored_ms.to_be_bytes(), "the times stay in order");

            let mut slave = Filled::empty(queue_type, options());
            slave.follow(&filled, 0);
            assert_eq!((slave.consume(0), slave.store.damage_count()), (all_but(number..number + 1), 0));
        }
    }
}

#[test]
fn a_new_replica_copies_past_damage_and_gets_its_repair_or_its_void() {
    for (queue_type, is_voided) in TYPES.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        for number in positions(&Filled::new(queue_type)) {
            let case = format!("{queue_type:?}, record {number}, voided: {is_voided}");
            let (replica, master) = with_damaged_body(queue_type, number);
            master.store.suspect_log_from(0);
            let place = only_damage(&master);

            let mut slave = Filled::empty(queue_type, options());
            slave.follow(&master, 0);
            assert_eq!(slave.consume(0), numbers(0..number), "{case}");
            assert_eq!(slave.consume(number + 1), numbers(number + 1..COUNT), "{case}");
            let slave = slave.reopen(slave.disk.after_kill());
            assert_eq!(only_damage(&slave), place, "{case}");
            assert!(!repair(&slave, &master, Voids::Accepted), "{case}");

            if is_voided {
                master.store.void(&place).unwrap();
                assert!(!repair(&slave, &master, Voids::Rejected), "{case}");
            } else {
                assert!(repair(&master, &replica, Voids::Rejected), "{case}");
            }
            assert!(repair(&slave, &master, Voids::Accepted), "{case}");
            slave.step();
            assert_eq!(slave.consume(0), all_but(number..number + usize::from(is_voided)), "{case}");
        }
    }
}

#[test]
fn a_crash_during_a_repair_leaves_the_damage_or_the_message() {
    let (replica, filled) = with_damaged_body(QueueType::Simple, 12);
    assert_eq!(filled.consume(0), numbers(0..12));
    filled.disk.record(|| 0);
    assert!(repair(&filled, &replica, Voids::Rejected));

    filled.disk.recorded().images(&Plan { kind_max: 4, drawn: 1, seed: 1 }, &mut |image| {
        let crashed = filled.reopen(image.disk());
        if crashed.consume(0) == numbers(0..12) {
            assert!(repair(&crashed, &replica, Voids::Rejected), "{}", image.story());
        }
        assert_eq!(crashed.consume(0), numbers(0..COUNT), "{}", image.story());
        true
    });
}

#[test]
fn a_damaged_queue_entry_is_rebuilt_from_the_log() {
    type Change = fn(&mut [u8]);
    let changes: [(&str, Change); 6] = [
        ("log offset", |entry| entry[7] ^= 1),
        ("log offset's high byte", |entry| entry[1] ^= 1),
        ("size", |entry| entry[11] ^= 1),
        ("zeros", |entry| entry[..20].fill(0)),
        ("tags code", |entry| entry[19] ^= 1),
        ("zeros in the tags code", |entry| entry[12..20].fill(0)),
    ];
    for (queue_type, directory, entry_bytes) in
        [(QueueType::Simple, "consumequeue/T", 20), (QueueType::Batch, "batchconsumequeue/B", 46)]
    {
        let (replica, stopped) = twins(queue_type, options(), Stop::Clean);
        let path = Path::new("/store").join(directory).join("0/00000000000000000000");
        for (what, change) in changes {
            let filled = replica.reopen(stopped.after_kill());
            filled.disk.damage(&path, |file| change(&mut file[3 * entry_bytes..]));

            assert_eq!(filled.consume(0), numbers(0..COUNT), "{queue_type:?}, {what}");
            assert_eq!(filled.store.damage_statistics().repaired_count, 1, "{queue_type:?}, {what}");
            assert_eq!(filled.disk.files()[&path], stopped.files()[&path], "{queue_type:?}, {what}");
        }
    }
}

#[test]
fn changed_offsets_in_a_batch_queue_skip_no_message() {
    const ENTRY_BYTES: usize = 46;
    type Change = fn(&mut [u8]);
    let changes: [(&str, Change); 8] = [
        ("raised base offset", |entry| entry[35] += 1),
        ("base offset's high byte", |entry| entry[29] ^= 1),
        ("negative base offset", |entry| entry[28] ^= 0x80),
        ("raised count", |entry| entry[37] += 4),
        ("lowered count", |entry| entry[37] -= 1),
        ("zeros in the offsets", |entry| entry[28..38].fill(0)),
        ("zeros", |entry| entry[..ENTRY_BYTES].fill(0)),
        ("zeros to the end of the file", |entries| entries.fill(0)),
    ];
    let (replica, stopped) = twins(QueueType::Batch, options(), Stop::Clean);

    // A search looks at the entry 15 first. A file has five entries.
    for (number, first) in [(0, 0), (15, 0), (15, 15), (19, 12), (COUNT - 1, 0)] {
        let path = Path::new("/store/batchconsumequeue/B/0").join(format!("{:020}", number / 5 * 5 * ENTRY_BYTES));
        for (what, change) in changes {
            let case = format!("{what} of entry {number}, read from {first}");
            let filled = replica.reopen(stopped.after_kill());
            filled.disk.damage(&path, |file| change(&mut file[number % 5 * ENTRY_BYTES..]));

            let sent = &filled.sent[first];
            let found = filled.store.local_log_offset_of(&filled.queue(), sent.offsets.end - 1).ok();
            assert!(found.is_none_or(|found| found == Some(sent.log.start)), "{case}");

            assert_eq!(filled.consume(first), numbers(first..COUNT), "{case}");
            assert_eq!(filled.store.damage_statistics().repaired_count, 1, "{case}");
            assert_eq!(filled.disk.files()[&path], stopped.files()[&path], "{case}");
        }
    }
}

#[test]
fn a_filter_opens_no_record_while_the_entries_are_as_they_were_written() {
    let mut filled = Filled::empty(QueueType::Simple, options());
    for _ in 0..3 {
        filled.send(100, b'a');
        filled.step();
    }
    for _ in 0..4 {
        filled.clock.advance(60_000);
        filled.step();
    }

    // This shows whether the record is opened. Its entry is in the second block of 256.
    let log_offset = filled.sent[280].log.start;
    let flip_magic = |file: &mut Vec<u8>| file[(log_offset % FILE_BYTES) as usize + 5] ^= 1;
    filled.disk.damage(&log_file(log_offset), flip_magic);
    assert_eq!(filled.store.get(&filled.queue(), 280, &ALL, &mut |_| false).next_offset, 300);
    filled.disk.damage(&log_file(log_offset), flip_magic);

    let path = Path::new("/store/consumequeue/T/0/00000000000000000000");
    filled.disk.damage(path, |file| file[3 * 20 + 19] ^= 1);
    assert_eq!(filled.consume(0), numbers(0..300));
    assert_eq!(filled.store.damage_statistics().repaired_count, 1);
}

#[test]
fn a_changed_time_in_its_entry_does_not_make_a_delayed_message_due() {
    const TOPIC: &str = "SCHEDULE_TOPIC_XXXX";
    let disk = MemoryDisk::default();
    let options = StoreOptions { delay_levels_ms: vec![7_000], ..small_options() };
    let store = open_with(options.clone(), &disk, &clock());
    for _ in 0..2 {
        put(&store, TOPIC, 0, &message(b"x", &["DELAY\u{1}1\u{2}"]));
    }
    store.close().unwrap();

    let disk = disk.after_kill();
    let store = open_with(options, &disk, &clock());
    let path = Path::new("/store/consumequeue").join(TOPIC).join("0/00000000000000000000");
    disk.damage(&path, |file| file[14] ^= 1);
    let queue = store.queue(TOPIC, 0).unwrap();
    let entry = || store.entries(&queue, 0, 1).unwrap()[0];
    assert!(entry().tags_code < START_MS && store.record_of_entry(&queue, 0, &entry()).is_err());

    store.examine_suspicions().unwrap();
    assert!(entry().tags_code == START_MS + 7_000 && store.record_of_entry(&queue, 0, &entry()).is_ok());
}

#[test]
fn the_scrub_finds_damage_and_a_restart_remembers_it() {
    for number in positions(&Filled::new(QueueType::Simple)) {
        let (replica, filled) = with_damaged_body(QueueType::Simple, number);
        replica.scrub();
        let scrubbed_bytes = replica.store.damage_statistics().scrubbed_bytes;
        assert_eq!((replica.store.damage_count(), scrubbed_bytes), (0, replica.store.log_max_offset() as u64));

        filled.scrub();
        assert_eq!(filled.store.damage_count(), 1);
        let restarted = filled.reopen(filled.close());
        assert_eq!(only_damage(&restarted), DamagedPlace::Log(replica.sent[number].log.clone()));
        assert_eq!(restarted.store.scrub_step(60_000).unwrap(), None, "the next scrub is not due");
        // The epochs have a file about damage too.
        restarted.store.enable_epochs().unwrap();
    }
}

#[test]
fn a_quiet_broker_stops_trusting_what_it_has_written() {
    let mut filled = Filled::empty(QueueType::Simple, options());
    filled.send(COUNT, b'a');
    for _ in 0..3 {
        filled.clock.advance(60_000);
        filled.step();
    }

    let log_offset = filled.sent[COUNT - 3].log.start;
    filled.disk.damage(&log_file(log_offset), |file| file[(log_offset % FILE_BYTES) as usize + BODY_AT] ^= 1);
    assert_eq!(filled.consume(0), numbers(0..COUNT - 3));
}
