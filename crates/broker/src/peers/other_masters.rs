//! Passes news of other masters of the group to the task that compares this master with them.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct OtherMasters {
    /// By name server: the other master that it has named since the last comparison.
    named: Mutex<BTreeMap<String, String>>,
    /// The name servers that have rejected the latest registration, because they list another master.
    rejecting: Mutex<BTreeSet<String>>,
    /// The master that has won its own comparison, and has told this one to step aside.
    winner: Mutex<Option<String>>,
    pub(crate) has_news: Notify,
    /// Notifies its waiters after each round that has compared this master with a named one.
    pub(crate) was_compared: Notify,
}

impl OtherMasters {
    pub(crate) fn note_named(&self, name_server: &str, master: &str) {
        self.named.lock().insert(name_server.to_owned(), master.to_owned());
        self.has_news.notify_one();
    }

    pub(crate) fn take_named(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.named.lock()).into_values().collect()
    }

    pub(crate) fn set_rejected(&self, name_server: &str, is_rejected: bool) {
        let mut rejecting = self.rejecting.lock();
        if is_rejected {
            rejecting.insert(name_server.to_owned());
        } else {
            rejecting.remove(name_server);
        }
    }

    pub(crate) fn is_rejected_by_any(&self, name_servers: &[String]) -> bool {
        let rejecting = self.rejecting.lock();
        name_servers.iter().any(|name_server| rejecting.contains(name_server))
    }

    pub(crate) fn note_winner(&self, master: String) {
        *self.winner.lock() = Some(master);
        self.has_news.notify_one();
    }

    pub(crate) fn take_winner(&self) -> Option<String> {
        self.winner.lock().take()
    }
}
