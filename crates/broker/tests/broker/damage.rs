//! A flipped bit is never delivered. Another member repairs it, or its queue waits until an operator voids it.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use raptormq_config::BrokerSettings;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::storage::{DAMAGE_FIELD, Damage};
use raptormq_remoting::Request;

use crate::backlog::site::*;
use crate::compaction::replicas::name_server;
use crate::group::Mode;
use crate::metrics::{probe, values};
use crate::pop::{names, pop, wanted};
use crate::standby::groups::pair;
use crate::standby::sides::until_caught_up;
use crate::support::*;
use crate::tables::probes::request;

/// The body of the second of three messages of T, and what the damage makes of it.
const INTACT: &str = "T pays 100";
const DAMAGED: &str = "T pays 900";
const LOG: &str = "commitlog";
const SIDE_LOGS: &str = "compacted";

/// The files in a directory and below it that contain a text, each with its position.
fn find(directory: &Path, text: &str) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            found.extend(find(&path, text));
            continue;
        }

        let bytes = fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(text.len()).position(|window| window == text.as_bytes()) {
            found.push((path, at as u64));
        }
    }
    found
}

fn overwrite(directory: &Path, old: &str, new: &str) {
    let found = find(directory, old);
    assert!(!found.is_empty(), "{} does not have {old:?}", directory.display());
    for (path, at) in found {
        fs::OpenOptions::new().write(true).open(path).unwrap().write_all_at(new.as_bytes(), at).unwrap();
    }
}

/// Flips a bit of [`INTACT`] while the member is stopped.
async fn damage_and_restart(site: &mut Site, member: usize, directory: &str) {
    let rig = &mut site.group.rigs[member];
    rig.stop().await;
    overwrite(&rig.store_path(directory), INTACT, DAMAGED);
    rig.start();
}

/// The group g has not consumed the three messages of T, which are in a full file.
async fn with_messages(roles: Roles, change: impl Fn(&mut BrokerSettings)) -> Site {
    let site = Site::new(roles, change).await;
    site.subscribe("g", "T").await;
    site.send("T", 0..3).await;
    site.roll().await;
    site.settled().await;
    site
}

async fn found_damage(peer: &Peer) -> Damage {
    until("the damage is reported", async || report(peer).await.damage.pop()).await
}

async fn void(peer: &Peer, damage: &Damage) {
    let response = peer.ok(signed(Request::new(RequestCode::VOID_DAMAGE).field(DAMAGE_FIELD, &damage.id))).await;
    assert_eq!(response.fields.get("count"), Some("1"));
}

fn without_the_second() -> Vec<String> {
    [numbered("T", 0..1), numbered("T", 2..3)].concat()
}

/// Waits until a member has all three messages. No pull may return anything else meanwhile.
async fn wait_until_repaired(rig: &Rig) {
    let peer = rig.peer();
    let intact = numbered("T", 0..3);
    until("the message is repaired", async || {
        let (all, code) = pulled(&peer, "T", 0).await;
        assert!(intact.starts_with(&all), "{all:?}");
        if all == intact { Ok(()) } else { Err(format!("{all:?} {code:?}")) }
    })
    .await;
    until("no damage is left", async || report(&peer).await.damage.is_empty()).await;
}

/// The scrub finds the damage at each running member in turn, in the commit log and then in the side log.
async fn each_member_is_repaired(roles: Roles, change: fn(&mut BrokerSettings)) {
    let site = with_messages(roles, |settings| {
        settings.store.scrub_interval = 1000;
        change(settings);
    })
    .await;

    for directory in [LOG, SIDE_LOGS] {
        if directory == SIDE_LOGS {
            site.age();
            site.evict().await;
        }
        for member in [site.settled().await, site.slave().await] {
            let rig = site.rig(member);
            let directory = rig.store_path(directory);
            until("the member has the message", async || !find(&directory, INTACT).is_empty()).await;
            overwrite(&directory, INTACT, DAMAGED);
            until(&format!("member {member} has repaired {}", directory.display()), async || {
                site.advance(200);
                find(&directory, DAMAGED).is_empty()
            })
            .await;
            wait_until_repaired(rig).await;
        }
    }
}

fn with_passwords(settings: &mut BrokerSettings) {
    crate::users::checking(settings);
    settings.store.ha_shared_secret = "for this group".into();
    // The tests read the runtime information without a signature.
    settings.auth.authentication_whitelist = "28".into();
    settings.auth.authorization_whitelist = "28".into();
}

#[tokio::test]
async fn a_master_and_its_slave_repair_each_other() {
    each_member_is_repaired(Roles::Configured, |_| ()).await;
}

