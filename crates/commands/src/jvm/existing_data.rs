//! Rejects the options of a start script that would abandon or delete existing data.
//!
//! Releases up to 0.5.0 ignored these options, so a server may have run without them for a long time.

use std::path::{Path, PathBuf};

use raptormq_config::{BrokerSettings, ControllerSettings, NamesrvSettings, Origin, StoreConfig};

use super::{Program, config_file};
use crate::argv::Invocation;
use crate::machine;
use crate::role::{load, proxy};

/// The system properties that the location of data can depend on.
const LOCATING_PROPERTIES: [&str; 5] = [
    "user.home",
    "rocketmq.home.dir",
    "rocketmq.broker.multiPathSplitter",
    "com.rocketmq.proxy.configPath",
    "RMQ_PROXY_HOME",
];

/// The keys whose locations get a [`SELECTED_FILE`]. The other locations are files, or allow no further files.
const ROOT_KEYS: [&str; 3] = ["storePathRootDir", "kvConfigPath", "controllerStorePath"];

/// An empty file in a directory in which a server has started because of its script's options. The name is hidden,
/// because a broker takes the files `raptormq.*` for parts of a store that it has run on.
const SELECTED_FILE: &str = ".raptormq-selected";

/// Entries of a directory that hold no data. A broker that fails to start leaves the last three.
const WITHOUT_DATA: [&str; 5] = ["lost+found", SELECTED_FILE, "lock", "checkpoint", "raptormq.queues"];

/// A file or directory of a server's data, and the key that sets it.
struct Location {
    key: &'static str,
    path: PathBuf,
}

impl Location {
    fn new(key: &'static str, path: impl Into<PathBuf>) -> Location {
        let path: PathBuf = path.into();
        Location { key, path: path.canonicalize().unwrap_or(path) }
    }
}

/// Whether a path is a file or contains one. Images and installation guides create empty directories in advance.
fn has_data(path: &Path) -> bool {
    let Ok(entries) = path.read_dir() else { return path.exists() };
    let mut entries = entries.flatten().filter(|entry| !WITHOUT_DATA.iter().any(|name| entry.file_name() == *name));
    // A link may lead to a disk that is not mounted at present.
    entries.any(|entry| entry.path().is_symlink() || has_data(&entry.path()))
}

/// Whether a directory has the data of a server that followed its script.
fn has_selected_data(directory: &Path) -> bool {
    directory.join(SELECTED_FILE).exists() && has_data(directory)
}

/// Fails if the option is a disk limit with which unexpired files are deleted earlier than in 0.5.0.
pub(super) fn check_disk_limit(
    program: Program,
    invocation: &Invocation,
    name: &str,
    value: &str,
) -> Result<(), String> {
    let Some(key @ ("diskSpaceWarningLevelRatio" | "diskSpaceCleanForciblyRatio")) =
        name.strip_prefix("rocketmq.broker.")
    else {
        return Ok(());
    };

    let default_percent = StoreConfig::default().disk_space_clean_forcibly_ratio;
    if value.parse().is_ok_and(|ratio: f64| ratio < f64::from(default_percent) / 100.0) {
        return Err(format!(
            "it would delete unexpired messages below {default_percent} % of disk usage. If that is intended, set {key} \
             in the configuration file instead"
        ));
    }

    if broker_settings(program, invocation).is_some_and(|settings| settings.value_origin(key) == Origin::Invalid) {
        return Err(format!(
            "it would resume the deletion of unexpired messages, which the invalid {key} in the configuration file \
             suspends. Correct or remove that key"
        ));
    }
    Ok(())
}

/// Fails if the property `name`, in which the two invocations differ, moves a server away from its data.
///
/// If the script has already taken a server to the selected location, the data in the previous location comes from a
/// start that did not read the script. The result is then only a warning.
pub(super) fn check_location(
    program: Program,
    name: &str,
    before: &Invocation,
    after: &Invocation,
) -> Result<Option<String>, String> {
    if !LOCATING_PROPERTIES.contains(&name) {
        return Ok(None);
    }

    let previous = locations(program, before);
    let selected = locations(program, after);
    let Some(left) = only_in(&previous, &selected).find(|location| has_data(&location.path)) else { return Ok(None) };
    let left_path = left.path.display();
    let advice = format!("Set {} in the configuration file to the location that you want", left.key);

    let Some(used) = only_in(&selected, &previous).find(|location| has_selected_data(&location.path)) else {
        return Err(format!("{left_path} has data, and the option would select another location. {advice}"));
    };
    Ok(Some(format!("-D{name} selects {}, so the data in {left_path} is not used. {advice}", used.path.display())))
}

