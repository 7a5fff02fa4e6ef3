//! A failover, and the return of the side that was lost.

use raptormq_broker::switchover::Procedure;
use tokio::net::TcpListener;

use super::operator::{self, SWITCH};
use super::sides::{EAST, MODES, Mode, Sides, WEST, bodies_at, has_saved, until_caught_up, until_report};
use crate::support::*;

/// Leaves the east down, with two messages that the west lacks.
pub(super) async fn lose_the_east(sides: &mut Sides) {
    sides.master(EAST).await.send("T", 0, "copied").await;
    sides.caught_up(EAST).await;
    for rig in &mut sides.groups[WEST].rigs {
        rig.stop().await;
    }

    let master = sides.master(EAST).await;
    master.send("T", 0, "only in the east").await;
    master.send("T", 0, "only in the east too").await;
    sides.groups[EAST].rigs.iter_mut().for_each(Rig::kill);
    sides.groups[WEST].rigs.iter_mut().for_each(Rig::start);
}

#[tokio::test]
async fn the_old_side_steps_aside_and_saves_what_only_it_has() {
    for mode in MODES {
        let mut sides = Sides::start(mode).await;
        sides.assert_refused(WEST, Procedure::Failover, "responds; use `raptormq standby switch`").await;
        sides.assert_refused(EAST, Procedure::Rejoin, "this side is active").await;
        lose_the_east(&mut sides).await;

        let output = sides.complete(WEST, Procedure::Failover).await;
        assert!(output.contains("has stored after 20") && output.contains("consumers repeat"), "{output}");
        sides.master(WEST).await.send("T", 0, "in the west").await;

        sides.groups[EAST].rigs.iter_mut().for_each(Rig::start);
        sides.until_state(EAST, "replaced").await;
        for rig in &sides.groups[EAST].rigs {
            assert!(!rig.peer().try_send("T", "too late").await.is_success());
        }
        sides.until_listed(EAST, WEST).await;
        sides.assert_refused(EAST, SWITCH, "raptormq standby rejoin").await;

        sides.complete(EAST, Procedure::Rejoin).await;
        sides.caught_up(WEST).await;
        for rig in &sides.groups[EAST].rigs {
            assert!(has_saved(rig, "only in the east too"), "{mode:?}");
        }

        sides.complete(EAST, SWITCH).await;
        assert_eq!(bodies_at(&sides.master(EAST).await).await, ["copied", "in the west"]);
        sides.end().await;
    }
}

/// The consumer has read both lost messages in the east, and asks the west for the next offset.
#[tokio::test]
async fn a_running_consumer_skips_nothing_after_a_failover() {
    for (mode, is_late) in [(Mode::Configured, false), (Mode::Controller, false), (Mode::Configured, true)] {
        let mut sides = Sides::start(mode).await;
        sides.master(EAST).await.ok(crate::group::commit(0)).await;
        lose_the_east(&mut sides).await;
        sides.complete(WEST, Procedure::Failover).await;

        let master = sides.master(WEST).await;
        for number in 1..=3 {
            master.send("T", 0, format!("new {number}")).await;
        }

        if is_late {
            sides.groups[WEST].clock.advance(3_600_000);
            sides.groups[WEST].rigs[sides.master_index(WEST).await].settle().await;
        }

        let mut offset = 3;
        let mut received = Vec::new();
        until("the consumer reaches the end", async || {
            let response = master.try_pull(Pull { group: "g", ..Pull::new("T", offset).waiting(100) }).await;
            received.extend(bodies(&response));
            offset = response.fields.get("nextBeginOffset").unwrap().parse().unwrap();
            offset == 4
        })
        .await;
        assert!(received.ends_with(&["new 1", "new 2", "new 3"].map(str::to_owned)), "{mode:?}: {received:?}");
        sides.end().await;
    }
}

/// The consumer has requested a retry of the copied message, and that retry was lost with the east.
#[tokio::test]
async fn a_running_consumer_returns_to_its_stored_offset_after_a_failover() {
    for mode in MODES {
        let sides = fail_over_with_a_stored_offset(mode).await;

        let member = sides.master(WEST).await;
        assert_eq!(next_offset(&member, 2).await, 1, "{mode:?}");
        assert_eq!(bodies(&member.try_pull(Pull::new("T", 1).waiting(100)).await), ["copied"]);

        // Once the group has passed its old position, a member that takes over the queue repeats nothing.
        member.send("T", 0, "new").await;
        assert_eq!(next_offset(&member, 2).await, 3, "{mode:?}");
        member.ok(crate::group::commit(3)).await;
        assert_eq!(take_over(&sides).await, (3, 3), "{mode:?}");
        sides.end().await;
    }
}

