//! A standby chooses its source, and copies it.

use std::future::pending;
use std::rc::Rc;

use raptormq_leadership::sides::look::Sides;
use raptormq_leadership::sides::source::{self, NoSource};

use super::LOOK_INTERVAL_MS;
use super::look::blinded;
use crate::broker::{Broker, configured, elected};
use crate::executor::{race, sleep};
use crate::network::Address;
use crate::setup::{Defect, Mode};
use crate::trace::note;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) address: Address,
    epoch: i32,
}

/// The result of the last look for a source.
#[derive(Default)]
pub(super) struct Search {
    pub(super) obstacle: Option<NoSource>,
    /// How many records the standby lacked when its source last responded.
    pub(super) lag: Option<u64>,
}

pub(super) async fn update(broker: &Broker, sides: &Sides) {
    let blinded = blinded(broker, sides, Defect::FollowsOtherGroup);
    let sides = blinded.as_ref().unwrap_or(sides);
    let own = broker.own();

    let master = match source::choose(&own, sides) {
        Ok(master) => master,
        Err(obstacle) => return give_up(broker, obstacle).await,
    };
    let report = master.report().expect("no broker of the model is RocketMQ");
    source::adopt(&own, sides, &master.address, report, &mut broker.disk_mut().record);

    let lag = u64::try_from(report.position.log_end - broker.disk().log_end()).unwrap_or(0);
    broker.standby.search.replace(Search { obstacle: None, lag: Some(lag) });
    let address = broker.world.machine(&master.address).node.address;
    set_source(broker, Some(Source { address, epoch: report.position.epoch }));
}

async fn give_up(broker: &Broker, obstacle: NoSource) {
    // The last records may still be in flight from a source that is gone.
    if !matches!(obstacle, NoSource::NameServersSilent | NoSource::NoMaster { .. } | NoSource::Silent { .. }) {
        set_source(broker, None);
    }
    if let NoSource::OtherGroup { address, is_empty } = &obstacle
        && source::may_start_over(&broker.own(), address, *is_empty)
    {
        broker.offer_store().await;
    }
    broker.standby.search.borrow_mut().obstacle = Some(obstacle);
}

fn set_source(broker: &Broker, source: Option<Source>) {
    if broker.standby.source.replace(source) != source {
        note!("{} has the source {source:?}", broker.address);
        broker.changed.notify();
    }
}

/// Models `standby/replication.rs` and `standby/elector.rs`.
pub(super) async fn follow(broker: Rc<Broker>) {
    broker.registrar.announce(&broker, 0);
    loop {
        let source = broker.standby.source.get();
        race(broker.changed.until(|| broker.standby.source.get() != source), copy(&broker, source)).await;
        broker.configured.wait.set(None);
    }
}

async fn copy(broker: &Broker, source: Option<Source>) {
    let Some(Source { address, epoch }) = source else { return pending().await };
    if broker.mode() == Mode::Configured {
        broker.registrar.master.set(Some(address));
        return configured::follow(broker).await;
    }

    while epoch < broker.disk().fence {
        broker.offer_store().await;
        sleep(LOOK_INTERVAL_MS).await;
    }
    broker.disk_mut().fence = epoch;
    elected::follow(broker, address, epoch).await;
}
