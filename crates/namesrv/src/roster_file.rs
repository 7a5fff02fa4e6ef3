//! The file with the roster, next to the KV configuration. Releases without a roster ignore it.
//!
//! A name server works without a writable directory, so a failure here is reported but fails no start and no request.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use raptormq_config::NamesrvSettings;
use raptormq_config::file::rewrite_secret;
use raptormq_protocol::retirement::RETIRED_BROKERS;
use raptormq_protocol::roster::Roster;

use crate::file;
use crate::kv_config::KvConfig;
use crate::routes::Routes;

/// The space for the topic names of running groups, and again for those of stopped groups. Registrations wait while
/// the names are copied.
const TOPIC_BYTES_MAX: usize = 4 << 20;

/// Loads and saves the roster. Only the persister thread saves.
pub(crate) struct RosterFile {
    path: PathBuf,
    saved_revision: AtomicU64,
    is_failing: AtomicBool,
}

impl RosterFile {
    pub(crate) fn new(settings: &NamesrvSettings) -> RosterFile {
        let path = file::sibling(Path::new(&settings.namesrv.kv_config_path), ".roster");
        RosterFile { path, saved_revision: AtomicU64::new(0), is_failing: AtomicBool::new(false) }
    }

    /// The saved roster, or an empty roster if the file is missing or damaged.
    pub(crate) fn load(&self, kv_config: &KvConfig) -> Roster {
        let mut roster = self.read().unwrap_or_else(|error| {
            tracing::warn!(path = %self.path.display(), %error, "cannot read the roster; starting with an empty roster");
            Roster::default()
        });
        // A group may have been retired while an earlier release was running.
        roster.groups.retain(|name, _| kv_config.get(RETIRED_BROKERS, name).is_none());
        roster
    }

    /// Saves the roster if it has changed. The next call repeats a failed attempt.
    pub(crate) fn save(&self, routes: &RwLock<Routes>, now_ms: i64) {
        let routes = routes.read();
        let revision = routes.roster_revision();
        if revision == self.saved_revision.load(Ordering::Relaxed) {
            return;
        }
        let mut roster = routes.roster(now_ms);
        routes.list_unavailable_topics(&mut roster, TOPIC_BYTES_MAX);
        routes.list_routed_topics(&mut roster, TOPIC_BYTES_MAX);
        drop(routes);

        let outcome = self.write(&roster);
        let was_failing = self.is_failing.swap(outcome.is_err(), Ordering::Relaxed);
        match outcome {
            Ok(()) => self.saved_revision.store(revision, Ordering::Relaxed),
            Err(_) if was_failing => {}
            Err(error) => tracing::warn!(
                path = %self.path.display(),
                %error,
                "cannot save the roster; after a restart, this name server will not know which brokers are down"
            ),
        }
    }

    fn read(&self) -> io::Result<Roster> {
        let Some(content) = file::read(&self.path)? else { return Ok(Roster::default()) };
        Ok(serde_json::from_slice(&content)?)
    }

    fn write(&self, roster: &Roster) -> io::Result<()> {
        rewrite_secret(&self.path, &serde_json::to_vec(roster)?)
    }
}