#[tokio::test]
async fn a_master_and_its_slave_repair_each_other_with_passwords() {
    each_member_is_repaired(Roles::Configured, with_passwords).await;
}

#[tokio::test]
async fn controlled_members_repair_each_other() {
    each_member_is_repaired(Roles::Elected(Mode::Controller), |_| ()).await;
}

#[tokio::test]
async fn controlled_members_repair_each_other_with_passwords() {
    each_member_is_repaired(Roles::Elected(Mode::Controller), with_passwords).await;
}

#[tokio::test]
async fn dledger_members_repair_each_other() {
    each_member_is_repaired(Roles::Elected(Mode::Dledger), |_| ()).await;
}

#[tokio::test]
async fn dledger_members_repair_each_other_with_passwords() {
    each_member_is_repaired(Roles::Elected(Mode::Dledger), with_passwords).await;
}

#[tokio::test]
async fn a_read_finds_the_damage_of_a_restarted_member() {
    let mut site = with_messages(Roles::Configured, with_default_flush).await;
    for member in [0, 1] {
        damage_and_restart(&mut site, member, LOG).await;
        wait_until_repaired(site.rig(member)).await;
        assert_eq!(values(site.rig(member), "raptormq_damage_repaired_total"), [1]);
    }
    site.send("T", 3..4).await;
    wait_for(&site.rig(1).peer(), "T", 0, &numbered("T", 0..4)).await;
}

