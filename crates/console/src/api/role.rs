//! Grants and revokes the role of a producer or a consumer under ACL 2.0.

use raptormq_client::{ClientRole, RoleChange, RolePlan, UserError};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::route::BrokerData;
use serde::Deserialize;

use super::BATCH_MAX;
use super::acl::{with_enforcement, with_missed_brokers};
use crate::cluster::concurrently;
use crate::failure::{Code, Outcomes, Result};
use crate::http::call::{Call, expected};
use crate::http::request::Flag;

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct GrantRoleRequest {
    username: String,
    #[cfg_attr(test, schemars(extend("enum" = ["producer", "consumer"])))]
    role: String,
    /// A name that ends in `*` is a prefix.
    topics: Vec<String>,
    /// Required for a consumer.
    group: Option<String>,
    /// Limits new entries to these addresses and networks.
    source_ips: Option<Vec<String>>,
    /// Whether a consumer may also reply to request messages.
    #[serde(default)]
    reply: Flag,
    /// Whether the user may write traces. Defaults to true.
    trace: Option<Flag>,
    trace_topic: Option<String>,
    #[serde(default)]
    dry_run: Flag,
    clusters: Option<Vec<String>>,
    brokers: Option<Vec<String>>,
}

pub(super) async fn grant(call: &Call, request: GrantRoleRequest) -> Result<Outcomes> {
    change_role(call, RoleChange::Grant, request).await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct RevokeRoleRequest {
    username: String,
    #[cfg_attr(test, schemars(extend("enum" = ["producer", "consumer"])))]
    role: String,
    topics: Option<Vec<String>>,
    group: Option<String>,
    trace_topic: Option<String>,
    #[serde(default)]
    dry_run: Flag,
    clusters: Option<Vec<String>>,
    brokers: Option<Vec<String>>,
}

pub(super) async fn revoke(call: &Call, request: RevokeRoleRequest) -> Result<Outcomes> {
    let granted = GrantRoleRequest {
        username: request.username,
        role: request.role,
        topics: request.topics.unwrap_or_default(),
        group: request.group,
        source_ips: None,
        reply: Flag(false),
        trace: None,
        trace_topic: request.trace_topic,
        dry_run: request.dry_run,
        clusters: request.clusters,
        brokers: request.brokers,
    };
    change_role(call, RoleChange::Revoke, granted).await
}

async fn change_role(call: &Call, change: RoleChange, request: GrantRoleRequest) -> Result<Outcomes> {
    let (admin, role) = (&call.cluster.admin, &role_of(&request, change)?);
    let (username, is_dry_run) = (request.username.as_str(), request.dry_run.0);
    let targets = super::targets(request.clusters, request.brokers)?;
    let members = call.cluster.members(&targets).await?;
    let by_broker = concurrently(members.chunk_by(|one, other| one.name == other.name), |members| async move {
        let broker = BrokerData {
            broker_addrs: members.iter().map(|member| (member.id, member.address.clone())).collect_tree(),
            broker_name: members[0].name.clone(),
            cluster: members[0].cluster.clone(),
            ..BrokerData::default()
        };
        let plans = match admin.plan_role(&broker, username, role, change).await {
            Ok(plans) => plans,
            Err(error) => return vec![(broker.broker_name, Err(error.into()))],
        };
        let mut outcomes = Vec::new();
        for (address, plan) in plans {
            let outcome = async {
                let plan = plan?;
                if !is_dry_run {
                    admin.apply_role(&address, username, &plan).await?;
                }
                let detail = detail(plan)?;
                Result::<String>::Ok(with_enforcement(admin, &address, detail).await)
            };
            outcomes.push((format!("{} {address}", broker.broker_name), outcome.await));
        }
        outcomes
    });
    let outcomes = Outcomes(by_broker.await.into_iter().flatten().collect());
    Ok(with_missed_brokers(admin, &targets, &members, outcomes).await)
}

fn role_of(request: &GrantRoleRequest, change: RoleChange) -> Result<ClientRole> {
    let invalid = |error: UserError| Code::Invalid.because(error);
    let source_ips = request.source_ips.as_deref().unwrap_or_default();
    for (name, count) in [("topics", request.topics.len()), ("sourceIps", source_ips.len())] {
        if count > BATCH_MAX {
            return Err(expected(name, &format!("at most {BATCH_MAX} items")));
        }
    }
    let role = ClientRole::named(&request.role, &request.topics, request.group.as_deref()).map_err(invalid)?;
    let mut role = role.with_source_ips(source_ips).map_err(invalid)?;
    if request.reply.0 {
        role = role.with_replies().map_err(invalid)?;
    }
    role = match (request.trace, request.trace_topic.as_deref()) {
        (Some(Flag(false)), Some(_)) => return Err(Code::Invalid.because("traceTopic: not allowed if trace is false")),
        (None | Some(Flag(true)), None) => role,
        (_, topic) => role.with_trace_topic(topic).map_err(invalid)?,
    };
    role.check(change).map(|()| role).map_err(invalid)
}

fn detail(plan: RolePlan) -> Result<String> {
    let changes = if plan.changes.is_empty() { "nothing to change".to_owned() } else { plan.changes.join(", ") };
    let detail = [vec![changes], plan.warnings].concat().join("; ");
    match plan.still_allowed {
        Some(reason) => Err(Code::Invalid.because(format!("{detail}, but {reason}"))),
        None => Ok(detail),
    }
}
