//! RocketMQ's wire format, against peers that behave as its brokers do.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _};
use parking_lot::Mutex;
use raptormq_store::disk::memory::MemoryDisk;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::sleep;

use super::SETTLED;
use super::group::*;
use crate::support::*;
use crate::{assert_same, unflushed_node};

type Entry = (i32, i64);

/// A RocketMQ slave with the id 2.
struct Slave(DuplexStream);

/// A frame's log offset, length and label.
type Frame = (i64, i64, Entry);

impl Slave {
    /// Also returns the master's epochs.
    async fn connect(net: &Net, master: &Broker) -> (Slave, Vec<Entry>) {
        let mut stream = net.open(&master.address).unwrap();
        stream.write_all(&[0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2]).await.unwrap();
        let mut header = [0; 20];
        stream.read_exact(&mut header).await.unwrap();
        let mut header = &header[..];
        let kind = header.get_i32();
        let len = header.get_i32();
        let log_end = header.get_i64();
        let last_epoch = header.get_i32();
        let mut entries = Vec::new();
        for _ in 0..len / 12 {
            entries.push((stream.read_i32().await.unwrap(), stream.read_i64().await.unwrap()));
        }
        assert_eq!((kind, log_end, last_epoch), (1, master.end(), entries.last().unwrap().0));
        // Its first report is a heartbeat.
        sleep(Duration::from_secs(6)).await;
        (Slave(stream), entries)
    }

    async fn report(&mut self, log_offset: i64) {
        self.0.write_all(&[&2_i32.to_be_bytes()[..], &log_offset.to_be_bytes()].concat()).await.unwrap();
    }

