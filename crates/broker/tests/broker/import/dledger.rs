//! The conversion of a DLedger member's store that uses RocksDB.
//!
//! RocketMQ 5.3.3 wrote the archive's log and queues with `storeType=defaultRocksDB`: 5 messages to `Idle`, then 12 of
//! 200 kB to `Busy`. The first log file was deleted after a clean stop.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use raptormq_broker::convert_dledger_log;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{DledgerLog, Offline, Store, StoreOptions, SystemClock};
use tempfile::TempDir;

use super::LOG_FILE_BYTES;

fn unpack() -> TempDir {
    let directory = TempDir::new().unwrap();
    let archive = File::open(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/stores/5.3.3-dledger.tar.gz")).unwrap();
    tar::Archive::new(flate2::read::GzDecoder::new(archive)).unpack(&directory).unwrap();
    directory
}

fn convert(directory: &Path) -> io::Result<Store> {
    let [root, to] = ["store", "converted"].map(|name| directory.join(name));
    let old = Offline::open(StoreOptions::new(&root), Arc::new(RealDisk)).unwrap();
    convert_dledger_log(&DledgerLog::open(&old, &[]).unwrap(), &root, &to)?;
    let options = StoreOptions {
        segment_bytes: LOG_FILE_BYTES,
        queue_file_bytes: 400,
        index_enabled: false,
        ..StoreOptions::new(&to)
    };
    Ok(Store::open_manual(options, Arc::new(RealDisk), Arc::new(SystemClock)).unwrap())
}

#[test]
fn an_expired_queue_in_rocksdb_keeps_its_offset_with_any_size_of_queue_files() {
    let directory = unpack();
    let store = convert(directory.path()).unwrap();
    assert_eq!(["Idle", "Busy"].map(|topic| store.queue(topic, 0).unwrap().max_offset()), [5, 12]);
    store.close().unwrap();
}

#[test]
fn a_killed_member_with_transactions_in_rocksdb_is_rejected() {
    let directory = unpack();
    let root = directory.path().join("store");
    fs::create_dir(root.join("consumequeue/RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC")).unwrap();
    fs::write(root.join("abort"), "").unwrap();
    let error = convert(directory.path()).err().unwrap().to_string();
    assert!(error.contains("stop it cleanly"), "{error}");
}
