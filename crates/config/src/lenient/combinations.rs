//! Values that their keys accept and RocketMQ starts with, but that a later check would reject.

use crate::auth::is_foreign_class;
use crate::{BrokerRole, Entry, Properties, Value as _, host_port};

/// The port of a name server whose address has none.
const NAMESRV_PORT: u16 = 9876;

/// A file whose entries are being corrected.
struct Corrections<'a> {
    file: &'a mut Properties,
    warnings: Vec<String>,
}

/// Corrects a broker's file and returns the warnings. `literal` is the file as RocketMQ reads it.
pub(crate) fn resolve_for_broker(file: &mut Properties, literal: &Properties) -> Vec<String> {
    let mut corrections = Corrections { file, warnings: Vec::new() };
    corrections.access_control();
    corrections.store();
    if corrections.is_on("enableDLegerCommitLog") {
        corrections.acting_master("in DLedger mode a new master is elected instead");
        corrections.dledger();
    } else if corrections.is_on("enableControllerMode") {
        corrections.acting_master("in controller mode a new master is elected instead");
    } else {
        corrections.slave_id(literal);
    }
    corrections.warnings
}

/// Corrects the file of a controller, or of a name server that contains one, and returns the warnings.
pub(crate) fn resolve_for_controller(file: &mut Properties) -> Vec<String> {
    let mut corrections = Corrections { file, warnings: Vec::new() };
    corrections.controller_type();
    corrections.distinct_peers("controllerDLegerPeers");
    corrections.warnings
}

/// Corrects a proxy's file and returns the warnings.
pub(crate) fn resolve_for_proxy(file: &mut Properties) -> Vec<String> {
    let mut corrections = Corrections { file, warnings: Vec::new() };
    corrections.access_control();
    corrections.map_list("namesrvAddr", "expected host:port", |address| {
        // RocketMQ reads the end of an IPv6 address without brackets as a port, if it can.
        let has_port = host_port::port(address).is_some();
        Some(if has_port { address.to_owned() } else { host_port::with_default_port(address, NAMESRV_PORT) })
    });
    corrections.warnings
}

impl Corrections<'_> {
    fn access_control(&mut self) {
        if self.is_on("authorizationEnabled") && !self.is_on("authenticationEnabled") {
            let reason = "otherwise a client could claim any user name";
            self.imply("authorizationEnabled", ("authenticationEnabled", "true"), reason);
        }
        let is_foreign = |entry: &&Entry| is_foreign_class(&entry.key, entry.value.trim());
        let classes: Vec<Entry> = self.file.entries.iter().filter(is_foreign).cloned().collect();
        if self.is_on("authenticationEnabled") {
            for Entry { key, .. } in classes {
                self.ignore(&key, "Java classes cannot be loaded, so only the broker's own users and policies apply");
            }
        }
        if self.get("innerClientAuthenticationCredentials") == "{}" {
            self.ignore("innerClientAuthenticationCredentials", "it has no accessKey and secretKey");
        }
    }

    fn store(&mut self) {
        // The broker still rejects a store that has data in RocksDB.
        if self.file.get("storeType").is_some_and(|name| name.trim() != "default") {
            self.ignore("storeType", "RaptorMQ has only the store type `default`, and `raptormq store import` converts a store that uses RocksDB");
        }
    }

    fn acting_master(&mut self, reason: &str) {
        if self.is_on("enableSlaveActingMaster") {
            self.ignore("enableSlaveActingMaster", reason);
        }
    }

    fn dledger(&mut self) {
        let name = self.get("brokerName");
        if self.get("dLegerGroup").is_empty() && !name.is_empty() {
            self.imply("enableDLegerCommitLog", ("dLegerGroup", &name), "a group needs a name");
        }
        let peers = self.distinct_peers("dLegerPeers");
        self.map_list("preferredLeaderId", "expected ids from dLegerPeers", |id| {
            peers.iter().any(|peer| peer.split('-').next() == Some(id)).then(|| id.to_owned())
        });
    }

    /// Removes repeated members from a list, and returns the members.
    fn distinct_peers(&mut self, key: &str) -> Vec<String> {
        let mut peers: Vec<String> = Vec::new();
        self.map_list(key, "each member must appear once", |peer| {
            let is_new = !peers.iter().any(|known| known == peer);
            peers.push(peer.to_owned());
            is_new.then(|| peer.to_owned())
        });
        peers
    }

    /// RocketMQ takes every type but `jRaft` for DLedger. A file without DLedger's peers cannot have run that way.
    fn controller_type(&mut self) {
        let written = self.get("controllerType");
        if matches!(&*written, "DLedger" | "jRaft") {
            return;
        }
        let is_jraft = written.to_lowercase().contains("raft") && self.get("controllerDLegerPeers").is_empty();
        let value = if is_jraft { "jRaft" } else { "DLedger" };
        if let Some(entry) = self.warn("controllerType", &format!("is read as {value}; expected DLedger or jRaft")) {
            self.file.insert(Entry { value: value.to_owned(), ..entry });
        }
    }

    /// RocketMQ rejects a slave without an id only if it recognizes the role. Otherwise it starts a second master.
    fn slave_id(&mut self, literal: &Properties) {
        let is_slave = BrokerRole::read(&self.get("brokerRole")) == Some(BrokerRole::Slave);
        let is_recognized = literal.get("brokerRole").is_some_and(|role| role.trim() == "SLAVE");
        if is_slave && !is_recognized && !self.get("brokerId").parse().is_ok_and(|id: i64| id > 0) {
            self.imply("brokerRole", ("brokerId", "1"), "a slave needs an id above 0");
        }
    }

    /// A key's value; empty if it is not set.
    fn get(&self, key: &str) -> String {
        self.file.get(key).unwrap_or_default().trim().to_owned()
    }

    fn is_on(&self, key: &str) -> bool {
        bool::read(&self.get(key)) == Some(true)
    }

    /// Warns about the line of `key` and returns its entry.
    fn warn(&mut self, key: &str, outcome: &str) -> Option<Entry> {
        let entry = self.file.entries.iter().find(|entry| entry.key == key)?;
        self.warnings.push(format!("{}: {key}={} {outcome}", self.file.origin(entry), entry.value.trim()));
        Some(entry.clone())
    }

    fn ignore(&mut self, key: &str, reason: &str) {
        self.warn(key, &format!("is ignored: {reason}; remove the line"));
        self.file.entries.retain(|entry| entry.key != key);
    }

    /// Sets a key that the value of `cause` depends on.
    fn imply(&mut self, cause: &str, (key, value): (&str, &str), reason: &str) {
        if let Some(entry) = self.warn(cause, &format!("implies {key}={value}, because {reason}; set that key too")) {
            self.file.insert(Entry { key: key.to_owned(), value: value.to_owned(), ..entry });
        }
    }

    /// Corrects the items of a list that semicolons separate. An item without a reading is left out.
    fn map_list(&mut self, key: &str, expected: &str, reading: impl FnMut(&str) -> Option<String>) {
        let list = self.get(key);
        let written: Vec<&str> = list.split(';').map(str::trim).filter(|item| !item.is_empty()).collect();
        let read: Vec<String> = written.iter().copied().filter_map(reading).collect();
        if read == written {
            return;
        }
        let value = read.join(";");
        let shown = if value.is_empty() { "an empty list" } else { &value };
        if let Some(entry) = self.warn(key, &format!("is read as {shown}; {expected}")) {
            self.file.insert(Entry { value, ..entry });
        }
    }
}