    /// The frames up to and including the next heartbeat.
    async fn frames(&mut self, master: &Broker) -> Vec<Frame> {
        let mut frames = Vec::new();
        loop {
            let mut header = [0; 36];
            self.0.read_exact(&mut header).await.unwrap();
            let mut header = &header[..];
            assert_eq!(header.get_i32(), 2);
            let len = header.get_i32() as usize;
            let log_offset = header.get_i64();
            frames.push((log_offset, len as i64, (header.get_i32(), header.get_i64())));
            if len == 0 {
                return frames;
            }

            let mut bytes = vec![0; len];
            self.0.read_exact(&mut bytes).await.unwrap();
            assert_eq!(bytes, master.node.store.log_slice(log_offset, len).unwrap());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_blank_rocketmq_slave_gets_every_byte_with_the_label_of_its_epoch() {
    let net = Net::default();
    let a = net.start(1, store(70));
    let first = a.end();
    a.lead(1, &[1]).await;
    a.lead(2, &[1]).await;
    a.put(3);
    let end = a.end();
    a.lead(4, &[1]).await;
    let (mut slave, entries) = Slave::connect(&net, &a).await;
    assert_eq!(entries, [(0, 0), (1, first), (2, first), (4, end)]);
    slave.report(0).await;
    let mut next = 0;
    for (log_offset, len, label) in slave.frames(&a).await {
        assert_eq!((log_offset, label), (next, if log_offset < first { (0, 0) } else { (2, first) }));
        next += len;
        assert!(
            len <= 2000 && !(log_offset < first && next > first) && (len == 0 || log_offset >> 16 == (next - 1) >> 16)
        );
    }
    assert_eq!(next, end);

    slave.report(end).await;
    a.until_set_is(&[1, 2]).await;
    a.put(1);
    slave.report(end + 10).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(a.visible(), 73);
    slave.report(a.end()).await;
    until("it is confirmed", async || a.visible() == 74).await;

    // The slave is elected with a part of the next record, which it drops.
    let start = a.end();
    a.put(1);
    slave.report(start + 10).await;
    until("a part is confirmed", async || a.node.store.confirmed().unwrap().value() == start + 10).await;
    let master = Master::start(&net, &a, start, &[(0, 0), (2, first), (4, end), (5, start)]);
    put(&master.node.store, 20, 100);
    a.follow(5, ROCKETMQ).await;
    until("the old master shows the new records", async || a.visible() == 94).await;
    assert_same(&master.node.store, &a.node.store);
}

#[tokio::test(start_paused = true)]
async fn a_rocketmq_slave_gets_only_what_the_master_has_flushed() {
    let net = Net::default();
    let node = unflushed_node(&MemoryDisk::default());
    node.store.enable_controller_epochs(None).unwrap();
    let a = net.start(1, Arc::new(node));
    a.lead(1, &[1]).await;
    a.put(1);
    a.node.store.sync_log().unwrap();
    let flushed = a.end();
    a.put(1);
    let (mut slave, _) = Slave::connect(&net, &a).await;
    slave.report(0).await;
    assert_eq!(slave.frames(&a).await, [(0, flushed, (1, 0)), (flushed, 0, (1, 0))]);
}

#[tokio::test(start_paused = true)]
async fn a_rocketmq_slave_gets_the_newest_epochs_and_none_as_a_label_of_an_empty_log() {
    let net = Net::default();
    let node = store(0);
    let entries = (1..=1200).map(|epoch| raptormq_store::EpochEntry { epoch, start: 0 }).collect();
    node.store.follow(&raptormq_store::MasterLog { entries, min: 0, end: 0 }, &[]).unwrap();
    let a = net.start(1, node);
    a.lead(1201, &[1]).await;
    let (mut slave, entries) = Slave::connect(&net, &a).await;
    assert_eq!((entries.len(), entries[0]), (1000, (202, 0)));
    slave.report(0).await;
    assert_eq!(slave.frames(&a).await, [(0, 0, (-1, 0))]);
}

/// A RocketMQ master that confirms everything at once.
struct Master {
    node: Node,
    entries: Mutex<Vec<Entry>>,
    /// Its log begins here.
    min: Mutex<i64>,
    /// The reports, each with the id in the hello of its connection.
    reports: Mutex<Vec<(i64, i64)>>,
}

impl Master {
    /// Starts with a copy of another log up to `end`.
    fn start(net: &Net, other: &Broker, end: i64, entries: &[Entry]) -> Arc<Master> {
        let node = node(None, |_| ());
        let mut copy = node.store.log_copy();
        while let at = copy.next()
            && at < end
        {
            let part = other.node.store.log_part(at, (end - at) as usize).unwrap().unwrap();
            node.store.append_copy(&mut copy, at, &part, &mut |_| ()).unwrap();
        }

        let master =
            Arc::new(Master { node, entries: entries.to_vec().into(), min: 0.into(), reports: Mutex::default() });
        let serving = master.clone();
        let mut port = net.listen(ROCKETMQ);
        tokio::spawn(async move {
            while let Some(stream) = port.recv().await {
                tokio::spawn(serving.clone().serve(stream));
            }
        });
        master
    }

    async fn serve(self: Arc<Master>, stream: DuplexStream) -> io::Result<()> {
        let store = &self.node.store;
        let (mut reader, mut writer) = tokio::io::split(stream);
        let flags = reader.read_i64().await?;
        let id = reader.read_i64().await?;

        let entries = self.entries.lock().clone();
        let mut bytes = Vec::new();
        bytes.put_i32(1);
        bytes.put_i32(12 * entries.len() as i32);
        bytes.put_i64(store.log_max_offset());
        bytes.put_i32(entries.last().unwrap().0);
        for (epoch, start) in entries {
            bytes.put_i32(epoch);
            bytes.put_i64(start);
        }
        writer.write_all(&bytes).await?;

        let mut next_report = async || {
            assert_eq!(reader.read_i32().await?, 2);
            let log_offset = reader.read_i64().await?;
            self.reports.lock().push((id, log_offset));
            io::Result::Ok(log_offset)
        };
        let from = match next_report().await? {
            0 if flags & (1 << 16) != 0 => store.log_last_file_start(),
            0 => *self.min.lock(),
            from => from,
        };

        let reading = async { while next_report().await.is_ok() {} };
        tokio::select! {
            () = reading => Ok(()),
            written = self.write(&mut writer, from) => written,
        }
    }

    async fn write(&self, writer: &mut tokio::io::WriteHalf<DuplexStream>, mut next: i64) -> io::Result<()> {
        loop {
            let part = self.node.store.log_part(next, 700).unwrap().unwrap_or_default();
            let end = next + part.len() as i64;
            // A frame that reaches the next epoch already has its label.
            let label = *self.entries.lock().iter().rfind(|(_, start)| *start <= end).unwrap();

            let mut bytes = Vec::new();
            bytes.put_i32(2);
            bytes.put_i32(part.len() as i32);
            bytes.put_i64(if end == 0 { -1 } else { next });
            bytes.put_i32(label.0);
            bytes.put_i64(label.1);
            bytes.put_i64(self.node.store.log_max_offset());
            writer.write_all(&[&bytes, &part[..]].concat()).await?;

            next = end;
            if part.is_empty() {
                sleep(Duration::from_millis(100)).await;
            }
        }
    }

    fn highest_report(&self, id: i64) -> Option<i64> {
        self.reports.lock().iter().filter(|(from, _)| *from == id).map(|(_, log_offset)| *log_offset).max()
    }
}

fn epochs(broker: &Broker) -> Vec<Entry> {
    broker.node.store.epochs().iter().map(|entry| (entry.epoch, entry.start)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_slave_follows_rocketmq_from_an_empty_log_into_a_new_epoch_but_not_below_its_fence() {
    let net = Net::default();
    let a = net.start(1, store(0));
    let master = Master::start(&net, &a, 0, &[(1, 0)]);
    // The master's epoch is missing from its list, because the one before has no records.
    a.follow(2, ROCKETMQ).await;
    sleep(Duration::from_secs(1)).await;
    put(&master.node.store, 100, 1000);
    until("the slave shows it", async || a.visible() == 100).await;
    assert_eq!((*a.agent.refresh_count.lock(), a.log.replica().is_filling), (0, false));

    let end = a.end();
    master.entries.lock().push((3, end));
    put(&master.node.store, 1, 1000);
    sleep(SETTLED).await;
    assert!(*a.agent.refresh_count.lock() > 0 && a.end() == end);
    a.follow(3, ROCKETMQ).await;
    until("the slave shows it", async || a.visible() == 101).await;
    assert_eq!(epochs(&a), [(1, 0), (3, end)]);

    let end = a.end();
    a.log.fence(4).await.unwrap();
    put(&master.node.store, 1, 1000);
    sleep(SETTLED).await;
    assert_eq!((master.highest_report(1), a.end()), (Some(end), end));
}

#[tokio::test(start_paused = true)]
async fn a_slave_starts_at_the_first_or_the_last_file_of_rocketmq() {
    let net = Net::default();
    let a = net.start(1, store(0));
    let b =
        net.start_with(2, store(0), raptormq_replication::ControlledOptions { starts_at_last_file: true, ..options() });
    let master = Master::start(&net, &a, 0, &[(3, 100)]);
    put(&master.node.store, 200, 1000);
    *master.min.lock() = 64 << 10;
    for (slave, first) in [(a, 64 << 10), (b, 3 * (64 << 10))] {
        slave.follow(3, ROCKETMQ).await;
        until("the slave shows it", async || slave.visible() == 200).await;
        assert_eq!(slave.node.store.log_min_offset(), first);
    }
}

#[tokio::test(start_paused = true)]
async fn records_that_rocketmq_labels_with_an_earlier_masters_epoch_are_found_to_differ() {
    let net = Net::default();
    let a = net.start(1, store(3));
    let start = a.end();
    *a.agent.error.lock() = Some(raptormq_controller::AlterError::Rejected("fenced".to_owned()));
    a.lead(1, &[1, 2]).await;
    a.put(2);
    // The successor could not record its epoch 2, which starts where epoch 1 does.
    let master = Master::start(&net, &a, start, &[(0, 0), (1, start)]);
    for _ in 0..4 {
        put(&master.node.store, 1, 1000);
    }
    a.follow(2, ROCKETMQ).await;
    until("the slave shows the new records", async || a.visible() == 7).await;
    assert_same(&master.node.store, &a.node.store);
    assert!(master.highest_report(-1).unwrap() <= start, "no report claimed the records that differed");
}