/// The first member to return takes over every queue. It has not processed what it has prefetched when the owner returns.
#[tokio::test]
async fn a_former_owner_returns_to_the_stored_offset_although_another_member_has_prefetched() {
    let sides = fail_over_with_a_stored_offset(Mode::Configured).await;
    assert_eq!(take_over(&sides).await, (1, 2));

    let owner = sides.master(WEST).await;
    assert_eq!(next_offset(&owner, 2).await, 1);
    assert_eq!(next_offset(&owner, 1).await, 2);
    assert_eq!(next_offset(&owner, 2).await, 2);
    sides.end().await;
}

#[tokio::test]
async fn a_successor_starts_at_the_stored_offset_whatever_the_former_owner_commits() {
    let sides = fail_over_with_a_stored_offset(Mode::Configured).await;
    assert_eq!(take_over(&sides).await, (1, 2));

    let former_owner = sides.master(WEST).await;
    former_owner.join("member", "g", "T", "*").await;
    for old_position in [2, 3] {
        former_owner.ok(crate::group::commit(old_position)).await;
        assert_eq!(take_over(&sides).await, (1, 2));
    }
    sides.end().await;
}

#[tokio::test]
async fn a_successor_keeps_an_offset_that_was_reached_after_the_failover() {
    let sides = fail_over_with_a_stored_offset(Mode::Configured).await;

    let member = sides.master(WEST).await;
    assert_eq!(member.consumer_offset("g", "T", 0).await, Some(1));
    assert_eq!(next_offset(&member, 1).await, 2);
    member.ok(crate::group::commit(2)).await;

    assert_eq!(take_over(&sides).await, (2, 2));
    sides.end().await;
}

/// Promotes the west, whose queue ends at 2. The group `g` has the offset 1 there.
async fn fail_over_with_a_stored_offset(mode: Mode) -> Sides {
    let mut sides = Sides::start(mode).await;
    let east = sides.master(EAST).await;
    east.send("T", 0, "consumed").await;
    east.ok(crate::group::commit(1)).await;
    let standbys = sides.addresses(WEST);
    for standby in standbys.iter().map(Peer::new) {
        until("the standby has the offset", async || standby.consumer_offset("g", "T", 0).await == Some(1)).await;
    }

    lose_the_east(&mut sides).await;
    sides.complete(WEST, Procedure::Failover).await;
    sides
}

/// Where a push consumer continues after a pull from this offset.
async fn next_offset(member: &Peer, offset: i64) -> i64 {
    let response = member.try_pull(Pull::new("T", offset).waiting(100)).await;
    response.fields.get("nextBeginOffset").unwrap().parse().unwrap()
}

/// A new member queries the group's offset and pulls from it. Returns that offset, and where the member continues.
async fn take_over(sides: &Sides) -> (i64, i64) {
    let member = sides.master(WEST).await;
    let stored = member.consumer_offset("g", "T", 0).await.unwrap();
    (stored, next_offset(&member, stored).await)
}

/// A lost region does not respond at all, so the standby's first look at it takes seconds.
#[tokio::test]
async fn a_restarted_standby_reports_what_it_has_copied_before_it_has_looked_at_the_other_side() {
    let mut sides = Sides::start(Mode::Configured).await;
    sides.master(EAST).await.send("T", 0, "copied").await;
    sides.caught_up(EAST).await;

    let silent_name_server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let standby = &mut sides.groups[WEST].rigs[0];
    standby.settings.broker.peer_namesrv_addr = silent_name_server.local_addr().unwrap().to_string();
    standby.restart().await;

    let first_report = until_report(&standby.addr(), "it responds", |report| !report.is_null()).await;
    assert!(first_report["completeUntilMs"].is_i64(), "{first_report}");
    sides.end().await;
}

