//! The requests that rate limits and the flow control of cold reads have affected. A name appears with its first one.

use raptormq_metrics::{Metric, Snapshot};

use crate::broker::Broker;

const REJECTED: Metric = Metric::counter("raptormq_rate_limit_rejected_total", "Requests that a limit has rejected.");
const DELAYED: Metric =
    Metric::counter("raptormq_rate_limit_delayed_total", "Pulls and pops that a limit has delayed.");

pub(super) fn collect(broker: &Broker, out: &mut Snapshot) {
    for limited in broker.consumers.flow.limited() {
        let labels = [("name", limited.name.as_str()), ("operation", limited.operation), ("scope", limited.scope)];
        out.add(REJECTED, &labels, limited.state.rejected_count as f64);
        out.add(DELAYED, &labels, limited.state.delayed_count as f64);
    }
}
