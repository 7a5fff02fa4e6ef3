//! The procedures of docs/operating/backup.md: a slave is backed up while its group serves, and the group is restored.

use std::fs;
use std::path::{Path, PathBuf};

use raptormq_config::{BrokerRole, BrokerSettings};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::CleanControllerBrokerDataRequestHeader;
use raptormq_remoting::Request;
use tempfile::TempDir;

use crate::compaction::replicas::name_server;
use crate::group::{Group, Mode, about};
use crate::support::*;
use crate::tiered::Bucket;
use crate::tiered::agreement::uploaded;

/// Returns the warnings.
fn back_up(settings: &BrokerSettings, to: &Path) -> String {
    raptormq_broker::back_up(settings, to, &mut |finding| panic!("{finding}")).unwrap().warnings.concat()
}

struct Backup(TempDir);

impl Backup {
    /// Stops the broker, and backs it up.
    async fn of(rig: &mut Rig) -> Backup {
        rig.stop().await;
        let backup = Backup(TempDir::new().unwrap());
        back_up(&rig.settings, &backup.path());
        for name in ["brokerIdentity", "raptormq.group", "raptormq.reserve", "raptormq.copying"] {
            assert!(!backup.path().join(name).exists(), "{name}");
        }
        backup
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("backup")
    }

    /// Stops the brokers, and replaces their stores.
    async fn restore(&self, rigs: &mut [Rig]) {
        for rig in rigs {
            if rig.is_running() {
                rig.stop().await;
            }
            fs::rename(rig.store_path(""), rig.directory.path().join("store.old")).unwrap();
            let mut settings = rig.settings.clone();
            settings.store.store_path_root_dir = self.path().display().to_string();
            back_up(&settings, &rig.store_path(""));
        }
    }
}

async fn restore_group(group: &mut Group, backup: &Backup) {
    backup.restore(&mut group.rigs).await;
    if group.controllers.is_some() {
        let header = CleanControllerBrokerDataRequestHeader {
            cluster_name: Some("DefaultCluster"),
            broker_name: "broker-a",
            ..Default::default()
        };
        let clean = Request::new(RequestCode::CLEAN_BROKER_DATA).header(&header);
        until("the group is forgotten", async || group.controller().call(clean.clone()).await.is_success()).await;
    }
    group.rigs.iter_mut().for_each(Rig::start);
}

async fn back_up_slave(group: &mut Group) -> Backup {
    group.ok(Message::new("T").request("before")).await;
    let slave = (group.settled().await + 1) % group.rigs.len();
    until("the slave has it", async || group.rigs[slave].peer().max_offset("T", 0).await > 0).await;
    let backup = Backup::of(&mut group.rigs[slave]).await;
    group.ok(Message::new("T").request("during")).await;
    group.rigs[slave].start();
    backup
}

#[tokio::test]
async fn an_elected_group_returns_to_the_backup_of_a_slave() {
    for mode in [Mode::Dledger, Mode::Controller] {
        let mut group = Group::in_mode(mode, 3, |_| ());
        let backup = back_up_slave(&mut group).await;
        group.ok(about(RequestCode::DELETE_TOPIC_IN_BROKER, "T")).await;
        restore_group(&mut group, &backup).await;
        group.ok(Message::new("T").request("after")).await;
        assert_eq!(group.bodies("T", 0).await, ["before", "after"], "{mode:?}");
    }
}

#[tokio::test]
async fn a_restored_group_continues_after_its_bucket() {
    let bucket = Bucket::new();
    let mut group = Group::new(3, |settings| bucket.configure(settings));
    let backup = back_up_slave(&mut group).await;
    uploaded(&group.master().await).await;
    restore_group(&mut group, &backup).await;
    group.ok(Message::new("T").request("after")).await;
    assert_eq!(group.bodies("T", 0).await, ["before", "during", "after"]);
}

