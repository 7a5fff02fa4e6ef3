//! The steps that follow from a RocketMQ broker's settings, release and store.

use std::collections::BTreeMap;
use std::path::Path;

use raptormq_config::{BrokerSettings, Family as _};

use super::servers::{Server, is_same_file};
use super::{CONTROLLER_STEP, Installation, Release, changes, cluster};
use crate::role::{cautions, home};
use crate::tool::doctor::report::{Finding, Report};
use crate::tool::doctor::{Target, preflight};
use crate::tool::shell::quoted;

/// The last release that is known to keep its commit log in the home directory whatever `storePathRootDir` is.
const LOG_IN_HOME_UNTIL: Release = [4, 7, 1];

pub(super) async fn examine(report: &mut Report, installation: &Installation, mut target: Target, server: &Server) {
    let invocation = &server.invocation;
    let observed = cluster::examine(report, &target, server).await;
    changes::examine(report, &target, &observed.config);
    if !observed.has_slave
        && let Some(requirement) = cautions::slave_requirement(&target.settings)
    {
        let command = format!("{}  # only if it has no slave", target.set("inSyncReplicas", 1));
        report.add("key", Finding::Warning(requirement.to_owned(), command));
    }

    store_paths(report, installation, &mut target, &observed.config);
    let settings = &target.settings;
    let root = &settings.store.store_path_root_dir;
    if let Some(warning) = home::STORE.misplaced_warning(invocation, &settings.environment().home, root) {
        report.add("store", Finding::Failure(warning, target.edit()));
    } else if !Path::new(root).exists() {
        let text = format!("there is no store in {root}; if this broker has run, name its store in storePathRootDir");
        report.add("store", Finding::Warning(text, target.edit()));
    }

    features(report, &target);
    if let Some(release) = installation.release {
        release_steps(report, &target, release);
    }
    // RaptorMQ starts after RocketMQ has released its ports and its lock on the store.
    preflight::examine(report, &target, Some(settings));
}

/// Compares the directories that RocketMQ uses with those that RaptorMQ would use, and continues with RocketMQ's.
/// `live` has the settings of the running broker, or is empty.
fn store_paths(report: &mut Report, installation: &Installation, target: &mut Target, live: &BTreeMap<String, String>) {
    if let Some(root) = live.get("storePathRootDir") {
        compare_path(report, target, "storePathRootDir", root, &target.settings.store.store_path_root_dir);
        target.settings.store.store_path_root_dir.clone_from(root);
    }

    let store = &target.settings.store;
    if !store.store_path_commit_log.is_empty() || store.enable_dleger_commit_log {
        return;
    }
    let log = match (live.get("storePathCommitLog"), installation.release) {
        (Some(log), _) if !log.is_empty() => log.clone(),
        (_, Some(release)) if release <= LOG_IN_HOME_UNTIL => {
            format!("{}/store/commitlog", target.settings.environment().home)
        }
        _ => return,
    };
    compare_path(report, target, "storePathCommitLog", &log, &format!("{}/commitlog", store.store_path_root_dir));
    target.settings.store.store_path_commit_log = log;
}

fn compare_path(report: &mut Report, target: &Target, key: &str, used: &str, selected: &str) {
    if !is_same_file(Path::new(used), Path::new(selected)) {
        let text = format!("RocketMQ uses {used}, but RaptorMQ would use {selected}");
        report.add("store", Finding::Failure(text, format!("{}  # set {key}={used}", target.edit())));
    }
}

/// The store's own check names only its first obstacle, so each feature is also recognized by its key.
fn features(report: &mut Report, target: &Target) {
    let BrokerSettings { broker, store, auth, .. } = &target.settings;
    let file = target.file.as_deref().unwrap_or("broker.conf");
    let import = format!("raptormq store import -c {file}  # after RocketMQ has stopped");

    if store.enable_dleger_commit_log {
        let text = "RaptorMQ cannot join RocketMQ's DLedger group, and the group's log must be converted";
        let command = "raptormq store convert --help  # follow docs/operating/failover.md#from-rocketmqs-dledger-mode";
        report.add("store", Finding::Failure(text.to_owned(), command.to_owned()));
    }
    if broker.enable_controller_mode {
        let text = "a group in controller mode moves in a different order".to_owned();
        report.add("key", Finding::Warning(text, CONTROLLER_STEP.to_owned()));
    }
    if target.settings.tier_url().is_some() {
        let text = "the messages in RocketMQ's tiered storage must be imported".to_owned();
        report.add("store", Finding::Warning(text, import.clone()));
    }
    if auth.authentication_enabled {
        let text = "the users and policies are in RocksDB, and must be imported".to_owned();
        report.add("store", Finding::Warning(text, import));
    }
    if broker.acl_enable || auth.authentication_enabled {
        account_files(report, &target.settings);
    }

    let key = "slaveReadEnable";
    if let Some(origin) = target.settings.origin(key)
        && broker.get(key).as_deref() == Some("false")
    {
        let text = format!("{origin}: with {key}=false, RaptorMQ's slave serves no consumers while its master is down");
        report.add("key", Finding::Warning(text, format!(r"sed -i '/^\s*{key}\b/d' {file}")));
    }
}

fn account_files(report: &mut Report, settings: &BrokerSettings) {
    let plain_file = settings.broker.plain_acl_file.trim_start_matches('/');
    for relative in [plain_file, "conf/acl", "conf/tools.yml"] {
        let path = Path::new(&settings.broker.rocketmq_home).join(relative);
        if !relative.is_empty() && path.exists() {
            let text = format!("RaptorMQ reads {relative} from its own ROCKETMQ_HOME");
            let command = format!("cp -aT {} {}  # in RaptorMQ's directory", quoted(path.display()), quoted(relative));
            report.add("access control", Finding::Warning(text, command));
        }
    }
}

fn release_steps(report: &mut Report, target: &Target, release: Release) {
    if release < [5, 0, 0] && target.settings.broker.transaction_op_msg_max_size != 1 {
        let text = "as a slave, or if you go back, RocketMQ 4 delivers recently committed transactions twice unless \
                    RaptorMQ has transactionOpMsgMaxSize=1";
        report.add("key", Finding::Warning(text.to_owned(), target.set("transactionOpMsgMaxSize", 1)));
    }
}
