use super::*;
use crate::bucket::Fault;
use crate::catalog::{Progress, metadata_name};
use crate::segment::ObjectId;

const MINUTE_MS: i64 = 60_000;

/// Uploads one segment with a message of the given length for each topic.
fn upload_one(master: &mut Master, messages: &[(&str, usize)]) {
    for (topic, bytes) in messages {
        master.send(topic, &"x".repeat(*bytes));
    }
    master.upload_all().unwrap();
}

fn write(master: &Master, name: &str, bytes: impl Into<Bytes>) {
    master.objects.block_on(master.objects.put(name, vec![bytes.into()])).unwrap();
}

#[test]
fn an_expired_segment_is_removed_and_deleted_after_the_grace() {
    let mut master = Master::new();
    master.reclaim_after(0).unwrap();
    let request_count = master.faults.request_count();
    upload_one(&mut master, &[("A", 10), ("B", 10)]);
    master.reclaim_after(MINUTE_MS).unwrap();
    assert_eq!(master.faults.request_count() - request_count, 2, "a new segment is not read back");
    master.reclaim_after(100 * HOUR_MS - MINUTE_MS).unwrap();
    assert_eq!(master.segments().len(), 1);

    master.reclaim_after(1).unwrap();
    assert_eq!((master.segments().len(), master.unused().len(), master.offsets("A")), (0, 1, Some(1..1)));
    master.reclaim_after(MINUTE_MS).unwrap();
    assert!(master.unused().is_empty() && master.log.catalog().read().garbage().is_empty());
}

#[test]
fn a_segment_is_rewritten_when_half_is_dead_or_after_the_delay() {
    let mut master = Master::new();
    master.reserve("Large", 1);
    master.reserve("Small", 20);
    upload_one(&mut master, &[("Large", 9000), ("Small", 10), ("Kept", 1000)]);
    let original = master.segments().remove(0);
    master.reclaim_after(HOUR_MS + 1).unwrap();
    let rewritten = master.segments().remove(0);
    assert_eq!((master.bodies("Large").len(), master.offsets("Large")), (0, Some(1..1)));
    assert_eq!((rewritten.log, rewritten.last_record), (original.log, original.last_record));

    master.reclaim_after(30 * HOUR_MS).unwrap();
    let request_count = master.faults.request_count();
    master.reclaim_after(MINUTE_MS).unwrap();
    assert_eq!((master.bodies("Small").len(), master.faults.request_count()), (1, request_count));
    master.reclaim_after(HOUR_MS).unwrap();
    assert_eq!((master.bodies("Small").len(), master.bodies("Kept").len()), (0, 1));
}

#[test]
fn deleted_messages_leave_within_the_delay_despite_restarts() {
    for restarts in [false, true] {
        let mut master = Master::new();
        upload_one(&mut master, &[("Deleted", 10), ("Kept", 1000)]);
        master.reclaim_after(0).unwrap();
        master.delete("Deleted");
        for _ in 0..13 {
            if restarts {
                master.restart();
            }
            master.reclaim_after(HOUR_MS).unwrap();
        }
        assert_eq!((master.bodies("Deleted").len(), master.bodies("Kept").len()), (0, 1));
    }
}

#[test]
fn a_shortened_retention_applies_to_scheduled_segments() {
    let mut master = Master::new();
    upload_one(&mut master, &[("T", 10)]);
    master.reclaim_after(0).unwrap();
    master.reserve("T", 1);
    master.reclaim_after(3 * HOUR_MS).unwrap();
    assert!(master.segments().is_empty());
}

#[test]
fn a_run_that_the_local_log_has_does_not_expire() {
    let mut master = Master::new();
    master.send("Old", "x");
    master.expires_before = master.send("Local", "x").log_offset;
    master.upload_all().unwrap();
    master.reclaim_after(200 * HOUR_MS).unwrap();
    assert_eq!((master.offsets("Old"), master.offsets("Local")), (Some(1..1), Some(0..1)));
    master.expires_before = master.store.log_max_offset();
    master.reclaim_after(0).unwrap();
    assert!(master.segments().is_empty());
}

