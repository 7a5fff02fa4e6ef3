//! Producer and consumer roles under access control 2.0. RocketMQ has no such commands.

use raptormq_client::{ClientRole, RoleChange, RolePlan, UserError};
use raptormq_protocol::route::BrokerData;

use crate::cluster::permissions::warn_if_unenforced;
use crate::cluster::targets::{self, MASTER_ID};
use crate::command::{Arguments, Command, Kind, Opt, Run};
use crate::failure::{Failure, Result};
use crate::rules::Rule;
use crate::session::{Session, line};

const CLUSTER: Opt =
    Opt::value("c", "clusterName", "All brokers of this cluster").one_of().with(&[Rule::IgnoredWith("b")]);

pub(crate) const GRANT: Command = Command {
    name: "grantRole",
    about: "Give a user the permissions that a producer or a consumer needs",
    kind: Kind::Changes,
    options: &[
        CLUSTER,
        Opt::value("b", "brokerAddr", "The master, host:port").one_of(),
        Opt::value("u", "username", "Name of the user").required(),
        Opt::value("r", "role", "producer or consumer").required(),
        Opt::value("t", "topics", "Topics, or prefixes such as order-*, comma-separated").required(),
        Opt::value("g", "group", "The group of a consumer, or a prefix"),
        Opt::value("i", "sourceIp", "Addresses and networks that new entries are limited to, comma-separated")
            .with(&[Rule::Means("", "all addresses")]),
        Opt::flag("", "reply", "The consumer may also reply to request messages"),
        Opt::value("", "traceTopic", "The trace topic (default: RMQ_SYS_TRACE_TOPIC)"),
        Opt::flag("", "noTrace", "Do not grant permission to write traces").with(&[Rule::Excludes("traceTopic")]),
    ],
    run: Run::Handler(|session, arguments| Box::pin(change_role(session, arguments, RoleChange::Grant))),
};

pub(crate) const REVOKE: Command = Command {
    name: "revokeRole",
    about: "Revoke the permissions of a producer or a consumer",
    kind: Kind::Changes,
    options: &[
        CLUSTER,
        Opt::value("b", "brokerAddr", "The master, host:port").one_of(),
        Opt::value("u", "username", "Name of the user").required(),
        Opt::value("r", "role", "producer or consumer").required(),
        Opt::value("t", "topics", "Topics or prefixes, comma-separated; omit them to revoke only the group"),
        Opt::value("g", "group", "The group of a consumer; omit it if the user needs it for other topics"),
        Opt::value("", "traceTopic", "The trace topic (default: RMQ_SYS_TRACE_TOPIC)"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(change_role(session, arguments, RoleChange::Revoke))),
};

/// A broker that fails is reported, and the others are still changed.
async fn change_role(session: &Session<'_>, arguments: &Arguments, change: RoleChange) -> Result<()> {
    let role = role_of(arguments, change).map_err(|error| Failure::argument(error.to_string()))?;
    let username = arguments.require("u")?;
    for broker in brokers(session, arguments).await? {
        let plans = session.admin.plan_role(&broker, username, &role, change).await;
        for (address, plan) in session.or_default(plans.map_err(Failure::from)) {
            let outcome = async { apply(session, &address, username, change, plan?).await };
            session.continue_after(outcome.await.map_err(|failure| at_broker(&address, failure)))?;
        }
    }
    Ok(())
}

fn role_of(arguments: &Arguments, change: RoleChange) -> Result<ClientRole, UserError> {
    let role = ClientRole::named(arguments.get("r").unwrap_or_default(), &arguments.list("t"), arguments.get("g"))?;
    let mut role = role.with_source_ips(&arguments.list("i"))?;
    if arguments.has("reply") {
        role = role.with_replies()?;
    }
    if arguments.has("noTrace") || arguments.has("traceTopic") {
        role = role.with_trace_topic(arguments.get("traceTopic"))?;
    }
    role.check(change).map(|()| role)
}

async fn brokers(session: &Session<'_>, arguments: &Arguments) -> Result<Vec<BrokerData>> {
    let Some(address) = arguments.get("b") else {
        return targets::groups_with_users(session, arguments.require("c")?).await;
    };
    let cluster = session.admin.broker_config(address).await?.remove("brokerClusterName").unwrap_or_default();
    if session.admin.ha_status(address).await.is_ok_and(|state| !state.master) {
        return Err(Failure::argument(format!("{address} is a slave; specify its master, or the cluster with -c")));
    }
    Ok(vec![BrokerData { cluster, broker_addrs: [(MASTER_ID, address.to_owned())].into(), ..BrokerData::default() }])
}

async fn apply(session: &Session<'_>, address: &str, username: &str, change: RoleChange, plan: RolePlan) -> Result<()> {
    let verb = if change == RoleChange::Grant { "grant" } else { "revoke" };
    let changes = if plan.changes.is_empty() { "nothing to change".to_owned() } else { plan.changes.join(", ") };
    let work = session.admin.apply_role(address, username, &plan);
    session.change(format_args!("{verb} the role of {username} on broker {address}: {changes}"), work).await?;
    warn_if_unenforced(session, address).await;
    for warning in &plan.warnings {
        session.report(&format!("User:{username} on {address}: {warning}"));
    }
    if let Some(reason) = &plan.still_allowed {
        return Err(Failure::argument(format!("{changes}, but {reason}")));
    }
    match change == RoleChange::Revoke && plan.changes.is_empty() {
        true => line!(session, "revoke role to {address} changed nothing: the user has none of its permissions"),
        false => line!(session, "{verb} role to {address} success: {changes}"),
    }
    Ok(())
}

/// Adds the broker to the error. Otherwise the same error from the next broker would be suppressed as a duplicate.
fn at_broker(address: &str, failure: Failure) -> Failure {
    match (failure.code(), failure) {
        (_, failure @ Failure::Output(_)) => failure,
        (Some(code), failure) => Failure::Coded(code, format!("broker {address}: {failure}")),
        (None, failure) => Failure::argument(format!("broker {address}: {failure}")),
    }
}