#[tokio::test]
async fn a_master_repairs_its_log_from_the_side_log_of_a_slave() {
    let site = with_messages(Roles::Configured, |settings| settings.store.scrub_interval = 0).await;
    // A slave copies the groups only from time to time.
    until("the slave knows the backlog", async || {
        let report = site.surveyed(1).await;
        report.topics.iter().flat_map(|topic| &topic.groups).any(|usage| usage.group == "g")
    })
    .await;

    site.age();
    overwrite(&site.rig(0).store_path(LOG), INTACT, DAMAGED);

    // Only the slave runs its retention, so the master does not look at the message before the slave has moved it.
    let slave = site.rig(1).peer();
    until("the slave has deleted its first file", async || {
        site.advance(20);
        slave.ok(Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
        log_start(&slave).await > 0
    })
    .await;

    site.delete_to(FILE_BYTES).await;
    wait_until_repaired(site.rig(0)).await;
}

#[tokio::test]
async fn without_a_replica_the_queue_waits_until_the_message_is_voided() {
    for directory in [LOG, SIDE_LOGS] {
        println!("{directory}");
        let mut site = Site::new(Roles::Alone, with_default_flush).await;
        site.subscribe("g", "T").await;
        assert!(site.master().await.join("gone", "late", "T", "*").await.is_success());
        site.advance(10);
        let sent = site.send("T", 0..3).await;
        site.send("Other", 0..1).await;
        site.roll().await;
        if directory == SIDE_LOGS {
            site.age();
            site.evict().await;
        }
        damage_and_restart(&mut site, 0, directory).await;

        let peer = site.master().await;
        let (before, code) = pulled(&peer, "T", 0).await;
        assert!(
            numbered("T", 0..1).starts_with(&before) && code != ResponseCode::PULL_NOT_FOUND,
            "{before:?} {code:?}"
        );
        let view = Request::new(RequestCode::VIEW_MESSAGE_BY_ID).field("offset", &sent[1].to_string());
        for request in [view.field("topic", "T"), crate::group::send_back(sent[1])] {
            assert!(!peer.call(request).await.is_success());
        }
        site.send("Other", 1..2).await;
        wait_for(&peer, "Other", 1, &numbered("Other", 1..2)).await;

        let damage = found_damage(&peer).await;
        assert!(damage.path.contains(directory), "{damage:?}");
        assert!(damage.messages.iter().any(|it| it.topic == "T" && it.queue_offset == 1), "{damage:?}");
        void(&peer, &damage).await;
        wait_for(&peer, "T", 0, &without_the_second()).await;
        assert_eq!(expired(&site.surveyed(0).await), ["g T 1", "late T 1"]);

        site.group.rigs[0].restart().await;
        let peer = site.master().await;
        assert_eq!(names(&pop(&peer, wanted(32)).await), without_the_second().join(" "));
        assert_eq!(report(&peer).await.damage, []);
    }
}

#[tokio::test]
async fn a_damaged_last_record_keeps_its_offset() {
    for roles in [Roles::Alone, Roles::Configured] {
        println!("{roles:?}");
        let mut site = Site::new(roles, with_default_flush).await;
        site.subscribe("g", "T").await;
        site.send("T", 0..2).await;
        site.settled().await;
        damage_and_restart(&mut site, 0, LOG).await;

        let peer = site.master().await;
        let mut expected = numbered("T", 0..3);
        if roles == Roles::Alone {
            pulled(&peer, "T", 0).await;
            void(&peer, &found_damage(&peer).await).await;
            expected = without_the_second();
        }

        site.send("T", 2..3).await;
        wait_for(&peer, "T", 0, &expected).await;
        assert_eq!(peer.max_offset("T", 0).await, 3);
    }
}

#[tokio::test]
async fn a_standby_follows_although_its_last_record_is_damaged_at_its_source() {
    for is_voided in [false, true] {
        println!("voided: {is_voided}");
        let servers = [name_server().await, name_server().await];
        let [mut master, mut standby] = pair(&servers, with_default_flush).await;
        master.peer().send("T", 0, INTACT).await;
        until_caught_up(&standby.addr(), &master.addr()).await;
        standby.stop().await;

        master.stop().await;
        overwrite(&master.store_path(LOG), INTACT, DAMAGED);
        master.start();
        let peer = master.peer();
        until("the master serves", async || peer.try_send("T", "later").await.is_success()).await;
        pulled(&peer, "T", 0).await;
        let damage = found_damage(&peer).await;
        if is_voided {
            void(&peer, &damage).await;
        }

        standby.start();
        until_caught_up(&standby.addr(), &master.addr()).await;
        let expected = if is_voided { vec!["first", "later"] } else { vec!["first", INTACT, "later"] };
        wait_for(&peer, "T", 0, &Vec::from_iter(expected.into_iter().map(str::to_owned))).await;

        master.kill();
        standby.kill();
        for server in servers {
            server.shutdown().await;
        }
    }
}

#[tokio::test]
async fn a_pop_does_not_pass_damage_and_retention_does_not_delete_it() {
    let mut site = with_messages(Roles::Alone, |_| ()).await;
    damage_and_restart(&mut site, 0, LOG).await;
    site.age();
    let peer = site.master().await;
    let damage = until("retention has found the damage", async || {
        site.tick().await;
        report(&peer).await.damage.pop()
    })
    .await;

    let mut popped = Vec::new();
    for _ in 0..3 {
        let response = peer.get(RequestCode::POP_MESSAGE, &wanted(32)).await;
        popped.extend(bodies(&response));
    }
    assert_eq!((popped, log_start(&peer).await), (numbered("T", 0..1), 0));

    void(&peer, &damage).await;
    assert_eq!(names(&pop(&peer, wanted(32)).await), "T pays 200");
}

#[tokio::test]
async fn a_purge_lasts_although_its_record_is_damaged_or_void() {
    /// Where a record has its magic number and its body.
    const DAMAGED_AT: [u64; 2] = [5, 88];

    for at in DAMAGED_AT {
        println!("byte {at}");
        let mut site = Site::new(Roles::Alone, |settings| settings.store.scrub_interval = 1000).await;
        site.subscribe("g", "T").await;
        site.send("T", 0..2).await;
        let log_offset: u64 = site.master().await.runtime().await["commitLogMaxOffset"].parse().unwrap();
        site.ok(request("29011 topic=T purgeId=1 groupCount=1")).await;
        site.send("T", 2..3).await;

        let rig = &mut site.group.rigs[0];
        rig.stop().await;
        let path = rig.store_path("commitlog/00000000000000000000");
        fs::OpenOptions::new().write(true).open(path).unwrap().write_all_at(b"#", log_offset + at).unwrap();
        rig.start();
        let peer = site.master().await;
        wait_for(&peer, "T", 0, &numbered("T", 2..3)).await;

        let damage = until("the scrub has found the damage", async || {
            site.advance(1000);
            report(&peer).await.damage.pop()
        })
        .await;
        void(&peer, &damage).await;
        site.group.rigs[0].restart().await;
        wait_for(&site.master().await, "T", 0, &numbered("T", 2..3)).await;
    }
}

/// The master has the only copy, which is damaged, when its slave starts with an empty store.
async fn a_new_slave_passes_damage(directory: &str, is_voided_first: bool) {
    let mut site = with_messages(Roles::Configured, |_| ()).await;
    site.wipe(1).await;
    if directory == SIDE_LOGS {
        site.age();
        site.evict().await;
    }
    damage_and_restart(&mut site, 0, directory).await;
    let master = site.master().await;
    if is_voided_first {
        pulled(&master, "T", 0).await;
        void(&master, &found_damage(&master).await).await;
    }

    site.group.rigs[1].start();
    site.send("Other", 0..1).await;
    let slave = site.rig(1).peer();
    wait_for(&slave, "Other", 0, &numbered("Other", 0..1)).await;
    if !is_voided_first {
        let damage = found_damage(&master).await;
        let (before, _) = pulled(&slave, "T", 0).await;
        assert!(numbered("T", 0..1).starts_with(&before), "{before:?}");
        void(&master, &damage).await;
    }

    wait_for(&slave, "T", 0, &without_the_second()).await;
    probe(site.rig(1), "/readyz", 200, "").await;
    site.group.rigs[1].restart().await;
    site.send("T", 3..4).await;
    wait_for(&site.rig(1).peer(), "T", 3, &numbered("T", 3..4)).await;
}

#[tokio::test]
async fn a_new_slave_passes_a_damaged_record_and_learns_of_its_void() {
    a_new_slave_passes_damage(LOG, false).await;
}

#[tokio::test]
async fn a_new_slave_passes_a_voided_record() {
    a_new_slave_passes_damage(LOG, true).await;
}

#[tokio::test]
async fn a_new_slave_copies_a_damaged_side_log_once_it_is_voided() {
    a_new_slave_passes_damage(SIDE_LOGS, false).await;
}

/// A stopped master, whose delayed or timer message [`INTACT`] is damaged. It is followed by an intact one.
async fn with_damaged_waiting_message(roles: Roles, (property, value): (&'static str, &str)) -> Site {
    let mut site = Site::new(roles, |_| ()).await;
    for body in numbered("T", 1..3) {
        site.ok(Message::new("T").property(property, value).request(&body)).await;
    }
    site.roll().await;
    site.settled().await;
    site.rig(0).settle().await;
    damage_and_restart(&mut site, 0, LOG).await;
    site
}

/// Both wait for ten minutes.
const WAITING: [(&str, &str); 2] = [("DELAY", "14"), ("TIMER_DELAY_MS", "600000")];

#[tokio::test]
async fn a_damaged_delayed_or_timer_message_is_not_delivered() {
    for waiting in WAITING {
        println!("{waiting:?}");
        let site = with_damaged_waiting_message(Roles::Alone, waiting).await;
        let peer = site.master().await;
        site.advance(HOUR_MS);
        void(&peer, &found_damage(&peer).await).await;

        until("the intact message is delivered", async || {
            site.advance(1000);
            peer.max_offset("T", 0).await > 0
        })
        .await;
        wait_for(&peer, "T", 0, &numbered("T", 2..3)).await;
    }
}

#[tokio::test]
async fn other_waiting_messages_pass_a_damaged_one_that_no_replica_can_repair() {
    for waiting in WAITING {
        println!("{waiting:?}");
        let mut site = with_damaged_waiting_message(Roles::Alone, waiting).await;
        for end in [3, 4] {
            wait_for_deliveries(&site, &numbered("T", 2..end)).await;
            found_damage(&site.master().await).await;

            let later = numbered("T", end..end + 1).remove(0);
            site.ok(Message::new("T").property(waiting.0, waiting.1).request(&later)).await;
            site.group.rigs[0].restart().await;
        }
        wait_for_deliveries(&site, &numbered("T", 2..5)).await;

        // The message was not given up.
        let rig = &mut site.group.rigs[0];
        rig.stop().await;
        overwrite(&rig.store_path(LOG), DAMAGED, INTACT);
        rig.start();
        wait_for_deliveries(&site, &[numbered("T", 2..5), numbered("T", 1..2)].concat()).await;
    }
}

/// Lets all waiting messages become due, and waits until T has these.
async fn wait_for_deliveries(site: &Site, expected: &[String]) {
    let peer = site.master().await;
    site.advance(HOUR_MS);
    until("the intact messages are delivered", async || {
        site.advance(1000);
        peer.max_offset("T", 0).await >= expected.len() as i64
    })
    .await;
    wait_for(&peer, "T", 0, expected).await;
}

#[tokio::test]
async fn a_damaged_delayed_or_timer_message_is_delivered_after_its_repair() {
    for waiting in WAITING {
        println!("{waiting:?}");
        let site = with_damaged_waiting_message(Roles::Configured, waiting).await;
        let peer = site.master().await;
        site.advance(HOUR_MS);
        until("both messages are delivered", async || {
            site.advance(1000);
            peer.max_offset("T", 0).await >= 2
        })
        .await;

        let (mut all, _) = pulled(&peer, "T", 0).await;
        all.sort();
        assert_eq!(all, numbered("T", 1..3));
    }
}
