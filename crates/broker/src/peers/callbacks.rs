//! The slaves that this master cannot call, and the connections that they have opened for its queries instead.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use raptormq_remoting::Connection;

#[derive(Default)]
pub(crate) struct Callbacks {
    /// The listed slaves that did not respond to a survey, by address.
    silent: Mutex<BTreeMap<String, Option<Connection>>>,
    /// What the health check says while a slave replicates, but does not respond to calls.
    pub(crate) warning: Mutex<Option<String>>,
}

impl Callbacks {
    /// Records that a slave has not responded, so that its next offer is taken.
    pub(crate) fn note_silent(&self, slave: &str) {
        self.silent.lock().entry(slave.to_owned()).or_default();
    }

    /// Takes a slave's connection, if calling that slave has failed. So only listed slaves have an entry.
    pub(crate) fn offer(&self, slave: &str, connection: &Connection) {
        if let Some(offered) = self.silent.lock().get_mut(slave) {
            *offered = Some(connection.clone());
        }
    }

    /// The open connection that this slave has offered.
    pub(crate) fn connection(&self, slave: &str) -> Option<Connection> {
        self.silent.lock().get(slave)?.clone().filter(|connection| !connection.is_closed())
    }

    /// Forgets the slaves that are no longer listed.
    pub(crate) fn keep_only(&self, members: &[(i64, String)]) {
        self.silent.lock().retain(|slave, _| members.iter().any(|(_, member)| member == slave));
    }
}