#[test]
fn a_clock_that_jumps_deletes_nothing() {
    let mut master = Master::new();
    master.clock.advance(SystemClock.now_ms() - START_MS);
    upload_one(&mut master, &[("T", 10)]);
    master.reclaim_after(1000 * HOUR_MS).unwrap();
    assert_eq!(master.offsets("T"), Some(0..1));

    // Timestamps can go back in a log that RocketMQ wrote; a new store has the same effect. This message looks expired
    // at once, but dropping it would drop the first one.
    master.clock.advance(-2000 * HOUR_MS);
    let log_end = master.store.log_max_offset();
    master.store = open_store(&MemoryDisk::default(), &master.clock);
    master.store.begin_log_after(log_end).unwrap();
    master.store.continue_queue_at("T", 0, raptormq_store::QueueType::Simple, 1).unwrap();
    upload_one(&mut master, &[("T", 10)]);
    assert!(master.segments()[1].last_ms < master.segments()[0].last_ms);
    master.reclaim_after(1000 * HOUR_MS).unwrap();
    assert_eq!(master.offsets("T"), Some(0..2));
}

#[test]
fn a_quiet_broker_keeps_few_segments_and_copies_little() {
    let mut master = Master::new();
    let (mut sent, mut written, mut seen) = (Vec::new(), 0, BTreeSet::new());
    for number in 0..576 {
        sent.push(format!("{number:0500}"));
        master.send("T", &sent[number]);
        master.upload_all().unwrap();
        master.reclaim_after(5 * MINUTE_MS).unwrap();
        let new = master.segments().into_iter().filter(|segment| seen.insert(segment.id));
        written += new.map(|segment| segment.table_at).sum::<u64>();
        assert!(master.segments().len() < 32);
    }
    let segments = master.segments();
    assert!(segments.iter().all(|segment| segment.last_ms - segment.first_ms <= 12 * HOUR_MS));
    assert!(written < 6 * segments.iter().map(|segment| segment.table_at).sum::<u64>());
    assert_eq!((master.bodies("T"), master.offsets("T")), (sent, Some(0..576)));
}

#[test]
fn a_merge_keeps_a_recreated_queue_apart() {
    let mut master = Master::new();
    master.reclaim_after(0).unwrap();
    for number in 0..9 {
        if number == 5 {
            master.delete("T");
        }
        master.clock.advance(if number == 8 { 2 * HOUR_MS } else { 1 });
        master.send("T", &number.to_string());
        master.upload_all().unwrap();
    }
    master.reclaim_after(0).unwrap();
    assert_eq!((master.segments().len(), master.offsets("T")), (2, Some(0..4)));
    assert_eq!(master.bodies("T"), ["5", "6", "7", "8"]);
}

#[test]
fn a_corrupt_segment_does_not_block_the_others() {
    let mut master = Master::new();
    master.reserve("Short", 1);
    for _ in 0..4 {
        upload_one(&mut master, &[("Short", 5000), ("Long", 10)]);
    }
    let segments = master.segments();
    for (segment, at) in [(&segments[0], 50), (&segments[1], segments[1].directory_at as usize)] {
        let mut object = master.object(segment).to_vec();
        object[at] ^= 1;
        write(&master, &segment.name(), object);
    }
    master.objects.block_on(master.objects.delete(&segments[2].name())).unwrap();
    master.clock.advance(2 * HOUR_MS);
    let errors: Vec<_> = std::iter::from_fn(|| master.reclaim_after(0).err()).map(|error| error.kind).take(9).collect();
    assert_eq!(errors, [ErrorKind::Corrupt, ErrorKind::Corrupt, ErrorKind::NotFound]);
    assert!(master.segments()[..3] == segments[..3] && master.segments()[3].bytes < 1000);

    master.reclaim_after(100 * HOUR_MS).unwrap();
    assert!(master.segments().is_empty());
}