#[tokio::test]
async fn a_master_and_its_slave_return_to_the_backup_of_the_slave() {
    let names = name_server().await;
    let mut rigs = [(0, BrokerRole::AsyncMaster), (1, BrokerRole::Slave)].map(|role| {
        Rig::with(|settings| {
            settings.broker.namesrv_addr = names.namesrv_addr().into();
            settings.broker.broker_ip1 = "127.0.0.1".into();
            settings.broker.broker_ip2 = "127.0.0.1".into();
            settings.broker.slave_read_enable = true;
            (settings.broker.broker_id, settings.store.broker_role) = role;
        })
    });
    rigs[0].peer().send("T", 0, "before").await;
    until("the slave has it", async || rigs[1].peer().pull("T", 0, 0).await.texts() == ["before"]).await;
    let backup = Backup::of(&mut rigs[1]).await;
    rigs[0].peer().send("T", 0, "during").await;
    rigs[1].start();
    until("the slave has caught up", async || rigs[1].peer().max_offset("T", 0).await == 2).await;

    backup.restore(&mut rigs).await;
    rigs.iter_mut().for_each(Rig::start);
    until("a send is accepted", async || rigs[0].peer().try_send("T", "after").await.is_success()).await;
    until("the slave follows", async || rigs[1].peer().pull("T", 0, 0).await.texts() == ["before", "after"]).await;
}

#[tokio::test]
async fn a_backup_has_the_default_layout_wherever_the_files_were() {
    let disks = TempDir::new().unwrap();
    let mut group = Group::in_mode(Mode::Controller, 1, |settings| {
        let store = &mut settings.store;
        store.store_path_commit_log = format!("{0}/a,{0}/b", disks.path().display());
        store.store_path_epoch_file = format!("{}/epochs", disks.path().display());
        store.store_path_broker_identity = format!("{}/config/identity", store.store_path_root_dir);
    });
    let texts: Vec<String> = (0..20).map(|number| format!("{number:0600}")).collect();
    for text in &texts {
        group.ok(Message::new("T").request(text)).await;
    }
    let backup = Backup::of(&mut group.rigs[0]).await;
    assert!(fs::read_dir(disks.path().join("b")).unwrap().next().is_some());
    assert!(group.rigs[0].store_path("config/identity").exists());
    assert!(!backup.path().join("config/identity").exists());

    fs::remove_file(disks.path().join("epochs")).unwrap();
    group.rigs[0].settings.store.store_path_commit_log.clear();
    restore_group(&mut group, &backup).await;
    assert_eq!(group.bodies("T", 0).await, texts);
}

#[tokio::test]
async fn a_backup_warns_of_a_log_directory_that_it_was_not_given() {
    let disk = TempDir::new().unwrap();
    let mut rig = Rig::with(|settings| {
        settings.store.mapped_file_size_commit_log = 4096;
        settings.store.max_message_size = 1024;
    });
    for number in 0..20 {
        rig.peer().send("T", 0, format!("{number:0600}")).await;
    }
    rig.stop().await;
    let first = "00000000000000000000";
    let old = rig.directory.path().join("old");
    fs::create_dir(&old).unwrap();
    fs::rename(rig.store_path("commitlog").join(first), old.join(first)).unwrap();
    assert!(back_up(&rig.settings, &disk.path().join("partial")).contains("oldest commit log files are missing"));

    rig.settings.store.read_only_commit_log_store_paths = old.display().to_string();
    assert_eq!(back_up(&rig.settings, &disk.path().join("whole")), "");
}

#[tokio::test]
async fn a_store_whose_index_was_turned_off_is_not_damaged() {
    let mut rig = Rig::with(|_| ());
    let keyed = || Message::new("T").property("KEYS", "key").request("body");
    rig.peer().ok(keyed()).await;
    rig.stop().await;
    for is_indexed in [false, true] {
        rig.settings.store.message_index_enable = is_indexed;
        rig.start();
        rig.peer().ok(keyed()).await;
        rig.stop().await;
        let backup = Backup(TempDir::new().unwrap());
        assert!(back_up(&rig.settings, &backup.path()).contains("messageIndexEnable"));
        assert!(backup.path().exists());
    }
}

#[tokio::test]
async fn a_backup_warns_of_a_member_that_has_not_caught_up() {
    let disk = TempDir::new().unwrap();
    let mut group = Group::in_mode(Mode::Dledger, 3, |_| ());
    for rig in &mut group.rigs {
        rig.stop().await;
    }
    let rig = &mut group.rigs[0];
    fs::remove_dir_all(rig.store_path("")).unwrap();
    rig.start();
    rig.stop().await;
    assert!(back_up(&rig.settings, &disk.path().join("backup")).contains("has not finished copying"));
}
