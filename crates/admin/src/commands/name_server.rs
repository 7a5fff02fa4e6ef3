//! Commands about name servers.

use crate::cluster::setting_change::{ServerKind, SettingChange};
use crate::cluster::settings;
use crate::command::{Arguments, Command, Kind, Opt, Run};
use crate::failure::{Failure, Result};
use crate::session::{Session, line};

const NAMESPACE: Opt = Opt::value("s", "namespace", "Namespace of the key").required();
const KEY: Opt = Opt::value("k", "key", "The key").required();
const VALUE: Opt = Opt::value("v", "value", "The new value").required();
const BROKER: Opt = Opt::value("b", "brokerName", "Name of the broker").required();

pub(crate) const PUT_KV: Command = Command {
    name: "updateKvConfig",
    about: "Set a key in the name servers' key-value store",
    kind: Kind::Changes,
    options: &[NAMESPACE, KEY, VALUE],
    run: Run::Handler(|session, arguments| Box::pin(put_kv(session, arguments))),
};

pub(crate) const DELETE_KV: Command = Command {
    name: "deleteKvConfig",
    about: "Delete a key from the name servers' key-value store",
    kind: Kind::Changes,
    options: &[NAMESPACE, KEY],
    run: Run::Handler(|session, arguments| Box::pin(delete_kv(session, arguments))),
};

pub(crate) const WIPE_PERM: Command = Command {
    name: "wipeWritePerm",
    about: "Stop sends to a broker by removing the write permission from all its topics",
    kind: Kind::Changes,
    options: &[BROKER],
    run: Run::Handler(|session, arguments| Box::pin(change_perm(session, arguments, false))),
};

pub(crate) const ADD_PERM: Command = Command {
    name: "addWritePerm",
    about: "Resume sends to a broker by adding the write permission to all its topics",
    kind: Kind::Changes,
    options: &[BROKER],
    run: Run::Handler(|session, arguments| Box::pin(change_perm(session, arguments, true))),
};

pub(crate) const GET_CONFIG: Command = Command {
    name: "getNamesrvConfig",
    about: "Show the settings of name servers",
    kind: Kind::Shows,
    options: &[],
    run: Run::Handler(|session, _| Box::pin(get_config(session))),
};

pub(crate) const UPDATE_CONFIG: Command = Command {
    name: "updateNamesrvConfig",
    about: "Change a setting of name servers at runtime",
    kind: Kind::Changes,
    options: &[KEY, VALUE],
    run: Run::Handler(|session, arguments| Box::pin(update_config(session, arguments))),
};

/// Returns the name servers, or an error if none is configured.
fn servers(session: &Session<'_>) -> Result<Vec<String>> {
    let servers = session.admin.name_servers();
    match servers.is_empty() {
        true => Err(Failure::argument("no name server address; set it with -n HOST:PORT or in NAMESRV_ADDR")),
        false => Ok(servers),
    }
}

async fn put_kv(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (namespace, key, value) = (arguments.require("s")?, arguments.require("k")?, arguments.require("v")?);
    let work = session.admin.put_kv_config(namespace, key, value);
    session.change(format_args!("set {key}={value} in namespace {namespace} of the name servers"), work).await?;
    line!(session, "create or update kv config to namespace success.");
    Ok(())
}

async fn delete_kv(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (namespace, key) = (arguments.require("s")?, arguments.require("k")?);
    match session.admin.kv_config(namespace, key).await {
        Err(error) if error.code() == Some(raptormq_client::ResponseCode::QUERY_NOT_FOUND) => {
            // Another name server may have missed an earlier deletion.
            if !session.is_dry_run() {
                session.admin.delete_kv_config(namespace, key).await?;
            }
            return Err(Failure::argument(format!("key {key} does not exist in namespace {namespace}")));
        }
        known => known?,
    };
    let work = session.admin.delete_kv_config(namespace, key);
    session.change(format_args!("delete {key} in namespace {namespace} of the name servers"), work).await?;
    line!(session, "delete kv config from namespace success.");
    Ok(())
}

async fn change_perm(session: &Session<'_>, arguments: &Arguments, adds: bool) -> Result<()> {
    let broker = arguments.require("b")?;
    // If no name server responds, the loop below reports each of them.
    if let Ok(known) = session.admin.cluster_info().await.map(|info| info.broker_addr_table)
        && !known.contains_key(broker)
    {
        let names: Vec<_> = known.keys().map(String::as_str).collect();
        let has_ended = adds && !session.is_dry_run() && end_drain(session, broker).await?;
        let drain = if has_ended { "; if it is stopped and was drained, that drain has ended" } else { "" };
        let names = names.join(", ");
        return Err(Failure::argument(format!("unknown broker {broker}; registered brokers: {names}{drain}")));
    }
    let verb = if adds { "add" } else { "wipe" };
    for server in &servers(session)? {
        if session.is_dry_run() {
            let what = format_args!("{verb} the write permission of broker {broker} in name server {server}");
            session.change(what, async { Ok(()) }).await?;
            continue;
        }
        let outcome = match adds {
            true => session.admin.add_write_permission(server, broker).await,
            false => session.admin.wipe_write_permission(server, broker).await,
        };
        match outcome {
            Ok(0) => {
                line!(session, "{verb} write perm of broker[{broker}] in name server[{server}] Failed");
                session.report_failure(&Failure::argument(format!(
                    "name server {server} has no topics of broker {broker}"
                )));
            }
            Ok(count) => line!(session, "{verb} write perm of broker[{broker}] in name server[{server}] OK, {count}"),
            Err(error) => {
                line!(session, "{verb} write perm of broker[{broker}] in name server[{server}] Failed");
                session.report_failure(&error.into());
            }
        }
    }
    Ok(())
}

/// Name servers keep the drain of a broker that is not registered. Returns whether all of them were told to end it.
async fn end_drain(session: &Session<'_>, broker: &str) -> Result<bool> {
    let mut has_ended = true;
    for server in &servers(session)? {
        if let Err(error) = session.admin.add_write_permission(server, broker).await {
            session.report_failure(&error.into());
            has_ended = false;
        }
    }
    Ok(has_ended)
}

async fn get_config(session: &Session<'_>) -> Result<()> {
    for server in &servers(session)? {
        settings::show(session, server, session.admin.name_server_config(server).await.map_err(Failure::from))?;
    }
    Ok(())
}

async fn update_config(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (key, value) = (arguments.require("k")?, arguments.require("v")?);
    let servers = servers(session)?;
    let change = SettingChange { kind: ServerKind::NameServer, key, value };
    change.apply_to_all(session, &servers).await?;
    line!(session, "update name server config success![{}]", servers.join(", "));
    line!(session, "{key} : {}", settings::masked(key, value));
    Ok(())
}
