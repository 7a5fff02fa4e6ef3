//! The queues that each broker group contributes to the placement of a topic's keys, also while the group is unavailable.
//!
//! The phase of an outage advances only when a route arrives. A key therefore never moves because a route is stale.

use std::collections::BTreeMap;

use raptormq_protocol::body::PERM_WRITE;
use raptormq_protocol::key_placement::{Outage, OutagePhase};
use raptormq_protocol::route::TopicRouteData;
use tokio::time::Instant;

use crate::route::{MASTER_ID, QUEUES_MAX, Route};

/// The shares of a topic, by broker name.
pub(crate) type KeyShares = BTreeMap<String, Share>;

/// The write queues of one broker group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) queue_count: i32,
    /// `None` while the group accepts messages.
    pub(crate) absence: Option<Absence>,
}

/// A period in which a broker group accepts no messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Absence {
    pub(crate) since: Instant,
    /// Whether the group was made read-only. Otherwise the group has lost its master.
    pub(crate) is_read_only: bool,
    pub(crate) phase: OutagePhase,
}

impl Share {
    /// The phase of the group's outage, or `None` if the group accepts messages.
    pub(crate) fn phase(&self) -> Option<OutagePhase> {
        self.absence.map(|absence| absence.phase)
    }
}

impl Absence {
    fn new(since: Instant, is_read_only: bool) -> Absence {
        let elapsed = since.elapsed();
        let phase = if is_read_only { OutagePhase::read_only(elapsed) } else { OutagePhase::without_master(elapsed) };
        Absence { since, is_read_only, phase }
    }
}

/// The shares that a name server's response describes.
pub(crate) fn reported(data: &TopicRouteData, outages: &[Outage]) -> KeyShares {
    let mut shares = KeyShares::new();
    for outage in outages {
        let since = Instant::now().checked_sub(outage.elapsed()).unwrap_or_else(Instant::now);
        let share =
            Share { queue_count: outage.queue_count.min(QUEUES_MAX), absence: Some(Absence::new(since, false)) };
        shares.insert(outage.broker_name.clone(), share);
    }

    for queues in &data.queue_datas {
        let group = data.broker_datas.iter().find(|group| group.broker_name == queues.broker_name);
        let has_master = group.is_some_and(|group| group.broker_addrs.contains_key(&MASTER_ID));
        if has_master && queues.perm & PERM_WRITE != 0 {
            let share = Share { queue_count: queues.write_queue_nums.clamp(0, QUEUES_MAX), absence: None };
            shares.insert(queues.broker_name.clone(), share);
        }
    }
    shares
}

/// Adds the outages that the client has observed itself. RocketMQ's name servers report no outages, and neither does a
/// name server that has just started.
pub(crate) fn inherit(route: &mut Route, previous: &Route) {
    for (name, share) in &previous.shares {
        let reported = match route.shares.get(name) {
            Some(Share { absence: None, .. }) => continue,
            Some(current) => current.absence,
            None if route.running_without_topic.contains(name) => continue,
            None => None,
        };

        let since = share.absence.or(reported).map_or_else(Instant::now, |absence| absence.since);
        let seems_drained = match share.absence {
            Some(absence) => absence.is_read_only,
            // A drained group keeps its master. A read-only master at another address is a slave that acts as master.
            None => route.master(name) == previous.master(name),
        };
        let absence = Absence::new(since, seems_drained && reported.is_none());
        if absence.phase != OutagePhase::Removed {
            route.shares.insert(name.clone(), Share { absence: Some(absence), ..*share });
        }
    }
}
