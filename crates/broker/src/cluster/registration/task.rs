//! Decides when to register with one name server: periodically, when topics change, when the connection closes, and
//! when a slave's master appears.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use raptormq_remoting::{Client, Connection};
use tokio::time::{Instant, sleep};

use super::requests::{self, NotRegistered, TopicTable};
use super::{PERIOD_MAX, timeout};
use crate::cluster::{Cluster, membership};
use crate::core::members::MASTER_ID;

/// The longest pause between two registrations while topics change.
const REST_MAX: Duration = Duration::from_secs(1);
/// The retry interval while unregistered, and the interval of checks while registered.
const TICK: Duration = Duration::from_secs(1);
/// The retry interval after a rejection. It is longer because the name server logs each one.
const REJECTED_PAUSE: Duration = Duration::from_secs(3);

struct Task {
    cluster: Arc<Cluster>,
    client: Client,
    name_server: String,
    /// The connection that the broker is registered on.
    connection: Option<Connection>,
    /// The topics that the name server last accepted from this broker as a master.
    registered: Option<Arc<TopicTable>>,
    /// The master that the name server reported at the last check.
    shown_master: Option<String>,
    /// Since when the name server has not listed the master that caused this broker's rejection.
    other_missing_since: Option<Instant>,
}

/// Keeps the broker registered with the name server at `index`, until the future is dropped.
pub(super) async fn run(cluster: Arc<Cluster>, client: Client, index: usize, name_server: String) {
    cluster.core.members.online().await;
    let mut changes = cluster.registrar.changes.subscribe();
    let mut task = Task {
        cluster: Arc::clone(&cluster),
        client,
        name_server,
        connection: None,
        registered: None,
        shown_master: None,
        other_missing_since: None,
    };
    let mut failure = None;
    let mut is_periodic = false;
    loop {
        // Any change from now on triggers another registration.
        let changes_seen = *changes.borrow_and_update();
        let begin = Instant::now();
        let outcome = if is_periodic { task.renew().await } else { task.register().await }.err();
        let is_first = !cluster.registrar.first_results.lock().contains_key(&task.name_server);
        if is_first {
            cluster.registrar.first_results.lock().insert(task.name_server.clone(), outcome.is_none());
        }
        cluster.registrar.last_results.lock().insert(task.name_server.clone(), outcome.is_none());
        // Log each kind of failure once.
        if let (true, Some(NotRegistered::Unreachable(reason))) = (is_first, &outcome) {
            task.log(Some(&NotRegistered::Rejected(format!(
                "{reason}; start mqnamesrv there, or correct namesrvAddr"
            ))));
        } else if outcome.as_ref().map(discriminant) != failure.as_ref().map(discriminant) {
            task.log(outcome.as_ref());
        }
        failure = outcome;
        cluster.registrar.attempts.send_modify(|attempts| {
            // The list may have been replaced.
            if let Some(attempt) = attempts.get_mut(index) {
                *attempt = changes_seen + 1;
            }
        });
        // Pause, so that a large table is not sent continuously while thousands of topics are created.
        sleep(begin.elapsed().min(REST_MAX)).await;
        let pause = match failure {
            None => cluster.registrar.period,
            Some(NotRegistered::Rejected(_)) => REJECTED_PAUSE,
            Some(_) => TICK,
        };
        is_periodic = tokio::select! {
            () = sleep(pause) => failure.is_none(),
            // The sender lives as long as the broker.
            _ = changes.changed() => false,
            () = task.outdated(), if failure.is_none() => false,
        };
    }
}

impl Task {
    async fn register(&mut self) -> Result<(), NotRegistered> {
        self.give_way().await?;
        self.check_not_superseded().await?;
        let outcome = self.send_topics().await;
        match &outcome {
            Ok(_) => *self.cluster.registrar.other_master.lock() = None,
            Err(NotRegistered::OtherMaster(addr)) => *self.cluster.registrar.other_master.lock() = Some(addr.clone()),
            Err(_) => {}
        }
        self.connection = outcome?;
        Ok(())
    }

    /// Sends the topics that have changed since the last registration, then all of them.
    async fn send_topics(&mut self) -> Result<Option<Connection>, NotRegistered> {
        let Task { cluster, client, name_server, registered, .. } = self;
        let (table, is_master) = (TopicTable::current(cluster), !cluster.core.is_slave());
        // `enableSingleTopicRegister` is set where RocketMQ name servers delete the topics that a registration omits.
        let sends_changes = is_master && !cluster.core.settings().broker.enable_single_topic_register;
        registered.take_if(|old| !sends_changes || old.version.state_version != table.version.state_version);
        if let Some(old) = registered.as_ref().filter(|old| old.version != table.version)
            && requests::register_changes(cluster, client, name_server, old, &table).await?
        {
            *registered = Some(Arc::clone(&table));
        }
        let connection = requests::register(cluster, client, name_server, &table).await?;
        // A name server ignores the changes in a table whose version it already has.
        if sends_changes && registered.as_ref().is_none_or(|old| old.version != table.version) {
            *registered = Some(table);
        }
        Ok(connection)
    }

