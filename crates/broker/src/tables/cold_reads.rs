//! The cold-read thresholds that were changed at a master at run time.
//!
//! The thresholds in force are each broker's setting `coldReadGroupThresholds`. A broker edits its setting once for each
//! row that changes here, so entries that an operator writes into its configuration file still apply.

use std::collections::BTreeMap;
use std::path::Path;

use raptormq_config::{BrokerSettings, GroupThresholds, Properties, Value as _};

use super::State;
use super::declaration::{Bucket, Declaration, File, Journal, OnDeletion, Polling};
use super::rows::{RowAccess, decode, encode};
use crate::base::failure::Failure;
use crate::core::settings_change::{Changes, SettingsChange};
use crate::metadata::persister::Table;

const FILE: Table = Table::Named("coldReadThresholds.json");

/// The value of a group whose threshold was removed.
const REMOVED: u64 = 0;

pub(super) const THRESHOLDS: Declaration = Declaration {
    name: "coldReadThresholds",
    file: File::Rows(FILE),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.consumers.flow.cold.edits.lock().clone().unwrap_or_default()),
        apply: |state, rows| {
            adopt(state, decode(rows)?);
            Ok(())
        },
        version: None,
        feed: None,
        is_handed_over: true,
        is_perishable: false,
    }),
    polling: Polling::Rows,
    bucket: Bucket::Rows,
    topic_deleted: OnDeletion::Unrelated,
    group_deleted: OnDeletion::Keep("a setting applies to a name"),
};

/// Records what a request has changed in a master's setting.
pub(crate) fn record(state: State<'_>, old: &BrokerSettings, new: &BrokerSettings) {
    let old = &old.broker.cold_read_group_thresholds.0;
    let new = &new.broker.cold_read_group_thresholds.0;
    if old == new || state.core.is_slave() {
        return;
    }

    let changed = old.keys().chain(new.keys()).filter(|group| old.get(*group) != new.get(*group));
    let edits = changed.map(|group| (group.clone(), new.get(group).copied().unwrap_or(REMOVED)));
    state.consumers.flow.cold.edits.lock().get_or_insert_default().extend(edits);
    state.core.persister.changed(FILE);
}

/// Replaces the table, and applies its new edits to the setting.
///
/// At the start, only the groups that the setting lacks are added. The setting can lack groups if the configuration
/// file is read-only, or if the store was restored.
fn adopt(state: State<'_>, mut edits: BTreeMap<String, u64>) {
    let known = state.consumers.flow.cold.edits.lock().replace(edits.clone());
    let settings = state.core.settings();
    edits.retain(|group, bytes| match &known {
        Some(known) => known.get(group) != Some(bytes),
        None => *bytes != REMOVED && !settings.broker.cold_read_group_thresholds.0.contains_key(group),
    });
    if edits.is_empty() {
        return;
    }

    let changes = edit_setting(|thresholds| {
        thresholds.0.extend(edits);
        thresholds.0.retain(|_, bytes| *bytes != REMOVED);
    });
    let change = SettingsChange { changes, remark: None, responder: None };
    state.core.persister.configure(change, SettingsChange::reject);
}

/// A change to some entries of `coldReadGroupThresholds`.
pub(crate) fn edit_setting(change: impl FnOnce(&mut GroupThresholds) + Send + 'static) -> Changes {
    Box::new(|settings: &BrokerSettings| {
        let mut thresholds = settings.broker.cold_read_group_thresholds.clone();
        change(&mut thresholds);
        let text = format!("coldReadGroupThresholds={}\n", thresholds.print());
        Properties::parse(Path::new("the request"), text.as_bytes()).map_err(Failure::body)
    })
}
