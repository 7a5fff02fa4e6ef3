//! Each decision about another broker, for each thing that the two ids can show.

use raptormq_protocol::standby::{STANDBY_ID_MIN, StandbyState};

use super::look::{Contact, Listed, Own, Sides};
use super::record::Promotion;
use super::report::Report;
use super::source::NoSource;
use super::{member, old_side, source};
use crate::identity::{GroupId, Identity};

const OURS: Option<GroupId> = Some(GroupId(1));
const THEIRS: Option<GroupId> = Some(GroupId(2));
const LATER: Promotion = Promotion { number: 1, at_ms: 1 };

/// The other broker's id, whether it shares a record, and whether it may belong to the group.
const KINDS: [(Option<GroupId>, bool, bool); 4] =
    [(OURS, false, true), (None, false, true), (THEIRS, true, true), (THEIRS, false, false)];

fn own(state: StandbyState) -> Own {
    let identity = Identity { group_id: OURS, is_empty: false };
    let mut own =
        Own { address: "own".to_owned(), identity, is_master: state.is_member(), has_peer: true, ..Own::default() };
    own.record.state = state;
    own
}

fn report(state: StandbyState, group_id: Option<GroupId>, promotion: Promotion) -> Report {
    let is_master = state.is_member();
    let mut report = Report { group_id, promotion, is_master, accepts_sends: is_master, ..Report::default() };
    report.status.state = state;
    report.position.log_end = 100;
    report
}

fn at_peer(report: Report, shares_record: bool) -> Sides {
    let peer_id = Some(if report.is_master { 0 } else { STANDBY_ID_MIN });
    let contact = Some(Ok(Contact::Report { report: Box::new(report), shares_record }));
    let broker = Listed { address: "other".to_owned(), own_id: None, peer_id, contact };
    Sides { brokers: vec![broker], has_peer_listing: true, shares_name_servers: false }
}

fn at_own_side(report: Report, shares_record: bool) -> Sides {
    let mut sides = at_peer(report, shares_record);
    sides.brokers[0].own_id = sides.brokers[0].peer_id.take();
    sides
}

#[test]
fn no_broker_steps_aside_for_joins_follows_or_tells_another_group() {
    for (group_id, shares_record, is_kin) in KINDS {
        let promoted = report(StandbyState::Active, group_id, LATER);
        let elsewhere = at_peer(promoted.clone(), shares_record);
        assert_eq!(member::replacement(&own(StandbyState::Active), &elsewhere).is_some(), is_kin);
        assert_eq!(member::rival(&own(StandbyState::Active), &elsewhere).is_none(), is_kin);

        let error = NoSource::OtherGroup { address: "other".to_owned(), is_empty: false };
        let expected = if is_kin { None } else { Some(error) };
        assert_eq!(source::choose(&own(StandbyState::Standby), &elsewhere).err(), expected);

        let here = at_own_side(promoted, shares_record);
        assert_eq!(member::membership(&own(StandbyState::Standby), &here).is_some(), is_kin);
        assert_eq!(member::is_production_at_copy(&own(StandbyState::Detached), &here.brokers[0]), is_kin);

        let mut master = own(StandbyState::Active);
        master.record.promotion = LATER.next(2);
        assert_eq!(old_side::to_tell(&master, &here).len(), usize::from(is_kin));
    }
}

#[test]
fn a_master_registers_only_where_a_standby_copies_its_group() {
    for (group_id, sources, expected) in [
        (OURS, "elsewhere", Some(true)),
        (THEIRS, "own", Some(false)),
        (None, "own", Some(true)),
        (None, "elsewhere", None),
    ] {
        let mut standby = report(StandbyState::Standby, group_id, Promotion::default());
        standby.sources.insert(sources.to_owned());
        let is_wanted = member::is_wanted_at_peer(&own(StandbyState::Active), &at_peer(standby, false));
        assert_eq!(is_wanted, expected, "{group_id:?} {sources}");
    }
}

#[test]
fn an_empty_master_steps_aside_only_for_a_side_that_has_copied_from_its_address() {
    let mut empty = own(StandbyState::Active);
    empty.identity.is_empty = true;
    let mut promoted = report(StandbyState::Active, THEIRS, LATER);
    assert!(member::replacement(&empty, &at_peer(promoted.clone(), false)).is_none());

    promoted.sources.insert(empty.address.clone());
    assert!(member::replacement(&empty, &at_peer(promoted, false)).is_some());
}

#[test]
fn without_an_id_another_clusters_name_shows_another_group() {
    let promoted = Report { cluster_name: "other".to_owned(), ..report(StandbyState::Active, None, LATER) };
    assert!(member::replacement(&own(StandbyState::Active), &at_peer(promoted, false)).is_none());
}

#[test]
fn a_member_follows_only_a_master_with_its_state_and_promotion() {
    use StandbyState::{Active, Detached, Standby};
    let same = Promotion::default();

    for (state, has_peer, master_state, promotion, expected) in [
        (Active, true, Active, same, true),
        (Active, true, Active, LATER, false),
        (Active, true, Detached, LATER, false),
        (Active, false, Active, LATER, true),
        (Detached, false, Detached, same, true),
        (Detached, false, Active, same, false),
        (Standby, true, Active, LATER, true),
    ] {
        let master = report(master_state, OURS, promotion);
        let may_follow = member::may_follow(&own(state).record, has_peer, &master);
        assert_eq!(may_follow, expected, "{state} {has_peer} {master_state} {promotion:?}");
    }
}
