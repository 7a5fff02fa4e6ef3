//! Broker status and configuration.

use std::collections::BTreeMap;

use raptormq_config::{
    BrokerSettings, ConfigError, Environment, Properties, is_same_value, may_reveal_secret, plain_value,
};
use raptormq_protocol::collections::CollectTree;
use serde::{Deserialize, Serialize};

use super::Rows;
use crate::cluster::node::{Broker, Node};
use crate::cluster::sizes::SizeHistogram;
use crate::cluster::tier::TieredStorage;
use crate::cluster::{Cluster, Server, Targets, concurrently};
use crate::failure::{Code, Errors, Outcomes, Result};
use crate::http::call::Call;
use crate::http::reply::{Json, Partial};
use crate::http::request::{Flag, NoArguments};

/// The size of a message's consume queue entry, and of the index entry for its id.
const ENTRY_BYTES: i64 = 20;
/// A setting that only RaptorMQ lists. It omits some others while they have their defaults.
const OWN_KEY: &str = "ioThreads";
/// Shown in place of a secret.
const HIDDEN: &str = "******";

pub(super) async fn list(call: &Call, _: NoArguments) -> Result<Json<Rows<Broker>>> {
    let snapshot = call.cluster.snapshot().await;
    Ok(Json(Rows { rows: snapshot.nodes.iter().map(Node::summary).collect(), errors: snapshot.errors.clone() }))
}

/// A broker's configuration, with secrets masked.
pub(crate) async fn config(cluster: &Cluster, server: &Server) -> Result<BTreeMap<String, String>> {
    cluster.check_responsive(server)?;
    let mut config = cluster.admin.broker_config(&server.address).await?;
    hide_secrets(&mut config);
    Ok(config)
}

/// Masks the secrets among the settings of a broker or a client.
pub(crate) fn hide_secrets(settings: &mut BTreeMap<String, String>) {
    let secrets = settings.iter_mut().filter(|(key, value)| may_reveal_secret(key, value));
    secrets.for_each(|(_, value)| *value = HIDDEN.into());
}

