//! Runs the targets of `fuzz/` on their committed seeds and on deterministic mutations of them.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

#[path = "../../../fuzz/src/lib.rs"]
pub mod targets;

use std::path::Path;

use raptormq_testkit::{Random, usual_or_full};

/// Lengths and offsets at which decoders go wrong.
const NUMBERS: [i64; 10] = [0, 1, -1, 0x7F, 0x80, 0x7FFF, 0x8000, 0x7FFF_FFFF, i64::MAX, i64::MIN];
/// Bytes with a special meaning in JSON, conditions and properties.
const MARKS: &[u8] = b"\"'\\{}[]():,.-+eEu09 \0\x01\x02";

macro_rules! tests {
    ($($target:ident),*) => {$(
        #[test]
        fn $target() {
            fuzz(stringify!($target), targets::$target, usual_or_full(4_000, 20_000));
        }
    )*};
}

tests!(frame, json_header, binary_header, body, record, batch, condition, grpc, replication);

/// Each input is written to files, and checksums reject most mutations. The crate's own tests repair the checksums.
#[test]
fn rocksdb() {
    fuzz("rocksdb", targets::rocksdb, 200);
}

fn fuzz(name: &str, target: fn(&[u8]), count: usize) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/seeds").join(name);
    let files = std::fs::read_dir(directory).unwrap();
    let mut seeds: Vec<Vec<u8>> = files.map(|file| std::fs::read(file.unwrap().path()).unwrap()).collect();
    seeds.sort();
    let mut random = Random::new(1);
    let mutations = (0..count).map(|number| {
        let mut input = seeds[number % seeds.len()].clone();
        for _ in 0..=random.below(3) {
            mutate(&mut input, &seeds[random.below(seeds.len())], &mut random);
        }
        input
    });
    for input in seeds.iter().cloned().chain(mutations) {
        let has_passed = std::panic::catch_unwind(|| target(&input)).is_ok();
        assert!(has_passed, "{name} fails on b\"{}\"; add that to fuzz/seeds/{name}", input.escape_ascii());
    }
}

/// Changes the input at one position. Half of the changes keep the length, so that they pass length checks.
fn mutate(input: &mut Vec<u8>, other: &[u8], random: &mut Random) {
    let at = random.below(input.len() + 1);
    let mark = MARKS[random.below(MARKS.len())];
    let (removed, put) = match random.below(8) {
        0 => (1, vec![input.get(at).unwrap_or(&0) ^ (1 << random.below(8))]),
        1 => (1, vec![random.below(256) as u8]),
        2 => (1, vec![mark]),
        3 => {
            let width = 1 << random.below(4);
            (width, NUMBERS[random.below(NUMBERS.len())].to_be_bytes()[8 - width..].to_vec())
        }
        4 => (0, vec![mark; 1 << random.below(9)]),
        5 => (0, other.iter().skip(random.below(other.len() + 1)).take(random.below(64)).copied().collect()),
        6 => (1 + random.below(16), Vec::new()),
        _ => (input.len(), Vec::new()),
    };
    let end = input.len().min(at + removed);
    input.splice(at..end, put);
}
