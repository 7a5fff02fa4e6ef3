//! A master creates its group's id, and the other brokers adopt it.

use std::rc::Rc;

use raptormq_leadership::identity::{self, Following, GroupId, Identity};
use raptormq_leadership::sides::member;

use super::{Broker, Message, standby};
use crate::setup::Defect;

/// At a member: waits until it is a listed master without an id, and gives it one.
pub(super) async fn create(broker: Rc<Broker>) {
    let began_empty = broker.disk().log.is_empty();
    let has_id = || broker.disk().group_id.is_some();
    broker.changed.until(|| has_id() || (!broker.is_slave() && broker.registrar.registered_count() > 0)).await;
    if has_id() {
        return;
    }

    let sides = standby::look_at_own_side(&broker).await;
    let inherited = member::inherited_id(&broker.own(), &sides, began_empty);
    broker.disk_mut().group_id.get_or_insert(inherited.unwrap_or(GroupId(broker.world.unique_id())));
    broker.registrar.note_change(&broker);
}

/// Runs before a slave or a standby copies a master's log. Returns whether it may.
pub(super) async fn adopt(broker: &Broker, master: Identity, log: &[Message]) -> bool {
    let shares_record = broker.disk().common_count(log) > 0 || broker.world.has_defect(Defect::FollowsOtherGroup);
    let own = broker.disk().identity();

    match identity::follow(own, master, shares_record) {
        Following::Keep => true,
        Following::Adopt(group_id) => {
            broker.disk_mut().group_id = Some(group_id);
            broker.registrar.note_change(broker);
            true
        }
        Following::Refuse => {
            broker.offer_store().await;
            false
        }
    }
}
