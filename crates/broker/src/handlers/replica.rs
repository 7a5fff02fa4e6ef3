//! The state of a replica (29031), and an operator's decisions about its role (29032, 29033).

use std::io;

use raptormq_config::TERMINAL;
use raptormq_controller::unstable as dledger;
use raptormq_remoting::Response;
use raptormq_tier::unstable as tier;

use super::call::{Call, Reply};
use super::pooled::{PoolCall, success};
use crate::access::record_access::SlaveComparison;
use crate::access::sender::Sender;
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::cluster::configured::report::Query;
use crate::cluster::configured::{saved, successor};
use crate::cluster::{Cluster, missing};
use crate::core::role::Admission;

const ELECTION_LOSS: &str = "acknowledged messages that only an absent member has, or a bucket that the next master cannot use. \
     That member may then need an empty store";
const ROLE_LOSS: &str = "this broker's role as master. As a slave, it keeps or saves what only it has";
const NOT_CONNECTED: &str = "not connected to the master; if that is down, ask again after its heartbeat timeout";

/// GET_REPLICA_STATE (29031).
pub(crate) fn state(broker: &Broker, call: &PoolCall<'_, '_>) -> Result<Response, Failure> {
    let core = &*broker.core;
    let query: Query = serde_json::from_slice(call.request.body).map_err(Failure::body)?;
    let member = Sender::of(core, call.incoming())?.slave_comparison(core, call.incoming());
    if !member.is_some_and(|member| !matches!(query, Query::Log { .. }) || matches!(member, SlaveComparison::Inner)) {
        return Err(Failure::forbidden("only the brokers of a group with configured roles may send this request"));
    }
    let body = query.respond(&broker.cluster).map_err(|error| Failure::system(error.to_string()))?;
    Ok(success().body(body))
}

/// RESUME_REPLICA (29032). The response has the fields `reason` if the broker waits, and `loss` if an operator can end
/// that: by having the controllers elect `candidateId` if there is one, by setting `brokerRole` if there is one, and
/// otherwise with `force`. That is rejected if the request names another `loss`.
pub(crate) fn resume(broker: &Broker, call: &PoolCall<'_, '_>) -> Result<Response, Failure> {
    let Some((reason, remedy)) = wait_of(&broker.cluster) else { return Ok(success()) };
    if let Remedy::Force { ref loss, apply } = remedy
        && call.request.fields.get("force") == Some("true")
    {
        if call.request.fields.get("loss").is_some_and(|shown| shown != loss.as_str()) {
            return Err(Failure::invalid(
                "nothing was changed, because the loss is now another; run the command again",
            ));
        }
        tracing::warn!(target: TERMINAL, "an operator at {} has chosen to continue without {loss}", call.peer.peer_addr());
        return apply(&broker.cluster, loss).map(|()| success()).map_err(|error| Failure::system(error.to_string()));
    }
    let response = success().field("reason", &reason);
    Ok(match remedy {
        Remedy::None => response,
        Remedy::Force { loss, .. } => response.field("loss", &loss),
        Remedy::Demote => response.field("loss", ROLE_LOSS).field("brokerRole", "SLAVE"),
        Remedy::Elect { broker_id } => {
            response.field("loss", ELECTION_LOSS).field("candidateId", &broker_id.to_string())
        }
    })
}

/// How an operator can end a wait.
enum Remedy {
    None,
    Force {
        loss: String,
        apply: Apply,
    },
    /// With a change of the settings.
    Demote,
    /// At the controllers, which check the operator's own account.
    Elect {
        broker_id: i64,
    },
}

/// Is given the loss that was accepted.
type Apply = fn(&Cluster, &str) -> io::Result<()>;

impl Remedy {
    fn force(loss: Option<&str>, apply: Apply) -> Remedy {
        loss.map_or(Remedy::None, |loss| Remedy::Force { loss: loss.to_owned(), apply })
    }
}

/// The reason for the first thing that the broker waits for.
fn wait_of(cluster: &Cluster) -> Option<(String, Remedy)> {
    let elected = cluster.elected.as_deref();
    let of_bucket = cluster.tiering.tier().and_then(tier::wait);
    let of_bucket = of_bucket.map(|wait| (wait.reason, Remedy::Force { loss: wait.loss, apply: force_bucket }));
    let is_cut_off = cluster.core.is_slave() && !cluster.following.status().is_connected;
    if let Some(wait) = cluster.configured.wait().filter(|_| elected.is_none() || is_cut_off) {
        Some((wait.reason, Remedy::force(wait.loss, force_role)))
    } else if let Admission::Closed(reason) = cluster.core.role.admission() {
        let remedy = if reason.ends_with(successor::CONFLICT) { Remedy::Demote } else { Remedy::None };
        of_bucket.filter(|(cause, _)| *cause == reason).or(Some((reason, remedy)))
    } else if let Some(reason) = missing::users(cluster) {
        Some((reason, Remedy::None))
    } else if let Some(member) = elected.and_then(|elected| elected.member.as_ref())
        && let Some(problem) = dledger::problem(member)
    {
        if dledger::is_foreign_to_master(member) {
            return Some((problem, Remedy::force(Some(saved::STORE_LOSS), start_over)));
        }
        let loss = dledger::awaits_absent_member(member).then_some(ELECTION_LOSS);
        Some((problem, Remedy::force(loss, force_election)))
    } else if let Some(elected) = elected.filter(|elected| elected.master_addr().is_none()) {
        let candidate = elected.elector.slave_id().filter(|_| elected.controlled.is_some());
        Some((elected.why_no_master(), candidate.map_or(Remedy::None, |broker_id| Remedy::Elect { broker_id })))
    } else if elected.is_some() && is_cut_off {
        Some((NOT_CONNECTED.into(), Remedy::None))
    } else if of_bucket.is_some() {
        of_bucket
    } else if let Some((_, reason)) = missing::reasons(cluster).next() {
        Some((reason, Remedy::force(Some(missing::LOSS), |cluster, _| missing::give_up(cluster))))
    } else {
        is_cut_off.then(|| ("not connected to a master; start it, or promote a slave".into(), Remedy::None))
    }
}

fn force_bucket(cluster: &Cluster, loss: &str) -> io::Result<()> {
    cluster.tiering.tier().into_iter().for_each(|it| tier::end_wait(it, loss));
    Ok(())
}

fn force_role(cluster: &Cluster, _loss: &str) -> io::Result<()> {
    cluster.configured.force();
    Ok(())
}

fn force_election(cluster: &Cluster, _loss: &str) -> io::Result<()> {
    cluster.elected.iter().flat_map(|elected| &elected.member).for_each(dledger::force_election);
    Ok(())
}

fn start_over(cluster: &Cluster, _loss: &str) -> io::Result<()> {
    cluster.configured.start_over.notify_one();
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
