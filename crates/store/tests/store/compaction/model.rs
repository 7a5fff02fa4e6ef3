//! Random sends, compactions, retention, restarts and recreations, compared with the list of what was sent.
//! `COMPACTION_MODEL_CASES=N` runs more cases, `COMPACTION_MODEL_SEED=N` one again.

use raptormq_protocol::hash::java_hash;

use super::*;

#[test]
fn every_read_agrees_with_the_messages_that_remain() {
    run_cases("COMPACTION_MODEL", 20, |random| {
        let mut disk = MemoryDisk::default();
        let mut rig = Rig::on(&disk);
        let keys = pick(random, &[2, 10, 60]);
        for _ in 0..30 {
            match random.usize(..20) {
                0..8 => rig.send(random_keys(random, 12, keys)),
                8..13 => {
                    let (segment_bytes, dirty_percent) =
                        (pick(random, &[1, 700, 1 << 20]), pick(random, &[0, 50, 100]));
                    let min_lag_ms = pick(random, &[0, 0, 11_010]);
                    rig.compact_with(&CompactionOptions { segment_bytes, dirty_percent, min_lag_ms, ..eager() });
                }
                13 => rig.try_to_expire(),
                14 | 15 => rig.expire(),
                16 => rig.clock.advance(TOMBSTONE_MS),
                17 if random.bool() => {
                    rig.store.delete_topic(TOPIC).unwrap();
                    rig.sent.clear();
                    rig.send(["first"]);
                    rig.step();
                }
                _ => {
                    if random.bool() {
                        rig.store.close().unwrap();
                    }
                    disk = disk.after_kill();
                    rig = rig.reopen(&disk);
                }
            }
            check_reads(&rig, random);
        }
        // The first cleaning leaves the tombstones, and each of them waits for two retention times at most.
        for _ in 0..3 {
            rig.compact();
            rig.clock.advance(TOMBSTONE_MS);
        }
        let mut live: Vec<i64> = rig.table(0..rig.sent.len() as i64).into_values().collect();
        live.sort_unstable();
        assert_eq!(rig.offsets(), live);
        rig.store.close().unwrap();
        assert_eq!(findings(&disk), Vec::<String>::new());
        true
    });
}

fn check_reads(rig: &Rig, random: &mut Rng) {
    let (store, queue, status, offsets) = (&rig.store, rig.queue(), rig.status(), rig.offsets());
    let end = rig.sent.len() as i64;
    assert_eq!(queue.max_offset(), end);
    assert_eq!(rig.table(offsets.iter().copied()), rig.table(0..end));
    assert!(status.is_complete && offsets.ends_with(&Vec::from_iter(status.end_offset..end)));
    assert_eq!(queue.min_offset(), offsets.first().copied().unwrap_or(end));
    if end == 0 {
        return;
    }
    let from = random.i64(0..end);
    let later = || offsets.iter().copied().filter(|offset| *offset >= from);
    let pulled = rig.consume(from, random.usize(1..40));
    assert!(pulled.iter().map(|message| message.queue_offset).eq(later()));

    let (mut next, mut odd) = (from, Vec::new());
    while next < end {
        let mut is_odd = |code| code == i64::from(java_hash("odd"));
        let cached = store.get_cached(&queue, next, &ALL, &mut is_odd);
        let result = cached.unwrap_or_else(|| store.get(&queue, next, &ALL, &mut is_odd));
        assert!(result.next_offset > next);
        odd.extend(messages(&result).iter().map(|message| message.queue_offset));
        next = result.next_offset;
    }
    assert_eq!(odd, Vec::from_iter(later().filter(|offset| offset % 2 == 1)));

    let sent = &rig.sent[from as usize];
    let by_time = |boundary| store.offset_by_time(&queue, sent.stored_ms, boundary).unwrap();
    assert_eq!(by_time(Boundary::Lower), later().next().unwrap_or(end));
    if !offsets.is_empty() {
        assert_eq!(by_time(Boundary::Upper), offsets.iter().copied().rfind(|offset| *offset <= from).unwrap_or(0));
        assert!(offsets.contains(&by_time(Boundary::Nearest)));
        assert_eq!(store.earliest_time(&queue).unwrap(), rig.sent[offsets[0] as usize].stored_ms);
    }
    let (by_offset, by_log_offset) =
        (store.record_of(&queue, from, Wait::No).unwrap(), store.record_at(sent.log_offset));
    if offsets.contains(&from) {
        assert!(by_offset.is_some() && by_offset == by_log_offset);
        assert_eq!(store.timestamp_at(&queue, from).unwrap(), sent.stored_ms);
        assert_eq!(store.entries(&queue, from, 3).unwrap()[0].log_offset, sent.log_offset);
    } else if sent.log_offset < store.log_min_offset() {
        assert_eq!((by_offset, by_log_offset), (None, None));
    }
}
