//! Controller mode: the controllers, their settings, sync state sets, elections and epochs.

use std::collections::BTreeSet;
use std::fmt::Display;

use raptormq_client::{ControllerAdmin, ResponseCode};
use raptormq_protocol::body::{ReplicaIdentity, ReplicasInfo};
use raptormq_protocol::collections::CollectTree;

use crate::cluster::setting_change::{ServerKind, SettingChange};
use crate::cluster::{settings, targets};
use crate::command::{Arguments, Command, Kind, Opt, Run};
use crate::failure::{Failure, Result};
use crate::rules::Rule;
use crate::session::{Session, line, record};

const CONTROLLERS: Opt = Opt::value("a", "controllerAddress", "Controllers, host:port, separated by ;").required();

pub(crate) const GET_SYNC_STATE_SET: Command = Command {
    name: "getSyncStateSet",
    about: "Show which brokers of a group are in sync",
    kind: Kind::Shows,
    options: &[
        CONTROLLERS,
        Opt::value("c", "clusterName", "All brokers of this cluster").with(&[Rule::IgnoredWith("b")]),
        Opt::value("b", "brokerName", "Name of the broker"),
        Opt::number("i", "interval", "Repeat at this interval, in seconds"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(sync_state_sets(session, arguments))),
};

pub(crate) const GET_BROKER_EPOCH: Command = Command {
    name: "getBrokerEpoch",
    about: "Show the epochs of a broker's log",
    kind: Kind::Shows,
    options: &[
        Opt::value("c", "clusterName", "All brokers of this cluster").with(&[Rule::IgnoredWith("b")]),
        Opt::value("b", "brokerName", "Name of the broker"),
        Opt::number("i", "interval", "Repeat at this interval, in seconds"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(epochs(session, arguments))),
};

pub(crate) const GET_CONTROLLER_META_DATA: Command = Command {
    name: "getControllerMetaData",
    about: "Show the controllers and their leader",
    kind: Kind::Shows,
    options: &[CONTROLLERS],
    run: Run::Handler(|session, arguments| Box::pin(metadata(session, arguments))),
};

pub(crate) const GET_CONTROLLER_CONFIG: Command = Command {
    name: "getControllerConfig",
    about: "Show the settings of controllers",
    kind: Kind::Shows,
    options: &[CONTROLLERS],
    run: Run::Handler(|session, arguments| Box::pin(get_config(session, arguments))),
};

pub(crate) const UPDATE_CONTROLLER_CONFIG: Command = Command {
    name: "updateControllerConfig",
    about: "Change a setting of controllers at runtime",
    kind: Kind::Changes,
    options: &[
        CONTROLLERS,
        Opt::value("k", "key", "Key of the setting").required(),
        Opt::value("v", "value", "The new value").required(),
    ],
    run: Run::Handler(|session, arguments| Box::pin(update_config(session, arguments))),
};

pub(crate) const ELECT_MASTER: Command = Command {
    name: "electMaster",
    about: "Make the controller elect a master",
    kind: Kind::Changes,
    options: &[
        CONTROLLERS,
        Opt::number("b", "brokerId", "Id of the broker").required(),
        Opt::value("bn", "brokerName", "Name of the broker").required(),
        Opt::value("c", "clusterName", "All brokers of this cluster").required(),
    ],
    run: Run::Handler(|session, arguments| Box::pin(elect_master(session, arguments))),
};

pub(crate) const CLEAN_BROKER_METADATA: Command = Command {
    name: "cleanBrokerMetadata",
    about: "Remove a broker's metadata from the controller",
    kind: Kind::Changes,
    options: &[
        CONTROLLERS,
        Opt::value("b", "brokerControllerIdsToClean", "Ids to remove, separated by ;"),
        Opt::value("bn", "brokerName", "Name of the broker").required(),
        Opt::value("c", "clusterName", "All brokers of this cluster"),
        Opt::flag("l", "cleanLivingBroker", "Remove it even if the broker is running"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(clean(session, arguments))),
};

fn controllers(session: &Session<'_>, arguments: &Arguments) -> Result<ControllerAdmin> {
    let controllers = session.admin.controllers(arguments.require("a")?);
    match controllers.addresses() {
        [] => Err(Failure::argument("-a is empty: expected controllers as host:port, separated by ;")),
        _ => Ok(controllers),
    }
}

/// Formats a missing value as Java does.
fn or_null(value: Option<impl Display>) -> String {
    value.map_or_else(|| "null".to_owned(), |value| value.to_string())
}

async fn sync_state_sets(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (controllers, interval) = (controllers(session, arguments)?, arguments.interval_s()?);
    loop {
        let names: Vec<String> = match (arguments.get("b"), arguments.get("c")) {
            (Some(name), _) => vec![name.to_owned()],
            (None, Some(cluster)) => {
                let names = session.admin.cluster_info().await?.cluster_addr_table.remove(cluster);
                names.ok_or_else(|| targets::no_such_cluster(cluster))?.into_iter().collect()
            }
            (None, None) => return Err(Failure::Usage),
        };
        let groups = controllers.sync_state_sets(&names).await?;
        for (name, group) in &groups {
            print_sync_state_set(session, name, group)?;
        }
        if groups.is_empty() {
            let names = names.join(", ");
            let text = format!(
                "the controllers do not know {names}; no broker in controller mode has registered with that name"
            );
            session.report_failure(&Failure::argument(text));
        }
        if !session.wait_for_next_round(interval).await? {
            return Ok(());
        }
    }
}

fn print_sync_state_set(session: &Session<'_>, name: &str, group: &ReplicasInfo) -> Result<()> {
    record!(session, "brokerName": name, "replicasInfo": group);
    line!(session, "\n#brokerName\t{name}");
    line!(session, "#MasterBrokerId\t{}", or_null(group.master_broker_id));
    line!(session, "#MasterAddr\t{}", or_null(group.master_address.as_ref()));
    line!(session, "#MasterEpoch\t{}", group.master_epoch);
    line!(session, "#SyncStateSetEpoch\t{}", group.sync_state_set_epoch);
    line!(session, "#SyncStateSetNums\t{}", group.in_sync_replicas.len());
    for (label, replicas) in [("InSync", &group.in_sync_replicas), ("NotInSync", &group.not_in_sync_replicas)] {
        for ReplicaIdentity { alive, broker_address, broker_id, broker_name } in replicas {
            line!(
                session,
                "\n{label}Replica:\tReplicaIdentity{{brokerName='{broker_name}', brokerId={broker_id}, \
                 brokerAddress='{broker_address}', alive={alive}}}"
            );
        }
    }
    Ok(())
}

async fn epochs(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let interval = arguments.interval_s()?;
    loop {
        let addresses = match (arguments.get("b"), arguments.get("c")) {
            (Some(name), _) => members_of_group(session, name).await?,
            (None, Some(cluster)) => targets::members(session, cluster).await?,
            (None, None) => return Err(Failure::Usage),
        };
        for address in &addresses {
            session.continue_after(print_epochs(session, address).await)?;
        }
        if !session.wait_for_next_round(interval).await? {
            return Ok(());
        }
    }
}

async fn members_of_group(session: &Session<'_>, name: &str) -> Result<BTreeSet<String>> {
    let group = session.admin.cluster_info().await?.broker_addr_table.remove(name);
    let unknown = || Failure::argument(format!("unknown broker {name}; clusterList lists the broker names"));
    Ok(group.ok_or_else(unknown)?.broker_addrs.into_values().collect_tree())
}

async fn print_epochs(session: &Session<'_>, address: &str) -> Result<()> {
    let mut log = session.admin.broker_epochs(address).await?;
    if let Some(last) = log.epoch_list.last_mut() {
        last.end_offset = log.max_offset;
    }
    record!(session, "address": address, "epochs": log);
    line!(session, "\n#clusterName\t{}", log.cluster_name);
    line!(session, "#brokerName\t{}", log.broker_name);
    line!(session, "#brokerAddr\t{address}");
    line!(session, "#brokerId\t{}", log.broker_id);
    for range in &log.epoch_list {
        let (epoch, start, end) = (range.epoch, range.start_offset, range.end_offset);
        line!(session, "#Epoch: EpochEntry{{epoch={epoch}, startOffset={start}, endOffset={end}}}");
    }
    Ok(())
}

async fn metadata(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let metadata = controllers(session, arguments)?.metadata().await?;
    record!(
        session,
        "group": metadata.group,
        "controllerLeaderId": metadata.leader_id,
        "controllerLeaderAddress": metadata.leader_address,
        "peers": metadata.peers,
    );
    line!(session, "\n#ControllerGroup\t{}", metadata.group);
    line!(session, "#ControllerLeaderId\t{}", or_null(metadata.leader_id));
    line!(session, "#ControllerLeaderAddress\t{}", or_null(metadata.leader_address));
    for peer in &metadata.peers {
        line!(session, "#Peer:\t{peer}");
    }
    Ok(())
}

async fn get_config(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    for address in controllers(session, arguments)?.addresses() {
        settings::show(session, address, session.admin.controller_config(address).await.map_err(Failure::from))?;
    }
    Ok(())
}

async fn update_config(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (key, value) = (arguments.require("k")?, arguments.require("v")?);
    let controllers = controllers(session, arguments)?;
    let change = SettingChange { kind: ServerKind::Controller, key, value };
    change.apply_to_all(session, controllers.addresses()).await?;
    line!(session, "update controller config success![{}]", controllers.addresses().join(", "));
    line!(session, "{key} : {}", settings::masked(key, value));
    Ok(())
}

async fn elect_master(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (cluster, name) = (arguments.require("c")?, arguments.require("bn")?);
    let id = arguments.number("b")?.ok_or(Failure::Usage)?;
    let controllers = controllers(session, arguments)?;
    let work = async { controllers.elect_master(cluster, name, id).await.map(Some) };
    let elected = session.change(format_args!("make broker {id} the master of {name}"), work).await;
    let elected = elected.map_err(|failure| match failure.code() {
        Some(
            code @ (ResponseCode::CONTROLLER_ELECT_MASTER_FAILED
            | ResponseCode::CONTROLLER_BROKER_NEED_TO_BE_REGISTERED),
        ) => {
            let advice = format!("-b takes the id of a live InSyncReplica of {name} in {cluster}; see getSyncStateSet");
            Failure::Coded(code, format!("{failure}; {advice}"))
        }
        _ => failure,
    });
    let Some(master) = elected? else { return Ok(()) };
    line!(session, "\n#ClusterName\t{cluster}");
    line!(session, "#BrokerName\t{name}");
    line!(session, "#BrokerMasterAddr\t{}", or_null(master.address));
    line!(session, "#MasterEpoch\t{}", or_null(master.epoch));
    line!(session, "#SyncStateSetEpoch\t{}", or_null(master.sync_state_set_epoch));
    Ok(())
}

async fn clean(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (name, includes_living) = (arguments.require("bn")?, arguments.has("l"));
    let cluster = arguments.get("c").filter(|cluster| !cluster.is_empty());
    if cluster.is_none() && !includes_living {
        return Err(Failure::argument("cleanLivingBroker option is false, clusterName option can not be empty."));
    }
    let ids = arguments.get("b").map(read_ids).transpose()?.unwrap_or_default();
    let controllers = controllers(session, arguments)?;
    if includes_living && !ids.is_empty() && controllers.metadata().await?.raptormq_version.is_none() {
        return Err(Failure::argument(format!(
            "with -l, RocketMQ's controller ignores -b and removes all of {name} with its epochs; stop those brokers and \
             omit -l, or omit -b to remove the whole group"
        )));
    }
    let replicas = if ids.is_empty() { "all brokers".to_owned() } else { format!("the brokers {ids:?}") };
    let work = controllers.clean_broker_metadata(cluster, name, &ids, includes_living);
    session.change(format_args!("remove {replicas} of {name} from the controllers"), work).await?;
    line!(session, "clear broker {name} metadata from controller success! ");
    Ok(())
}

/// An empty list is rejected: an unset variable in a script must not remove the whole group.
fn read_ids(text: &str) -> Result<Vec<i64>> {
    let ids: Option<Vec<i64>> = text.trim_end_matches(';').split(';').map(|id| id.trim().parse().ok()).collect();
    ids.ok_or_else(|| Failure::argument(format!("-b {text}: expected broker ids, separated by ;")))
}