#[test]
fn a_sweep_deletes_only_orphans_and_never_a_segment_that_is_set_aside() {
    let mut master = Master::new();
    upload_one(&mut master, &[("T", 10)]);
    let set_aside = master.segments()[0].name();
    master.log.commit(vec![Change::Rewind { to: Progress::default(), dropped: Vec::new() }]).unwrap();
    let (orphan, old_metadata, metadata) = (master.log.next_id(), master.log.next_id(), master.log.next_id());
    master.log.commit(vec![Change::Metadata(metadata, START_MS)]).unwrap();
    let future = ObjectId { generation: 9, number: 0 }.segment_name();
    let foreign = ["segments/0-0".to_owned(), "segments/readme".to_owned()];
    let names = [orphan.segment_name(), metadata_name(old_metadata), metadata_name(metadata), future.clone()];
    names.iter().chain(&foreign).for_each(|name| write(&master, name, "x"));
    master.reclaim_after(0).unwrap();

    // A fenced master deletes nothing.
    take_over(&master.objects);
    assert_eq!(master.reclaim_after(HOUR_MS).unwrap_err().kind, ErrorKind::Fenced);
    assert_eq!(master.unused().len(), 5);

    master.restart();
    master.reclaim_after(0).unwrap();
    master.reclaim_after(HOUR_MS).unwrap();
    assert_eq!(master.unused(), [&*foreign[0], &set_aside, &future, &foreign[1]]);
    let exists = |id| master.objects.block_on(master.objects.head(&metadata_name(id))).is_ok();
    assert!(exists(metadata) && !exists(old_metadata));
    master.reclaim_after(100 * HOUR_MS).unwrap();
    assert_eq!(master.unused(), [&*foreign[0], &set_aside, &future, &foreign[1]]);
}

/// Uploads, merges, rewrites, removes and sweeps, with a fault at one request. Returns whether the fault happened.
fn run_with_fault(nth: u64, fault: Fault) -> bool {
    let mut master = Master::new();
    master.reserve("Short", 1);
    master.faults.fail_at(nth, fault);
    let persist = |master: &mut Master, work: &dyn Fn(&mut Master) -> Result<()>| {
        while work(master).is_err() {
            master.faults.clear();
            match fault {
                Fault::Kill | Fault::KillAfter => master.restart(),
                _ => drop(master.log.refresh().unwrap()),
            }
        }
    };
    let mut kept = Vec::new();
    for (number, wait_hours) in [0, 0, 13, 2, 0].into_iter().enumerate() {
        master.send("Short", &"x".repeat(500));
        if number > 0 {
            kept.push(number.to_string());
            master.send("Kept", &number.to_string());
        }
        persist(&mut master, &Master::upload_all);
        master.clock.advance(wait_hours * HOUR_MS);
        persist(&mut master, &|master| master.reclaim_after(0));
        assert_eq!(master.bodies("Kept"), kept, "{fault:?} at {nth}");
    }
    let has_failed = !master.faults.is_pending();
    master.faults.clear();
    for wait_hours in [2, 25, 1] {
        master.reclaim_after(wait_hours * HOUR_MS).unwrap();
    }
    assert_eq!((master.bodies("Kept"), master.offsets("Kept")), (kept, Some(0..4)), "{fault:?} at {nth}");
    assert!(master.bodies("Short").is_empty() && master.unused().is_empty(), "{fault:?} at {nth}");
    let catalog = master.log.catalog().read();
    let bytes: u64 = catalog.segments().iter().map(|segment| segment.table_at).sum();
    assert!(catalog.garbage().is_empty() && catalog.topic_bytes().map(|(_, bytes)| bytes).sum::<u64>() == bytes);
    assert!(catalog.segments().len() < 4, "segments were merged");
    has_failed
}

#[test]
fn a_failure_or_kill_at_any_request_loses_and_leaks_nothing() {
    for fault in [Fault::Fail(ErrorKind::Unavailable), Fault::FailAfter, Fault::Kill, Fault::KillAfter] {
        let request_count = (0..).take_while(|nth| run_with_fault(*nth, fault)).count();
        assert!(request_count > 30, "{request_count}");
    }
}
