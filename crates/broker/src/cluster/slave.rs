//! Copies the [tables](crate::tables) from the master to a slave.
//!
//! This runs every ten seconds. RocketMQ does it once a minute, and until then its slaves report new topics as unknown.
//! Java: `slave/SlaveSynchronize.java`.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_controller::BoxFuture;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::{Client, Connection, Request};
use tokio::time::Instant;

use super::{Cluster, log_comparison};
use crate::tables::State;
use crate::tables::peer::{INTERVAL_SHORT, Link, TIMEOUT};
use crate::tables::polling::{self, Session};

struct Slave {
    cluster: Arc<Cluster>,
    client: Client,
    /// The connection over which the master's log was compared. At a new one, the master may have another store.
    compared: Mutex<Option<Connection>>,
}

impl Slave {
    /// Fails if the master has lost its store or has another log. Its tables would then make this slave's messages
    /// unreadable, or skip them.
    async fn check_log(&self, master: &str) -> Result<(), String> {
        let Slave { cluster, client, compared } = self;
        if cluster.core.role.is_elected() {
            return Ok(());
        } else if cluster.following.status().is_connected && self.master_address().is_some() {
            cluster.core.role.set_diverged(false);
            return Ok(());
        }
        let comparison = async {
            if client.connection(master).is_none_or(|connection| connection.is_closed()) {
                let request = Request::new(RequestCode::GET_BROKER_HA_STATUS);
                client.call(master, request, TIMEOUT).await.map_err(|error| error.to_string())?;
            }
            let connection = client.connection(master);
            log_comparison::compare_logs(cluster, client).await.map(|_| connection)
        };
        let result = comparison.await;
        *compared.lock() = result.clone().ok().flatten();
        result?;
        self.master_address().map(drop).ok_or_else(|| "the connection to the master has closed".to_owned())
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
        let is_compared = |master: &String| {
            let connection = self.client.connection(master).filter(|connection| !connection.is_closed());
            self.cluster.core.role.is_elected() || connection.is_some() && connection == *self.compared.lock()
        };
        self.cluster.registrar.master_addr().filter(|master| !master.is_empty()).filter(is_compared)
    }

    fn has_same_log(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { log_comparison::compare_logs(&self.cluster, &self.client).await == Ok(true) })
    }

    fn users_copied(&self, result: Result<(), String>) {
        self.cluster.table_copies.users.record(&result);
    }
}

/// When copying ends, at a promotion or a stop, applies the deletions and adds the queues that have arrived since the
/// last copy.
struct LastCopy<'a> {
    state: State<'a>,
    session: Session,
    /// Where the log ended when the last complete copy began.
    log_end: Option<i64>,
}

impl LastCopy<'_> {
    async fn pause(&mut self) {
        tokio::time::sleep(INTERVAL_SHORT).await;
        // The next copy repeats this, and reports the error.
        let _ = self.session.deletions.follow_log(self.state);
    }

    /// A message that the master has stored since the last copy proves that its topic has that queue. Without the queue,
    /// no consumer would receive it.
    fn add_new_queues(&self) {
        let core = self.state.core;
        let Some(log_end) = self.log_end.filter(|_| !core.role.is_elected()) else { return };
        for queue in core.store.queues().into_iter().filter(|queue| !core.topics.system.contains(&queue.topic)) {
            if core
                .topics
                .get(&queue.topic)
                .is_some_and(|topic| queue.queue_id >= topic.queue_count() && topic.mapping.is_none())
                && core.store.last_log_offset_of(&queue).is_ok_and(|last| last >= Some(log_end))
            {
                core.topics.grow(&queue.topic, queue.queue_id.saturating_add(1), core.now_ms());
                core.topics_changed();
            }
        }
    }
}

impl Drop for LastCopy<'_> {
    fn drop(&mut self) {
        self.session.deletions.settle(self.state);
        self.add_new_queues();
    }
}

/// Copies periodically until the future is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>, client: Client, interval: Duration) {
    let slave = Slave { cluster, client, compared: Mutex::default() };
    tokio::join!(copy_periodically(&slave, interval), polling::run_tasks(&slave));
}

async fn copy_periodically(slave: &Slave, interval: Duration) {
    let Slave { cluster, client, .. } = slave;
    let mut last_logged = String::new();
    let mut last = LastCopy { state: cluster.tables(), session: Session::new(cluster.tables()), log_end: None };
    loop {
        let master = cluster.registrar.master_addr().unwrap_or_default();
        let log_end = cluster.core.store.log_max_offset();
        let copied = match master.is_empty() {
            true => Err("no name server has reported a master yet".to_owned()),
            false if has_lost_store(slave, &master).await => {
                Err("the master's store is empty, but this slave has messages; promote this slave".to_owned())
            }
            false => match slave.check_log(&master).await {
                Ok(()) => last.session.copy(slave, &master).await,
                Err(reason) => Err(reason),
            },
        };
        cluster.table_copies.tables.record(&copied);
        match copied {
            Ok(()) => {
                last_logged.clear();
                last.log_end = Some(log_end);
                if closes_within(&mut last, interval, client.connection(&master)).await {
                    last.session.master_is_away();
                }
            }
            Err(reason) => {
                // Log only when the reason changes.
                if reason != last_logged {
                    tracing::warn!(master, reason, "cannot copy topics, groups and offsets from the master; retrying");
                    last_logged = reason;
                }
                last.session.master_is_away();
                last.pause().await;
            }
        }
    }
}

/// With tiered storage, an empty master rejects sends until a slave is promoted, and that slave needs its own tables.
async fn has_lost_store(Slave { cluster, client, .. }: &Slave, master: &str) -> bool {
    cluster.tiering.tier().is_some()
        && cluster.core.store.log_max_offset() > 0
        && crate::tables::peer::log_end_of(&cluster.core, client, master).await == Ok(0)
}

/// Waits until the next copy is due or the connection closes. Returns whether it closed.
async fn closes_within(last: &mut LastCopy<'_>, interval: Duration, connection: Option<Connection>) -> bool {
    let due = Instant::now() + interval;
    while Instant::now() < due {
        last.pause().await;
        if connection.as_ref().is_none_or(Connection::is_closed) {
            return true;
        } else if last.session.deletions.expects_topic(last.state.core) {
            break;
        }
    }
    false
}
