//! Copies the [tables](crate::tables) from the master to a slave.
//!
//! This runs every ten seconds, and about a second after a change of the topics or groups. Tables are also copied
//! whenever the master [requests it](crate::core::copy_requests). RocketMQ copies once a minute, and until then its slaves
//! report new topics as unknown. Java: `slave/SlaveSynchronize.java`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_config::TERMINAL;
use raptormq_controller::BoxFuture;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::message::properties::name;
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::names::{is_lmq, is_system_topic};
use raptormq_remoting::{Client, Connection, Request};
use tokio::time::Instant;

use super::configured::follow;
use super::configured::log_comparison::{LogComparison, compare_logs};
use super::{Cluster, rocksdb_master};
use crate::base::last_warning::LastWarning;
use crate::metadata::names;
use crate::peers::copy_status::CopyFailure;
use crate::tables::State;
use crate::tables::deletions::queue_types;
use crate::tables::peer::{self, INTERVAL_SHORT, Link, PeerError, TIMEOUT};
use crate::tables::polling::{self, Session, Version};
use crate::tables::users::UsersError;

/// The pause before an early copy is at least this many times as long as the last copy took, so that large tables that
/// keep changing are not copied continuously.
const REST_FACTOR: u32 = 3;

struct Slave {
    cluster: Arc<Cluster>,
    client: Client,
    /// The connection over which the master's log was compared. After a reconnection, the master may have another store.
    compared: Mutex<Option<Connection>>,
    /// Whether the master at that connection sends no reports, like RocketMQ.
    is_master_older: AtomicBool,
}

impl Slave {
    /// Fails if the master has lost its store or has another log. The master's tables would then make this slave's
    /// messages unreadable, or skip them.
    async fn check_log(&self, master: &str) -> Result<(), CopyFailure> {
        if self.cluster.core.role.is_elected() {
            return Ok(());
        }

        match self.compare_with(master).await {
            Ok(connection) => *self.compared.lock() = connection,
            Err(failure) => {
                *self.compared.lock() = None;
                return Err(failure);
            }
        }

        if self.master_address().is_none() {
            return Err(CopyFailure::ConnectionClosed);
        }
        Ok(())
    }

    /// Compares this slave's log and history with the master's. Returns the connection over which they were compared.
    async fn compare_with(&self, master: &str) -> Result<Option<Connection>, CopyFailure> {
        let Slave { cluster, client, .. } = self;
        let is_following = cluster.following.status().is_connected && self.master_address().is_some();

        if client.connection(master).is_none_or(|connection| connection.is_closed()) {
            // This request only opens the connection.
            let request = Request::new(RequestCode::GET_BROKER_HA_STATUS);
            client.call(master, request, TIMEOUT).await.map_err(PeerError::Unreachable)?;
        }
        let connection = client.connection(master);

        let has_same_log = if is_following {
            cluster.core.role.set_diverged(false);
            true
        } else {
            match compare_logs(cluster, client).await {
                LogComparison::Same => true,
                LogComparison::Unknown | LogComparison::Undecided => false,
                LogComparison::Differs(difference) => return Err(CopyFailure::Log(difference.into())),
            }
        };

        // An older master is not asked for its history again, because RocketMQ logs each request that it does not know.
        if is_following && self.is_master_older.load(Ordering::Relaxed) {
            return Ok(connection);
        }

        let prepared = follow::prepare_tables(cluster, client, master, has_same_log).await;
        let sends_reports = prepared.map_err(|error| CopyFailure::Log(error.into()))?;
        self.is_master_older.store(!sends_reports, Ordering::Relaxed);
        Ok(connection)
    }
}

impl Link for Slave {
    fn state(&self) -> State<'_> {
        self.cluster.tables()
    }

    fn client(&self) -> &Client {
        &self.client
    }

    fn master_address(&self) -> Option<String> {
        let master = self.cluster.registrar.master_addr()?;
        if master.is_empty() {
            return None;
        }
        if self.cluster.core.role.is_elected() {
            return Some(master);
        }

        let connection = self.client.connection(&master)?;
        if connection.is_closed() || self.compared.lock().as_ref() != Some(&connection) {
            return None;
        }
        Some(master)
    }

    fn has_same_log(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { compare_logs(&self.cluster, &self.client).await == LogComparison::Same })
    }

    fn users_copied(&self, result: Result<(), UsersError>) {
        let status = &self.cluster.table_copies.users;
        if let Err(error) = result {
            status.record_failure(CopyFailure::Users(error));
        } else {
            status.record_success();
        }
    }
}

