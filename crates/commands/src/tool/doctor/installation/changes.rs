//! The settings of a running RocketMQ broker that would be different in RaptorMQ.
//!
//! The two read some lines differently. For example, RocketMQ ignores a number that is followed by a comment.

use std::collections::BTreeMap;

use raptormq_config::{broker_key, is_same_value, reveals_secret};

use crate::tool::doctor::Target;
use crate::tool::doctor::report::{Finding, Report};

const SUBJECT: &str = "key";
/// Clients or slaves would not find the broker if one of these changed.
const IDENTITY_KEYS: [&str; 7] =
    ["brokerClusterName", "brokerName", "brokerId", "brokerIP1", "brokerIP2", "listenPort", "haListenPort"];
/// Paths have their own check or belong to the installation. RocketMQ reports the others after it has adjusted them.
const UNCOMPARED_KEYS: [&str; 6] = [
    "storePathRootDir",
    "storePathCommitLog",
    "rocketmqHome",
    "brokerConfigPath",
    "bitMapLengthConsumeQueueExt",
    "accessMessageInMemoryMaxRatio",
];

/// `live` has the settings of the running broker, or is empty.
pub(super) fn examine(report: &mut Report, target: &Target, live: &BTreeMap<String, String>) {
    for (key, ours) in BTreeMap::from_iter(target.settings.pairs()) {
        let Some(theirs) = live.get(key) else { continue };
        if *theirs == ours || UNCOMPARED_KEYS.contains(&key) || is_same_value(key, theirs, &ours) {
            continue;
        }
        // With elections, a running broker reports the id of its present role.
        if key == "brokerId" && target.settings.elects_master() {
            continue;
        }

        if broker_key(key).is_some_and(|key| !key.flags.is_no_effect) {
            report.add(SUBJECT, finding(target, key, theirs, &ours));
        }
    }
}

fn finding(target: &Target, key: &str, theirs: &str, ours: &str) -> Finding {
    let change = if reveals_secret(key, theirs) || reveals_secret(key, ours) {
        format!("{key} would change")
    } else {
        format!("{key} would change from {theirs:?} to {ours:?}")
    };
    let command = format!("{}  # to keep RocketMQ's value, write it without a comment", target.edit());

    match target.settings.origin(key) {
        Some(origin) => Finding::Warning(format!("{origin}: {change}"), command),
        None if IDENTITY_KEYS.contains(&key) => Finding::Warning(change, command),
        None => Finding::Ok(format!("{change}, which is RaptorMQ's default")),
    }
}
