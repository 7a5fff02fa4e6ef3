//! The thresholds and the state of the flow control of cold reads (2001 to 2003).
//!
//! The thresholds are the setting `coldReadGroupThresholds`, so they survive a restart, unlike RocketMQ's.
//! The table [`cold_reads`] passes a master's changes on to its slaves.

use std::collections::BTreeMap;
use std::path::Path;

use raptormq_config::{GroupThresholds, Properties};
use raptormq_protocol::collections::{CollectTree, DynSort};
use raptormq_remoting::Response;
use serde::Serialize;

use super::call::{Call, Reply};
use super::pooled::{PoolCall, json_response};
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::core::settings_change::SettingsChange;
use crate::metadata::names;
use crate::tables::cold_reads;

/// UPDATE_COLD_DATA_FLOW_CTR_CONFIG (2001): the body has `group=bytes` lines. All are applied, or none.
pub(crate) fn update(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let lines = Properties::parse(Path::new("the request"), call.request.body).map_err(Failure::body)?;
    let mut thresholds = BTreeMap::new();
    for line in lines.entries {
        names::check_group(&line.key)?;
        let Some(bytes) = line.value.trim().parse::<i64>().ok().filter(|bytes| *bytes > 0) else {
            return Err(Failure::invalid(format!(
                "the threshold of group {} is \"{:.40}\"; expected a positive number of bytes per 5 seconds",
                line.key, line.value
            )));
        };
        thresholds.insert(line.key, bytes.unsigned_abs());
    }
    Ok(edit(broker, call, move |all| all.0.extend(thresholds)))
}

/// REMOVE_COLD_DATA_FLOW_CTR_CONFIG (2002): the body is the group's name.
pub(crate) fn remove(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let group = std::str::from_utf8(call.request.body).map_err(Failure::body)?.trim().to_owned();
    names::check_group(&group)?;
    Ok(edit(broker, call, move |all| {
        all.0.remove(&group);
    }))
}

fn edit(broker: &Broker, call: &Call<'_, '_>, change: impl FnOnce(&mut GroupThresholds) + Send + 'static) -> Reply {
    let change =
        SettingsChange { changes: cold_reads::edit_setting(change), remark: None, responder: Some(call.responder()) };
    broker.core.persister.configure(change, SettingsChange::reject);
    Reply::Done
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Info {
    runtime_table: BTreeMap<String, ColdReader>,
    config_table: BTreeMap<String, u64>,
    cg_cold_read_threshold: u64,
    global_cold_read_threshold: u64,
    global_acc: u64,
    /// Only RaptorMQ has it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    rate_limit_table: Vec<LimitedName>,
}

/// Java: `common/coldctr/AccAndTimeStamp.java`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ColdReader {
    cold_acc: u64,
    create_time_mills: i64,
    last_cold_read_time_mills: i64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LimitedName {
    scope: &'static str,
    name: String,
    operation: &'static str,
    rejected: u64,
    delayed: u64,
    last_limited_ago_ms: i64,
}

/// Maximum number of entries in `rateLimitTable`, which lists the most recent first.
const LIMITED_NAMES_MAX: usize = 1000;

/// GET_COLD_DATA_FLOW_CTR_INFO (2003).
pub(crate) fn info(broker: &Broker, _: &PoolCall<'_, '_>) -> Result<Response, Failure> {
    let flow = &broker.consumers.flow;
    let settings = broker.core.settings();
    let now_ms = broker.core.now_ms();
    let readers = flow.cold.readers(&settings, now_ms).into_iter().map(|(group, state)| {
        let reader = ColdReader {
            cold_acc: state.levels[1] as u64,
            create_time_mills: state.created_ms,
            last_cold_read_time_mills: state.charged_ms,
        };
        (group.to_string(), reader)
    });
    let mut limited = flow.limited();
    limited.dyn_sort_by_key(|limited| std::cmp::Reverse(limited.state.limited_ms));
    let limited = limited.into_iter().take(LIMITED_NAMES_MAX).map(|limited| LimitedName {
        scope: limited.scope,
        name: limited.name.to_string(),
        operation: limited.operation,
        rejected: limited.state.rejected_count,
        delayed: limited.state.delayed_count,
        last_limited_ago_ms: (now_ms - limited.state.limited_ms).max(0),
    });
    json_response(&Info {
        runtime_table: readers.collect_tree(),
        config_table: settings.broker.cold_read_group_thresholds.0.clone(),
        cg_cold_read_threshold: settings.broker.cg_cold_read_threshold,
        global_cold_read_threshold: settings.broker.global_cold_read_threshold,
        global_acc: flow.cold.total_bytes(&settings, now_ms) as u64,
        rate_limit_table: limited.collect(),
    })
}