/// What a slave remembers of its last copy.
///
/// This is dropped when copying ends, at a promotion or a stop. The slave then applies the deletions, and adds the
/// topics and queues, that have arrived with the log since the last copy.
struct LastCopy<'a> {
    state: State<'a>,
    session: Session,
    /// Where the log ended when the last successful copy began.
    log_end: Option<i64>,
    /// When the topics of that copy had last changed, by the master's clock.
    topics_changed_ms: i64,
    /// The [version](Version::tables) of the master's tables when the last complete copy began.
    version: Option<i64>,
    /// The last [request](Version::request) that was served; `None` after a failure.
    served: Option<u64>,
}

impl LastCopy<'_> {
    /// Waits for [`INTERVAL_SHORT`], and serves the master's requests meanwhile.
    async fn pause(&mut self, slave: &Slave, master: &str) {
        let end = Instant::now() + INTERVAL_SHORT;
        while let Some(version) = self.next_request(slave, master, end).await {
            let log_end = self.state.core.store.log_max_offset();
            match self.session.copy_requested(slave, master, version).await {
                Ok(()) => self.note_copy(log_end, Some(version.request)),
                // A copy of all tables follows, and reports the error.
                Err(_) => {
                    self.version = None;
                    self.served = None;
                }
            }
        }

        tokio::time::sleep_until(end).await;
        // The next copy repeats this, and reports the error.
        let _ = self.session.deletions.follow_log(self.state);
    }

    /// Waits until `end` for a request that this slave has not served, and returns the master's version with it.
    async fn next_request(&mut self, slave: &Slave, master: &str, end: Instant) -> Option<Version> {
        let served = self.served?;
        if slave.master_address()? != master {
            return None;
        }

        let wait = end.checked_duration_since(Instant::now())?;
        let version = self.session.master_version(slave, master, Some(served), wait).await?;
        // The master or its connection may have changed during the wait.
        if version.request == served || slave.master_address()? != master {
            return None;
        }
        Some(version)
    }

    fn note_copy(&mut self, log_end: i64, request: Option<u64>) {
        self.log_end = Some(log_end);
        // A master waits for each slave that reports which request it has served.
        self.served = if self.state.core.standby.is_standby() { None } else { request };
        self.topics_changed_ms = self.state.core.topics.version().timestamp;
    }

    /// Queries the master's version, and reports the request that this slave has served.
    async fn master_version(&mut self, slave: &Slave, master: &str) -> Option<Version> {
        if self.state.core.role.is_elected() {
            return None;
        }
        self.session.master_version(slave, master, self.served, Duration::ZERO).await
    }

    /// Adds the topics and queues that the master has created since the last copy. A message that the master has stored
    /// since then proves that its topic has that queue. Without the queue, no consumer would receive the message.
    fn add_new_queues(&self) {
        let core = self.state.core;
        if core.role.is_elected() {
            return;
        }
        let Some(log_end) = self.log_end else { return };

        for queue in core.store.queues().into_iter().filter(|queue| !core.topics.system.contains(&queue.topic)) {
            let name = &*queue.topic;
            let count = queue.queue_id.saturating_add(1);
            let known = core.topics.get(name);
            if known.as_ref().is_some_and(|topic| count <= topic.queue_count() || topic.mapping.is_some()) {
                continue;
            }

            let Ok(Some(last)) = core.store.last_log_offset_of(&queue) else { continue };
            if last < log_end || queue.is_emptied() {
                continue;
            }

            if known.is_some() {
                core.topics.grow(name, count, core.now_ms());
            } else if self.is_new_topic(name, last) {
                tracing::warn!(
                    target: TERMINAL,
                    "topic {name} has messages, but its settings were not copied from the master; creating it with \
                     defaults. If this broker becomes the master, repeat that topic's updateTopic, without queue.type"
                );
                core.topics.create_for_group(name, count, 0, core.now_ms());
                queue_types::adopt_stored_type(core, name);
            } else {
                continue;
            }
            core.topics_changed();
        }
    }

    /// Whether the message at this log offset proves that its topic was created after the last copy, rather than deleted
    /// before it. The parent of lite topics is left out, because it is useless without its type.
    fn is_new_topic(&self, topic: &str, log_offset: i64) -> bool {
        let core = self.state.core;
        if is_lmq(topic) || is_system_topic(topic) || self.session.deletions.is_outdated(core, topic) {
            return false;
        }
        if names::check_topic_to_send(topic).is_err() || core.store.lite_topic_count(Some(topic)) > 0 {
            return false;
        }

        let Ok(record) = core.store.local_record(log_offset) else { return false };
        let Ok(view) = RecordView::parse(&record) else { return false };
        // A delayed or transactional message is stored again even if its topic was deleted meanwhile.
        let may_be_leftover = core.deletions.identity(topic) > 0 && view.properties().contains(name::REAL_TOPIC);
        view.store_timestamp_ms > self.topics_changed_ms && !may_be_leftover
    }
}