/// The east cannot see the west, and elects further masters meanwhile.
#[tokio::test]
async fn a_side_that_was_cut_off_steps_aside_whatever_its_epoch() {
    let mut sides = Sides::start(Mode::Controller).await;
    lose_the_east(&mut sides).await;
    sides.complete(WEST, Procedure::Failover).await;
    sides.master(WEST).await.send("T", 0, "in the west").await;
    sides.groups[WEST].rigs.iter_mut().for_each(Rig::kill);

    sides.groups[EAST].rigs.iter_mut().for_each(Rig::start);
    for round in 0..3 {
        let master = sides.groups[EAST].settled().await;
        sides.master(EAST).await.send("T", 0, format!("cut off {round}")).await;
        sides.groups[EAST].rigs[master].restart().await;
    }
    sides.groups[EAST].settled().await;

    sides.groups[WEST].rigs.iter_mut().for_each(Rig::start);
    sides.until_state(EAST, "replaced").await;
    sides.complete(EAST, Procedure::Rejoin).await;
    sides.caught_up(WEST).await;

    assert_eq!(bodies_at(&sides.master(WEST).await).await, ["copied", "in the west"]);
    assert!(sides.groups[EAST].rigs.iter().all(|rig| has_saved(rig, "cut off 2")));
    sides.end().await;
}

#[tokio::test]
async fn the_fullest_standby_is_promoted_even_if_it_is_configured_as_a_slave() {
    let mut sides = Sides::start(Mode::Configured).await;
    sides.groups[WEST].rigs[0].stop().await;
    sides.master(EAST).await.send("T", 0, "at the second standby").await;
    sides.caught_up(EAST).await;
    sides.groups[EAST].rigs.iter_mut().for_each(Rig::kill);
    sides.groups[WEST].rigs[0].start();
    crate::metrics::probe(&sides.groups[WEST].rigs[0], "/readyz", 503, "[ok] name").await;

    sides.complete(WEST, Procedure::Failover).await;
    assert_eq!(sides.master_index(WEST).await, 1);

    // The roles outlast a restart with the unchanged configuration.
    for rig in &mut sides.groups[WEST].rigs {
        rig.restart().await;
    }
    assert_eq!(sides.master_index(WEST).await, 1);
    assert_eq!(bodies_at(&sides.master(WEST).await).await, ["at the second standby"]);
    sides.end().await;
}

#[tokio::test]
async fn a_failover_names_a_surviving_slave_that_has_more() {
    let mut sides = Sides::start(Mode::Configured).await;
    for rig in &mut sides.groups[WEST].rigs {
        rig.stop().await;
    }
    sides.master(EAST).await.send("T", 0, "at the slave").await;
    sides.groups[EAST].rigs[0].kill();
    sides.groups[WEST].rigs.iter_mut().for_each(Rig::start);

    let output = sides.complete(WEST, Procedure::Failover).await;
    let warning = format!("{} on the other side responds, and has a longer log", sides.groups[EAST].rigs[1].addr());
    assert!(output.contains(&warning), "{output}");
    sides.end().await;
}

/// The standbys have the whole log, and were still copying a backlog from before it.
#[tokio::test]
async fn a_failover_names_the_backlogs_that_the_standby_lacks() {
    let mut sides = Sides::start(Mode::Configured).await;
    sides.groups[EAST].rigs.iter_mut().for_each(Rig::kill);
    for rig in &mut sides.groups[WEST].rigs {
        rig.stop().await;
        std::fs::write(rig.store_path("raptormq.incomplete"), "T backlog\n").unwrap();
    }
    sides.groups[WEST].rigs.iter_mut().for_each(Rig::start);

    let output = sides.complete(WEST, Procedure::Failover).await;
    assert!(output.contains("lacks older data too") && output.contains("not copied yet: 1, such as T"), "{output}");
    sides.end().await;
}

/// The fuller standby is killed before it has recorded that its last record was confirmed.
#[tokio::test]
async fn a_fuller_standby_that_was_down_saves_what_the_promoted_one_lacks() {
    for mode in MODES {
        let mut sides = Sides::start(mode).await;
        sides.groups[WEST].rigs[0].stop().await;
        sides.master(EAST).await.send("T", 0, "at the second standby").await;
        sides.caught_up(EAST).await;
        sides.groups[WEST].rigs[1].kill();
        sides.groups[EAST].rigs.iter_mut().for_each(Rig::kill);

        sides.groups[WEST].rigs[0].start();
        let output = sides.complete(WEST, Procedure::Failover).await;
        assert!(output.contains("may have more than"), "{output}");

        sides.groups[WEST].rigs[1].start();
        let [master, slave] = [0, 1].map(|index| sides.groups[WEST].rigs[index].addr());
        let following = async {
            until_report(&slave, "it has joined", |report| {
                report["state"] == "active" && report["isRejoining"] == false
            })
            .await;
            until_caught_up(&slave, &master).await;
        };
        operator::supervised(sides.rigs(), following).await;
        assert!(has_saved(&sides.groups[WEST].rigs[1], "at the second standby"), "{mode:?}");
        sides.end().await;
    }
}
