//! The files of a RocksDB database, as `raptormq store import` reads them.

use std::fs;

use raptormq_rocksdb::Database;

/// Separates the files of an input. Each is a name, a newline and the contents.
pub const ROCKSDB_SEPARATOR: &[u8] = b"\n==> ";
const FILES_MAX: usize = 16;

/// Runs the target on one input.
pub fn rocksdb(data: &[u8]) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut rest = data;
    for _ in 0..FILES_MAX {
        let (file, others) = split(rest, ROCKSDB_SEPARATOR);
        let (name, contents) = split(file, b"\n");
        let is_plain = |name: &[u8]| name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(byte));
        if (3..32).contains(&name.len()) && is_plain(name) {
            fs::write(directory.path().join(&*String::from_utf8_lossy(name)), contents).expect("a writable file");
        }
        rest = others;
    }
    let Ok(database) = Database::open(directory.path()) else { return };
    for family in database.families() {
        let Ok(entries) = database.entries(family) else { continue };
        let keys: Vec<_> = entries.map_while(Result::ok).map(|(key, _)| key).collect();
        assert!(keys.is_sorted_by(|first, second| first < second));
    }
}

fn split<'a>(bytes: &'a [u8], separator: &[u8]) -> (&'a [u8], &'a [u8]) {
    match bytes.windows(separator.len()).position(|window| window == separator) {
        Some(at) => (&bytes[..at], &bytes[at + separator.len()..]),
        None => (bytes, &[]),
    }
}