impl Drop for LastCopy<'_> {
    fn drop(&mut self) {
        self.session.deletions.settle(self.state);
        self.add_new_queues();
        queue_types::adopt_stored_types(self.state.core);
    }
}

/// Copies periodically until the future is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>, client: Client, interval: Duration) {
    let slave = Slave { cluster, client, compared: Mutex::default(), is_master_older: false.into() };
    tokio::join!(copy_periodically(&slave, interval), polling::run_tasks(&slave));
}

async fn copy_periodically(slave: &Slave, interval: Duration) {
    let cluster = &slave.cluster;
    let mut warning = LastWarning::default();
    let state = cluster.tables();
    let session = Session::new(state);
    let mut last = LastCopy { state, session, log_end: None, topics_changed_ms: 0, version: None, served: None };
    let mut examined = None;

    loop {
        let master = cluster.registrar.master_addr().unwrap_or_default();
        let log_end = cluster.core.store.log_max_offset();
        let begin = Instant::now();
        let begin_ms = cluster.core.now_ms();

        match copy_all(slave, &mut last, &master, &mut examined).await {
            Ok(version) => {
                cluster.table_copies.tables.record_success();
                cluster.standby.progress.lock().tables_copied_ms = Some(begin_ms);
                warning.clear();
                last.version = version.map(|version| version.tables);
                last.note_copy(log_end, version.map(|version| version.request));

                if closes_within(&mut last, slave, &master, interval, begin.elapsed() * REST_FACTOR).await {
                    last.session.master_is_away();
                }
            }
            Err(failure) => {
                let reason = cluster.table_copies.tables.record_failure(failure).to_string();
                if warning.is_new(&reason) {
                    tracing::warn!(master, reason, "cannot copy topics, groups and offsets from the master; retrying");
                }

                last.session.master_is_away();
                last.served = None;
                last.pause(slave, &master).await;
            }
        }
    }
}

/// Copies all tables once, and returns the version that the master reported before the copy. `examined` is the
/// connection over which the master's use of RocksDB was last checked.
async fn copy_all(
    slave: &Slave,
    last: &mut LastCopy<'_>,
    master: &str,
    examined: &mut Option<Connection>,
) -> Result<Option<Version>, CopyFailure> {
    if master.is_empty() {
        return Err(CopyFailure::NoMaster);
    }
    if has_lost_store(slave, master).await {
        return Err(CopyFailure::MasterIsEmpty);
    }
    slave.check_log(master).await?;

    let connection = slave.client.connection(master);
    if *examined != connection && rocksdb_master::examine(&slave.cluster.core, &slave.client, master).await {
        *examined = connection;
    }

    let version = last.master_version(slave, master).await;
    last.session.copy(slave, master, version).await?;
    Ok(version)
}

/// Whether the master of a group with tiered storage is empty, although this slave is not. Such a master rejects sends
/// until a slave is promoted, and that slave needs its own tables.
async fn has_lost_store(Slave { cluster, client, .. }: &Slave, master: &str) -> bool {
    cluster.tiering.tier().is_some()
        && cluster.core.store.log_max_offset() > 0
        && matches!(peer::log_end_of(&cluster.core, client, master).await, Ok(0))
}

/// Waits until the next copy is due or the connection closes. Returns whether it closed. A change at the master ends the
/// wait, but not before `rest`.
async fn closes_within(
    last: &mut LastCopy<'_>,
    slave: &Slave,
    master: &str,
    interval: Duration,
    rest: Duration,
) -> bool {
    let begin = Instant::now();
    let connection = slave.client.connection(master);
    let is_closed = || connection.as_ref().is_none_or(Connection::is_closed);

    while begin.elapsed() < interval {
        last.pause(slave, master).await;
        if is_closed() || last.session.deletions.expects_topic(last.state.core) {
            break;
        }

        let version = last.master_version(slave, master).await.map(|version| version.tables);
        let has_changed = version.is_some() && version != last.version;
        if is_closed() || (has_changed && begin.elapsed() >= rest) {
            break;
        }
    }
    is_closed()
}
