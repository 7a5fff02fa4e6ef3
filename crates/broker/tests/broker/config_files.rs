//! Files of `store/config` that were edited by hand or emptied.

use std::fs;

use raptormq_protocol::code::RequestCode;
use raptormq_store::Clock;

use crate::group::{about, commit};
use crate::support::*;

const MISTYPED: &str = "{\n\t\"topicConfigTable\":{\n\t\t\"Edited\" {}\n\t}\n}";

#[tokio::test]
async fn a_damaged_file_is_kept_under_another_name_and_never_becomes_the_backup() {
    let clock = still_clock();
    let mut rig = Rig::with_clock(clock.clone(), |_| ());
    rig.peer().try_send("T", "x").await;
    rig.stop().await;
    let config = rig.directory.path().join("store/config");
    for damage in [MISTYPED, ""] {
        fs::rename(config.join("topics.json"), config.join("topics.json.bak")).unwrap();
        fs::write(config.join("topics.json"), damage).unwrap();
        clock.advance(1000);
        rig.start();
        let aside = config.join(format!("topics.json.damaged-{}", clock.now_ms()));
        assert_eq!(fs::read_to_string(aside).unwrap(), damage);
        assert_eq!(bodies(&rig.peer().try_pull(Pull::new("T", 0)).await), ["x"]);
        rig.stop().await;
        assert!(rig.persisted("topics.json.bak").contains("\"T\":{"));
    }
}

#[tokio::test]
async fn an_empty_file_without_a_backup_is_set_aside() {
    let clock = still_clock();
    let mut rig = Rig::with_clock(clock.clone(), |_| ());
    rig.stop().await;
    let file = rig.directory.path().join("store/config/consumerOffset.json");
    fs::write(&file, "").unwrap();
    fs::write(file.with_added_extension("bak"), "").unwrap();
    rig.start();
    assert!(file.with_added_extension(format!("damaged-{}", clock.now_ms())).exists());
}

#[tokio::test]
async fn a_changed_offset_counts_only_if_somebody_has_written_the_file() {
    for (is_edited, expected) in [(false, 1), (true, 6)] {
        let clock = still_clock();
        let mut rig = Rig::with_clock(clock.clone(), |_| ());
        rig.peer().send_together("T", 7).await;
        rig.peer().try_pull(Pull::new("T", 0)).await;
        assert!(rig.peer().call(commit(2)).await.is_success());
        rig.stop().await;

        let path = rig.store_path("config/consumerOffset.json");
        let text = rig.persisted("consumerOffset.json");
        let with_offset = |offset: i64| text.replace("\"T@g\":{0:2", &format!("\"T@g\":{{0:{offset}"));
        fs::write(path.with_added_extension("bak"), with_offset(1)).unwrap();

        let modified = fs::metadata(&path).unwrap().modified().unwrap();
        fs::write(&path, with_offset(6)).unwrap();
        if !is_edited {
            fs::File::options().write(true).open(&path).unwrap().set_modified(modified).unwrap();
        }

        rig.start();
        assert_eq!(offset(&rig.peer().call(about(RequestCode::QUERY_CONSUMER_OFFSET, "T")).await), expected);
        assert_eq!(path.with_added_extension(format!("damaged-{}", clock.now_ms())).exists(), !is_edited);
    }
}

#[test]
fn without_a_backup_the_start_fails_with_the_cause_and_position() {
    for (name, text, reason) in [
        ("consumerOffset.json", MISTYPED, "(line 3: expected a colon)"),
        ("topics.json", MISTYPED, "(line 3: expected a colon)"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let config = directory.path().join("store/config");
        fs::create_dir_all(&config).unwrap();
        fs::write(config.join(name), text).unwrap();
        let said = raptormq_broker::start(settings(&directory)).map(drop).unwrap_err().to_string();
        assert!(said.contains(&format!("{name} is damaged")) && said.contains(reason), "{said}");
        assert_eq!(fs::read_dir(config).unwrap().count(), 1, "nothing was changed");
    }
}

#[tokio::test]
async fn a_compacted_topic_of_an_earlier_version_still_takes_messages_with_keys() {
    let mut rig = Rig::new();
    rig.stop().await;
    let topics = "{topicConfigTable:{T:{attributes:{'cleanup.policy':'COMPACTION'}}}}";
    fs::write(rig.directory.path().join("store/config/topics.json"), topics).unwrap();
    rig.start();
    let peer = rig.peer();
    assert_eq!(peer.try_send("T", "x").await.remark.as_deref(), Some("Required message key is missing"));
    assert!(peer.call(Message::new("T").property("KEYS", "k").request("x")).await.is_success());
}

#[tokio::test]
async fn offsets_survive_switching_lmqs_on_and_off() {
    let mut rig = Rig::with_clock(still_clock(), |_| ());
    rig.peer().send_together("T", 5).await;
    rig.peer().try_pull(Pull::new("T", 0)).await;
    let plain = rig.directory.path().join("store/config/consumerOffset.json");
    for (committed, enable_lmq) in [(1, true), (2, false), (3, true), (4, false)] {
        let before = rig.persisted("consumerOffset.json");
        assert!(rig.peer().call(commit(committed)).await.is_success());
        rig.stop().await;
        assert!(rig.persisted("consumerOffset.json").contains(&format!("\"T@g\":{{0:{committed}")));
        if committed == 4 {
            // In an old store, this file was left alone while LMQs were on.
            fs::write(&plain, before).unwrap();
            fs::File::options().write(true).open(&plain).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        rig.settings.store.enable_lmq = enable_lmq;
        rig.start();
        assert_eq!(offset(&rig.peer().call(about(RequestCode::QUERY_CONSUMER_OFFSET, "T")).await), committed);
    }
}