    /// Name servers of 4.x do not compare epochs, so an elected master without a quorum must not take id 0 back
    /// itself.
    async fn check_not_superseded(&self) -> Result<(), NotRegistered> {
        let cluster = &self.cluster;
        if !cluster.core.role.is_elected() || cluster.core.is_slave() || cluster.core.role.is_writable() {
            return Ok(());
        }
        match self.members().await.map_err(NotRegistered::Unreachable)?.remove(&MASTER_ID) {
            Some(master) if master != cluster.registrar.broker_addr() => Err(NotRegistered::Superseded(master)),
            _ => Ok(()),
        }
    }

    /// The periodic registration. Without `forceRegister`, it is skipped if the name server has this version of the
    /// topics.
    async fn renew(&mut self) -> Result<(), NotRegistered> {
        if !self.cluster.core.is_slave() {
            self.warn_if_replaced().await;
        }
        let (is_forced, version) =
            (self.cluster.core.settings().broker.force_register, self.cluster.core.topics.version());
        if is_forced || requests::needs_register(&self.cluster, &self.client, &self.name_server, version).await? {
            self.register().await?;
        }
        Ok(())
    }

    /// Waits until the name server has dropped the broker, or reports a new master for this slave.
    async fn outdated(&mut self) {
        loop {
            sleep(TICK).await;
            if self.connection.as_ref().is_none_or(Connection::is_closed) {
                return;
            }
            if !self.cluster.core.is_slave() {
                continue;
            }
            if self.cluster.following.status().is_connected && self.cluster.registrar.master_addr().is_some() {
                // After a restart the same address may have another `haListenPort`.
                self.shown_master = None;
            } else if self.new_master().await.is_some() {
                return;
            }
        }
    }

    /// The master that the name server reports, if it changed since the last check.
    async fn new_master(&mut self) -> Option<String> {
        let master = self.members().await.ok()?.remove(&MASTER_ID);
        let before = std::mem::replace(&mut self.shown_master, master.clone());
        master.filter(|_| self.shown_master != before)
    }

    /// RocketMQ's name servers keep whichever master registered last, so only a broker can detect that there are two.
    async fn warn_if_replaced(&mut self) {
        if let Some(other) = self.new_master().await.filter(|master| *master != self.cluster.registrar.broker_addr()) {
            self.log(Some(&NotRegistered::OtherMaster(other)));
        }
    }

    /// A restarted name server accepts the first master that registers. A master that was rejected before therefore
    /// yields to the other one while that is alive, for up to one registration period.
    async fn give_way(&mut self) -> Result<(), NotRegistered> {
        let since = self.other_missing_since.take().unwrap_or_else(Instant::now);
        let Some(other) = self.cluster.registrar.other_master.lock().clone() else { return Ok(()) };
        let members = self.members().await.map_err(NotRegistered::Unreachable)?;
        if members.contains_key(&MASTER_ID)
            || members.values().any(|addr| *addr == other)
            || since.elapsed() > PERIOD_MAX
        {
            return Ok(());
        }
        if !membership::is_alive(&self.client, &other).await {
            return Ok(());
        }
        self.other_missing_since = Some(since);
        Err(NotRegistered::OtherMaster(other))
    }

    /// The addresses of the brokers of this name, by id.
    async fn members(&self) -> Result<BTreeMap<i64, String>, String> {
        let group =
            membership::members_at(&self.cluster.core, &self.client, &self.name_server, timeout(&self.cluster.core))
                .await?;
        Ok(group.broker_addrs)
    }

    fn log(&self, failure: Option<&NotRegistered>) {
        let (name_server, addr) = (self.name_server.as_str(), self.cluster.registrar.broker_addr());
        match failure {
            None => tracing::info!(name_server, "registered again"),
            Some(NotRegistered::Unreachable(reason)) => {
                tracing::warn!(name_server, reason, "cannot register; retrying")
            }
            Some(reason) => tracing::warn!(
                target: raptormq_config::TERMINAL,
                "the broker at {addr} is not registered with the name server {name_server}, and keeps trying: {reason}"
            ),
        }
    }
}