/// Rejects a user who may see only lists and charts.
pub(crate) fn permit_config(call: &Call) -> Result<()> {
    match call.user.as_ref().is_some_and(|user| !user.resources.is_empty()) {
        true => Ok(()),
        false => Err(Code::Forbidden.because("only a cluster administrator may read a broker's configuration")),
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct BrokerRequest {
    /// The `host:port` that the broker registered with the name servers.
    address: String,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct BrokerDetail {
    broker: Broker,
    /// The runtime statistics, as `mqadmin brokerStatus` prints them.
    runtime: Option<BTreeMap<String, String>>,
    config: Option<BTreeMap<String, String>>,
    /// RaptorMQ's default values of the configuration keys.
    defaults: BTreeMap<&'static str, String>,
    /// Null if the broker does not report its replication state, as RocketMQ 4.x does not.
    ha: Option<Replication>,
    disk: DiskUsage,
    /// Present if the broker has tiered storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    tier: Option<TieredStorage>,
    /// Present if the broker measures its topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    sizes: Option<SizeHistogram>,
    /// `brokerPermission`, a bit set: 2 allows writing, and 4 allows reading.
    permission: Option<i32>,
    /// The same bits in the routes that clients get. Null if that is unknown.
    route_permission: Option<i32>,
    pools: Vec<ThreadPool>,
    errors: Errors,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
struct Replication {
    master: bool,
    master_address: Option<String>,
    epoch: Option<i64>,
    slaves: Vec<Slave>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
struct Slave {
    address: String,
    in_sync: bool,
    lag_bytes: i64,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
struct DiskUsage {
    total_bytes: Option<i64>,
    free_bytes: Option<i64>,
    commit_log_bytes: Option<i64>,
    /// An estimate.
    consume_queue_bytes: Option<i64>,
    /// An estimate.
    index_bytes: Option<i64>,
}

/// The request queue of a thread pool.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
struct ThreadPool {
    name: String,
    size: i64,
    capacity: Option<i64>,
    wait_ms: Option<i64>,
}

pub(super) async fn show(call: &Call, request: BrokerRequest) -> Result<Json<BrokerDetail>> {
    let snapshot = call.cluster.snapshot().await;
    let node = snapshot.node(&request.address)?;
    let config = match &node.runtime {
        Ok(_) => config(&call.cluster, &node.server).await,
        Err(failure) => Err(failure.clone()),
    };
    let (ha, errors) = match &config {
        Ok(_) => (replication(&call.cluster, &node.server.address).await, Errors::default()),
        Err(failure) => (None, Errors(vec![node.server.server_error(failure.clone())])),
    };
    let entry_bytes = snapshot.messages.get(&node.server.name).copied().flatten().map(|count| count * ENTRY_BYTES);
    Ok(Json(BrokerDetail {
        broker: node.summary(),
        runtime: node.runtime.clone().ok(),
        sizes: snapshot.message_sizes.get(&node.server.name).cloned(),
        permission: config.as_ref().ok().and_then(|config| config.get("brokerPermission")?.parse().ok()),
        route_permission: snapshot.permissions.of_broker(&node.server.name),
        config: permit_config(call).and(config).ok(),
        defaults: defaults(),
        ha,
        disk: DiskUsage {
            total_bytes: node.bytes("commitLogDirCapacity", "Total :"),
            free_bytes: node.bytes("commitLogDirCapacity", "Free :"),
            commit_log_bytes: node.log_bytes(),
            consume_queue_bytes: entry_bytes,
            index_bytes: entry_bytes,
        },
        tier: TieredStorage::of(node),
        pools: pools(node),
        errors,
    }))
}

async fn replication(cluster: &Cluster, address: &str) -> Option<Replication> {
    let state = cluster.admin.ha_status(address).await.ok()?;
    let epoch = cluster.admin.last_epoch(address).await.ok().flatten();
    let slaves = state.ha_connection_info.into_iter();
    Some(Replication {
        master: state.master,
        master_address: state.ha_client_runtime_info.master_addr,
        epoch,
        slaves: slaves
            .map(|slave| Slave { address: slave.addr, in_sync: slave.in_sync, lag_bytes: slave.diff })
            .collect(),
    })
}

fn pools(node: &Node) -> Vec<ThreadPool> {
    let pool = |key: &String| {
        let name = key.strip_suffix("ThreadPoolQueueCapacity")?;
        let count = |suffix: &str| node.count(&format!("{name}{suffix}"));
        Some(ThreadPool {
            name: name.to_owned(),
            size: count("ThreadPoolQueueSize").or(count("QueueSize"))?,
            capacity: node.count(key),
            wait_ms: count("ThreadPoolQueueHeadWaitTimeMills"),
        })
    };
    node.runtime.iter().flat_map(BTreeMap::keys).filter_map(pool).collect()
}

/// The defaults that do not depend on the machine.
fn defaults() -> BTreeMap<&'static str, String> {
    let (one, other) = (Environment::example(), String::from("other"));
    let other = Environment {
        home: other.clone(),
        rocketmq_home: other.clone(),
        namesrv_addr: other.clone(),
        host_name: other.clone(),
        ip: other,
        cores: 1,
        memory: raptormq_config::MemoryLimit::new(0),
        ..one.clone()
    };
    let [one, other] = [one, other].map(|machine| BrokerSettings::new(&machine).pairs());
    one.into_iter().filter(|pair| other.contains(pair)).collect_tree()
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct ConfigureBrokerRequest {
    address: String,
    /// The new values by key. Nothing is applied if any of them is invalid.
    changes: BTreeMap<String, String>,
    #[serde(default)]
    dry_run: Flag,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct ConfigChange {
    /// Whether the rows without a problem were applied.
    applied: bool,
    /// What is missing, such as a restart or a writable configuration file.
    remark: Option<String>,
    rows: Vec<KeyChange>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct KeyChange {
    key: String,
    from: Option<String>,
    to: String,
    /// Why the new value cannot be applied.
    problem: Option<String>,
}

pub(super) async fn configure(call: &Call, request: ConfigureBrokerRequest) -> Result<Partial<ConfigChange>> {
    let snapshot = call.cluster.snapshot().await;
    let server = &snapshot.node(&request.address)?.server;
    let current = config(&call.cluster, server).await?;
    let rows = request.changes.into_iter().map(|(key, to)| KeyChange {
        from: current.get(&key).cloned(),
        problem: problem(&current, &key, &to),
        key,
        to,
    });
    let mut rows: Vec<_> = rows.collect();
    let is_sent = rows.iter().all(|row| row.problem.is_none()) && !rows.is_empty() && !request.dry_run.0;
    let remark = if is_sent { apply(&call.cluster, server, &mut rows).await? } else { None };
    let failure = rows.iter().find_map(|row| row.problem.clone());
    let applied = is_sent && rows.iter().any(|row| row.problem.is_none());
    Ok(Partial { body: ConfigChange { applied, remark, rows }, failure })
}

/// Requests the changes, and gives those that the broker ignored a problem. Returns a remark on the others.
async fn apply(cluster: &Cluster, server: &Server, rows: &mut [KeyChange]) -> Result<Option<String>> {
    let settings: BTreeMap<_, _> = rows.iter().map(KeyChange::as_property).collect_tree();
    let response = cluster.slow_admin.configure_broker(&server.address, &settings).await;
    cluster.reconfigured();
    // Only RaptorMQ adds a remark, and it rejects what it does not apply.
    if let Some(remark) = response? {
        return Ok(Some(remark));
    }
    match cluster.slow_admin.broker_config(&server.address).await {
        Ok(after) => rows.iter_mut().for_each(|row| row.problem = row.why_ignored(&after)),
        Err(error) => {
            return Ok(Some(format!("the broker accepted the change, but it could not be read back: {error}")));
        }
    }
    Ok(None)
}

impl KeyChange {
    /// Brokers parse the request as a properties file.
    fn as_property(&self) -> (String, String) {
        (self.key.clone(), Properties::escape(&plain_value(&self.key, &self.to).replace('\\', r"\\")))
    }

    /// RocketMQ reports success for keys and values that it ignores, which only its settings `after` the change show.
    fn why_ignored(&self, after: &BTreeMap<String, String>) -> Option<String> {
        let key = &self.key;
        match after.get(key) {
            Some(now) if self.from.as_ref() == Some(now) && !is_same_value(key, now, &self.to) => {
                Some(format!("the broker did not apply {key}: the value is still {now}"))
            }
            None if !after.contains_key(OWN_KEY) && !may_reveal_secret(key, &self.to) => {
                Some(format!("the broker has no setting {key}"))
            }
            _ => None,
        }
    }
}

/// Why a RaptorMQ broker would reject this value. A Java broker would ignore it silently.
fn problem(current: &BTreeMap<String, String>, key: &str, value: &str) -> Option<String> {
    if value.contains(char::is_control) {
        return Some("the value must not contain line breaks or other control characters".into());
    }
    let mut settings = BrokerSettings::new(&Environment::example());
    let is_foreign = current.contains_key(key) && !settings.pairs().iter().any(|(known, _)| *known == key);
    settings.broker.config_black_list = current.get("configBlackList").cloned().unwrap_or_default();
    match settings.update(&Properties::from_pairs("the change", [(key, value)])) {
        // The broker has a key that this version does not know, so only the broker can validate it.
        Err(ConfigError::Refused { .. }) if is_foreign => None,
        outcome => outcome.err().map(|error| error.to_string()),
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct DrainRequest {
    /// The name of the broker group.
    broker: String,
    /// True for `mqadmin wipeWritePerm`, and false for `addWritePerm`.
    drained: Flag,
}

/// Name servers are independent of each other, so each has its own result.
pub(super) async fn drain(call: &Call, request: DrainRequest) -> Result<Outcomes> {
    let (cluster, name, is_drained) = (&call.cluster, request.broker.as_str(), request.drained.0);
    cluster.members(&Targets::of(None, Some(name))).await?;
    let servers: Vec<_> = cluster.admin.name_servers().iter().map(|address| Server::at(address)).collect();
    let results = concurrently(&servers, |server| async move {
        cluster.check_responsive(server)?;
        if !is_drained {
            cluster.slow_admin.add_write_permission(&server.address, name).await?;
        } else if cluster.slow_admin.wipe_write_permission(&server.address, name).await? == 0 {
            return Err(Code::Cluster.because(format!(
                "{name} is not registered with {}, and will be writable there when it registers; repeat the drain then",
                server.address
            )));
        }
        Ok(String::new())
    });
    Ok(Outcomes(servers.iter().map(|server| server.address.clone()).zip(results.await).collect()))
}
