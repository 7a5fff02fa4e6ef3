//! The KV configuration: a map from namespace and key to value, stored in one file.
//!
//! It is not replicated: administrators write to each name server. Brokers and clients read the namespace
//! `ORDER_TOPIC_CONFIG`. Java: `namesrv/…/namesrv/kvconfig/KVConfigManager.java`.

use std::io;
use std::path::{Path, PathBuf};

use raptormq_protocol::body::{KVConfigSerializeWrapper, KVTable};
use raptormq_protocol::json::{self, JsonError};
use thiserror::Error;

use crate::file;

/// The KV configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KvConfig {
    table: KVConfigSerializeWrapper,
}

/// The KV configuration file cannot be loaded.
#[derive(Debug, Error)]
pub enum KvConfigError {
    /// The file cannot be read.
    #[error("cannot read kvConfigPath {}: {reason}; check that it is a readable file", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        reason: io::Error,
    },
    /// The file has invalid contents.
    #[error("kvConfigPath {} is damaged: {reason}; repair it, or move it away to start without KV configuration", .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: JsonError,
    },
}

impl KvConfig {
    /// Loads the file. A missing file is an empty configuration. If the file is unusable, its `.bak` is loaded if
    /// possible.
    pub(crate) fn load(path: &Path) -> Result<KvConfig, KvConfigError> {
        match KvConfig::read(path) {
            Ok(Some(found)) => Ok(found),
            Ok(None) => Ok(KvConfig::default()),
            Err(damaged) => match KvConfig::read(&file::sibling(path, ".bak")) {
                Ok(Some(before)) => {
                    tracing::warn!(%damaged, "loaded the KV configuration from its .bak file");
                    Ok(before)
                }
                _ => Err(damaged),
            },
        }
    }

    fn read(path: &Path) -> Result<Option<KvConfig>, KvConfigError> {
        let content = file::read(path).map_err(|reason| KvConfigError::Read { path: path.to_owned(), reason })?;
        let Some(content) = content else { return Ok(None) };
        match json::from_slice(&raptormq_config::text::to_utf8(&content)) {
            Ok(table) => Ok(Some(KvConfig { table })),
            Err(reason) => Err(KvConfigError::Damaged { path: path.to_owned(), reason }),
        }
    }

    /// The file's content, as Java writes it.
    pub(crate) fn to_json(&self) -> Result<Vec<u8>, JsonError> {
        json::to_vec(&self.table)
    }

    /// The value of a key.
    pub(crate) fn get(&self, namespace: &str, key: &str) -> Option<&str> {
        self.table.config_table.get(namespace)?.get(key).map(String::as_str)
    }

    /// All entries of a namespace, or `None` if the namespace has never been written.
    pub(crate) fn namespace(&self, namespace: &str) -> Option<KVTable> {
        self.table.config_table.get(namespace).map(|table| KVTable { table: table.clone() })
    }

    /// Sets a key.
    pub(crate) fn put(&mut self, namespace: &str, key: &str, value: &str) {
        self.table.config_table.entry(namespace.to_owned()).or_default().insert(key.to_owned(), value.to_owned());
    }

    /// Removes a key and returns whether it existed. An empty namespace is not removed.
    pub(crate) fn delete(&mut self, namespace: &str, key: &str) -> bool {
        self.table.config_table.get_mut(namespace).is_some_and(|table| table.remove(key).is_some())
    }

    /// The total size of all namespaces, keys and values.
    pub(crate) fn bytes(&self) -> usize {
        let tables = self.table.config_table.iter();
        let texts = tables.flat_map(|(name, table)| std::iter::once(name).chain(table.keys()).chain(table.values()));
        texts.map(String::len).sum()
    }

    /// The number of namespaces plus the number of keys.
    pub(crate) fn len(&self) -> usize {
        self.table.config_table.values().map(|table| 1 + table.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> KvConfig {
        let mut kv = KvConfig::default();
        kv.put("N", "k", "v\u{e9}\"\n");
        kv.put("N", "l", "");
        kv.put("ORDER_TOPIC_CONFIG", "A", "a:4");
        kv
    }

    #[test]
    fn keys_are_found_where_they_were_put() {
        let mut kv = example();
        assert_eq!((kv.get("N", "l"), kv.get("N", "x"), kv.get("M", "l")), (Some(""), None, None));
        kv.put("N", "l", "2");
        assert_eq!(kv.namespace("N").unwrap().table["l"], "2");
        assert_eq!((kv.delete("N", "k"), kv.delete("N", "k"), kv.delete("M", "k")), (true, false, false));
        assert!(kv.delete("N", "l"));
        assert_eq!(kv.namespace("N"), Some(KVTable::default()), "an empty namespace still exists");
        assert_eq!(kv.namespace("M"), None);
        assert_eq!(kv.len(), 3);
    }

    #[test]
    fn the_file_is_the_one_that_java_writes() {
        let mut kv = KvConfig::default();
        kv.put("ORDER_TOPIC_CONFIG", "A", "broker-x:4");
        // Written by a 5.3.3 name server, apart from the order of the namespaces.
        assert_eq!(kv.to_json().unwrap(), br#"{"configTable":{"ORDER_TOPIC_CONFIG":{"A":"broker-x:4"}}}"#);
    }

    #[test]
    fn the_file_round_trips_and_a_damaged_one_falls_back_to_the_backup() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("kvConfig.json");
        assert_eq!(KvConfig::load(&path).unwrap(), KvConfig::default());
        file::replace(&path, &example().to_json().unwrap()).unwrap();
        assert_eq!(KvConfig::load(&path).unwrap(), example());
        file::replace(&path, b"{\"configTable\":{").unwrap();
        assert_eq!(KvConfig::load(&path).unwrap(), example(), "from .bak");
        std::fs::remove_file(file::sibling(&path, ".bak")).unwrap();
        let error = KvConfig::load(&path).unwrap_err().to_string();
        assert!(error.contains("kvConfig.json is damaged"), "{error}");
    }

    #[test]
    fn an_unreadable_file_is_not_treated_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        let error = KvConfig::load(directory.path()).unwrap_err().to_string();
        assert!(error.starts_with("cannot read kvConfigPath"), "{error}");
    }
}
