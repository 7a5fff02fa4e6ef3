//! The state of a replica (29031), and an operator's decisions about its role (29032, 29033).

use std::io;

use raptormq_config::TERMINAL;
use raptormq_controller::unstable as dledger;
use raptormq_protocol::header::FieldValue;
use raptormq_remoting::Output;

use super::call::{Call, Reply};
use crate::access::record_access::SlaveComparison;
use crate::access::sender::Sender;
use crate::base::failure::Failure;
use crate::base::responses::{write_body, write_success};
use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::cluster::configured::report::Query;
use crate::cluster::missing::{self, Missing};
use crate::core::role::Admission;

const ELECTION_LOSS: &str =
    "acknowledged messages that only an absent member has. That member may then need an empty store";

/// GET_REPLICA_STATE (29031).
pub(crate) fn state(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let core = &*broker.core;
    let query: Query = serde_json::from_slice(call.request.body).map_err(Failure::body)?;
    let member = Sender::of(core, call.incoming())?.slave_comparison(core, call.incoming());
    if !member.is_some_and(|member| !matches!(query, Query::Log { .. }) || matches!(member, SlaveComparison::Inner)) {
        return Err(Failure::forbidden("only the brokers of a group with configured roles may send this request"));
    }
    Ok(call.respond_later(broker, &broker.consumers.read_pools.admin, move |broker| {
        let body = query.respond(&broker.cluster).map_err(|error| Failure::system(error.to_string()))?;
        Ok(move |to, out: &mut Output| write_body(body.into(), to, out))
    }))
}

/// RESUME_REPLICA (29032). The response has the fields `reason` if the broker waits, and `loss` if `force` ends that.
pub(crate) fn resume(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let Some((reason, remedy)) = wait_of(&broker.cluster) else { return Ok(call.success()) };
    if let Some(Override { loss, apply }) = remedy.filter(|_| call.request.fields.get("force") == Some("true")) {
        tracing::warn!(target: TERMINAL, "an operator at {} has chosen to continue without {loss}", call.peer.peer_addr());
        return Ok(call.respond_later(broker, &broker.consumers.read_pools.admin, move |broker| {
            apply(&broker.cluster).map(|()| write_success).map_err(|error| Failure::system(error.to_string()))
        }));
    }
    let write = |field: &mut dyn FnMut(&str, FieldValue<'_>)| {
        field("reason", FieldValue::Text(&reason));
        remedy.inspect(|remedy| field("loss", FieldValue::Text(remedy.loss)));
    };
    Ok(call.success_fields_body(write, Vec::new()))
}

/// How an operator can end a wait.
#[derive(Clone, Copy)]
struct Override {
    loss: &'static str,
    apply: fn(&Cluster) -> io::Result<()>,
}

/// The reason for the first thing that the broker waits for.
fn wait_of(cluster: &Cluster) -> Option<(String, Option<Override>)> {
    let elected = cluster.elected.as_deref();
    if let Some(wait) = cluster.configured.wait() {
        Some((wait.reason, wait.loss.map(|loss| Override { loss, apply: force_role })))
    } else if let Admission::Closed(reason) = cluster.core.role.admission() {
        Some((reason, None))
    } else if let Some(member) = elected.and_then(|elected| elected.member.as_ref())
        && let Some(problem) = dledger::problem(member)
    {
        Some((
            problem,
            dledger::awaits_absent_member(member).then_some(Override { loss: ELECTION_LOSS, apply: force_role }),
        ))
    } else if let Some(elected) = elected.filter(|elected| elected.master_addr().is_none()) {
        Some((elected.why_no_master(), None))
    } else {
        Some((
            Missing::all(cluster).next()?.to_string(),
            Some(Override { loss: missing::LOSS, apply: missing::give_up }),
        ))
    }
}

fn force_role(cluster: &Cluster) -> io::Result<()> {
    match &cluster.elected {
        Some(elected) => elected.member.iter().for_each(dledger::force_election),
        None => cluster.configured.force(),
    }
    Ok(())
}

/// DESIGNATE_MASTER (29033). In controller mode, it only prepares the broker for `electMaster`.
pub(crate) fn designate(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let elected = broker.cluster.elected.as_ref();
    let elected =
        elected.ok_or_else(|| Failure::invalid("this broker has a configured role; change brokerRole instead"))?;
    tracing::info!(by = %call.peer.peer_addr(), "an operator has chosen this broker as the next master");
    *broker.tiering.failure_as_master.lock() = None;
    elected.member.iter().for_each(dledger::designate);
    Ok(call.success())
}
