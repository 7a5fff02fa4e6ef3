//! The command that errors about RocksDB state suggest.

use raptormq_config::BrokerSettings;

/// The shell command that imports this broker's store.
pub(crate) fn import_command(settings: &BrokerSettings) -> String {
    let command = format!("raptormq store import {}", quoted(&settings.store.store_path_root_dir));
    match &*settings.broker.broker_config_path {
        "" => command,
        file => format!("{command} -c {}", quoted(file)),
    }
}

fn quoted(path: &str) -> String {
    let is_plain = path.chars().all(|letter| letter.is_alphanumeric() || "/._-".contains(letter));
    if is_plain { path.to_owned() } else { format!("'{}'", path.replace('\'', r"'\''")) }
}