/// The directories that a server uses only because of the properties which `after` adds.
pub(super) fn selected_directories(program: Program, before: &Invocation, after: &Invocation) -> Vec<PathBuf> {
    let is_unchanged = |name: &&str| before.system_properties.get(*name) == after.system_properties.get(*name);
    if LOCATING_PROPERTIES.iter().all(is_unchanged) {
        return Vec::new();
    }

    let previous = locations(program, before);
    let selected = locations(program, after);
    let roots = only_in(&selected, &previous).filter(|location| ROOT_KEYS.contains(&location.key));
    roots.map(|location| location.path.clone()).collect()
}

/// Marks the directories that the script has selected for a starting server, so that later starts return there.
pub(crate) fn mark_selected(invocation: &Invocation) {
    for directory in &invocation.selected_directories {
        let path = directory.join(SELECTED_FILE);
        if path.exists() {
            continue;
        }

        if let Err(error) = std::fs::create_dir_all(directory).and_then(|()| std::fs::write(&path, "")) {
            tracing::warn!(path = %path.display(), %error, "cannot mark the location that the start script selects");
        }
    }
}

fn only_in<'a>(locations: &'a [Location], others: &[Location]) -> impl Iterator<Item = &'a Location> {
    locations.iter().filter(|location| others.iter().all(|other| other.path != location.path))
}

/// Where a server keeps its data. Errors in its settings are ignored here, because the start reports them.
fn locations(program: Program, invocation: &Invocation) -> Vec<Location> {
    let properties = invocation.system_properties.clone();
    let environment = machine::environment(&properties);
    let file = config_file(&invocation.words);

    match program {
        Program::Broker | Program::Proxy => match broker_settings(program, invocation) {
            Some(settings) => of_store(&settings.store),
            None => Vec::new(),
        },
        Program::Namesrv => {
            let mut settings = NamesrvSettings::new(&environment);
            let _ = load::namesrv(&mut settings, properties, file);
            let mut locations = settings.embedded_controller().as_ref().map(of_controller).unwrap_or_default();
            // The name server keeps its other files beside this one.
            let kv_config = Path::new(&settings.namesrv.kv_config_path);
            locations.push(Location::new("kvConfigPath", kv_config.parent().unwrap_or(kv_config)));
            locations
        }
        Program::Controller => {
            let mut settings = ControllerSettings::new(&environment);
            let _ = load::controller(&mut settings, properties, file);
            of_controller(&settings)
        }
        Program::Tools => Vec::new(),
    }
}

/// The settings of the broker that the program runs, if it runs a broker.
fn broker_settings(program: Program, invocation: &Invocation) -> Option<BrokerSettings> {
    match program {
        Program::Broker if invocation.words.iter().any(|word| word == "--enable-proxy") => {
            let mut local = invocation.clone();
            local.words.retain(|word| word != "--enable-proxy");
            local.words.insert(0, "--proxyMode=local".to_owned());
            broker_settings(Program::Proxy, &local)
        }
        Program::Broker => {
            let properties = invocation.system_properties.clone();
            let mut settings = BrokerSettings::new(&machine::environment(&properties));
            let _ = load::broker(&mut settings, properties, config_file(&invocation.words).as_slice());
            Some(settings)
        }
        Program::Proxy => proxy::inspect(invocation).ok().and_then(|(settings, _)| settings.broker),
        Program::Namesrv | Program::Controller | Program::Tools => None,
    }
}

fn of_store(store: &StoreConfig) -> Vec<Location> {
    let mut locations = vec![Location::new("storePathRootDir", &store.store_path_root_dir)];
    for (key, paths) in [
        ("storePathCommitLog", &store.store_path_commit_log),
        ("readOnlyCommitLogStorePaths", &store.read_only_commit_log_store_paths),
        ("storePathEpochFile", &store.store_path_epoch_file),
        ("storePathBrokerIdentity", &store.store_path_broker_identity),
    ] {
        locations.extend(paths.split_terminator(',').map(|path| Location::new(key, path.trim())));
    }
    locations
}

fn of_controller(settings: &ControllerSettings) -> Vec<Location> {
    let config = &settings.controller;
    let path = match config.controller_store_path.trim() {
        "" => Path::new(&settings.environment().home).join(format!("{}Controller", config.controller_type)),
        path => path.into(),
    };
    vec![Location::new("controllerStorePath", path)]
}
