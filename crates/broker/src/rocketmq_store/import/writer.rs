//! Appends the import's records to the commit log.

use std::io;

use raptormq_store::{NewMessage, PutStatus, Staging, Store};

pub(super) struct Writer<'a> {
    pub(super) store: &'a Store,
    staging: Staging,
}

impl<'a> Writer<'a> {
    pub(super) fn new(store: &'a Store) -> Writer<'a> {
        Writer { store, staging: store.staging().for_stored() }
    }

    /// Appends a message to queue 0 of a system topic. It is durable once the store is closed.
    pub(super) fn put(&mut self, topic: &str, message: &NewMessage<'_>) -> io::Result<()> {
        let queue = self.store.queue_or_create(topic, 0).map_err(io::Error::other)?;
        self.staging.clear();
        let slot = self.staging.put(&queue, message).map_err(io::Error::other)?;
        self.store.append_unflushed(&mut self.staging);
        match self.staging.placed(slot).status {
            PutStatus::PutOk => Ok(()),
            _ => {
                let reason = self.store.failure().unwrap_or("the disk is full, or above diskSpaceWarningLevelRatio");
                Err(io::Error::other(format!("cannot append to the commit log: {reason}")))
            }
        }
    }
}
