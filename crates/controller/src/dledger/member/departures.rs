//! A master records how much of its log an absent member can have, so that the next election need not wait for it.
//!
//! Such a record must stay true through a crash. So the master stops admitting a member before it reads the end of its
//! log, and admits that member again only when the record is gone from the disk. A record says nothing about later
//! epochs.

use std::collections::{BTreeMap, BTreeSet};

use super::{Member, Node};
use crate::dledger::election::Departures;
use crate::dledger::view::View;
use crate::{Epoch, MemberId, Position, Role};

/// A slave's permission to copy the master's log. The admission must outlive the connection.
pub struct Admission {
    master: Member,
    slave: MemberId,
}

/// Which members a master sends its log to.
#[derive(Debug, Default)]
pub(crate) struct Admissions {
    /// How many connections of each member are admitted, or wait for that.
    counts: BTreeMap<MemberId, usize>,
    /// The members whose departure from an epoch may be on disk.
    barred: BTreeSet<(Epoch, MemberId)>,
}

impl Member {
    /// Waits until the master of `epoch` may send its log to a slave.
    pub async fn admit(&self, epoch: Epoch, slave: MemberId) -> Admission {
        self.0.view.change(|view| *view.admissions.counts.entry(slave).or_default() += 1);
        let admission = Admission { master: self.clone(), slave };
        self.0.view.until(|view| !view.admissions.barred.contains(&(epoch, slave))).await;
        admission
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.master.0.view.change(|view| *view.admissions.counts.entry(self.slave).or_default() -= 1);
    }
}

pub(super) async fn run(node: &Node) {
    let shared = &node.shared;
    loop {
        shared.view.until(|view| departed(node, view) != view.admissions.barred).await;
        let departed = shared.view.change(|view| {
            let departed = departed(node, view);
            view.admissions.barred.extend(&departed);
            departed
        });

        let end = node.host.replica().log.end;
        let earlier = shared.persister.with(|saved| saved.departures.clone());
        let mut departures = Departures::new();
        for &(epoch, id) in &departed {
            let log = match earlier.get(&id) {
                Some(recorded) if recorded.epoch == epoch => *recorded,
                _ => Position { epoch, end },
            };
            departures.insert(id, log);
        }

        shared.persister.with(|saved| saved.departures.clone_from(&departures));
        shared.persister.save().await;
        shared.change(|view| {
            view.me.departures = departures;
            view.admissions.barred = departed;
        });
    }
}

/// The departures that should be on disk.
fn departed(node: &Node, view: &View) -> BTreeSet<(Epoch, MemberId)> {
    let Admissions { counts, barred } = &view.admissions;
    let epoch = match view.role {
        // A write before the master serves would delay the switch.
        Role::Master { epoch, .. } if view.me.served == epoch => epoch,
        _ => return barred.clone(),
    };

    let mut departed = BTreeSet::new();
    for peer in node.group().others() {
        let is_connected = counts.get(&peer.id).is_some_and(|count| *count > 0);
        // If sends need this member, its return must not wait for a write to the disk.
        let is_dispensable = view.link(peer.id).is_none() && view.me.has_majority;
        if !is_connected && (is_dispensable || barred.contains(&(epoch, peer.id))) {
            departed.insert((epoch, peer.id));
        }
    }
    departed
}
