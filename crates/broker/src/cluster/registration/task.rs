//! Decides when to register with one name server: periodically, when topics change, when the connection closes, and
//! when a slave's master appears.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::features::Feature;
use raptormq_remoting::{Client, Connection};
use tokio::time::{Instant, sleep, sleep_until};

use super::requests::{NameServer, NotRegistered, Rejection, Side, timeout};
use super::topics::Registered;
use crate::cluster::configured::successor;
use crate::cluster::{Cluster, kinship, membership};
use crate::core::members::MASTER_ID;
use crate::peers::registrar::PERIOD_MAX;
use crate::tables::peer::PeerError;

/// The longest pause after a registration of the whole table.
const REST_MAX: Duration = Duration::from_secs(1);
/// The retry interval while unregistered, and the interval of checks while registered.
const TICK: Duration = Duration::from_secs(1);
/// The retry interval after a rejection. It is longer because the name server logs each one.
const REJECTED_PAUSE: Duration = Duration::from_secs(3);
/// A slave that has received nothing for this long checks whether its master has been replaced.
const SILENCE_MS: i64 = 1000;
/// How long a registration waits for the contest with the master that it would displace.
const CONTEST_WAIT_MAX: Duration = Duration::from_secs(2);

/// Why the task contacts the name server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The topics, the role or an address may have changed.
    Change,
    Period,
    /// The broker has lost its connection to the name server, or needs the address of its master.
    Outdated,
    /// This is the first attempt, or the last one was rejected.
    Unregistered,
}

struct Task {
    cluster: Arc<Cluster>,
    client: Client,
    name_server: String,
    registered: Registered,
    /// The master that the name server reported at the last check.
    shown_master: Option<String>,
    /// The master that the name server last reported while this slave's master was connected but silent.
    shown_in_silence: Option<String>,
    /// Since when the name server has not listed the master that caused this broker's rejection.
    other_missing_since: Option<Instant>,
    /// The name server has accepted this broker as the master.
    has_had_route: bool,
    /// The master of another group that had the route before this broker ever did.
    other_groups_master: Option<String>,
}

/// Keeps the broker registered with the name server at `index`, until the future is dropped.
pub(super) async fn run(cluster: Arc<Cluster>, client: Client, index: usize, name_server: String) {
    cluster.standby.looked().await;
    cluster.core.members.online().await;
    if cluster.tiering.tier().is_none() {
        // A master first finds out whether another has replaced it.
        cluster.core.role.checked().await;
    }

    let mut changes = cluster.registrar.changes.subscribe();
    let mut task = Task {
        cluster: Arc::clone(&cluster),
        client,
        name_server,
        registered: Registered::default(),
        shown_master: None,
        shown_in_silence: None,
        other_missing_since: None,
        has_had_route: false,
        other_groups_master: None,
    };

    let mut failure = None;
    let mut cause = Cause::Unregistered;
    let mut check_at = Instant::now() + TICK;
    let mut period_end = Instant::now();
    loop {
        // Any change from now on triggers another registration.
        let changes_seen = *changes.borrow_and_update();
        let begin = Instant::now();
        let sent = task.register(cause).await;
        let is_whole = !matches!(sent, Ok(false));

        let previous = std::mem::replace(&mut failure, sent.err());
        task.record(failure.as_ref(), previous.as_ref());
        cluster.registrar.attempts.send_modify(|attempts| {
            // The list may have been replaced.
            if let Some(attempt) = attempts.get_mut(index) {
                *attempt = changes_seen + 1;
            }
        });

        if is_whole || cause == Cause::Period {
            // Pause, so that a large table is not sent continuously while thousands of topics are deleted.
            sleep(begin.elapsed().min(REST_MAX)).await;
            let period = match failure {
                None => cluster.registrar.period,
                Some(NotRegistered::Rejected(_)) => REJECTED_PAUSE,
                Some(_) => TICK,
            };
            period_end = Instant::now() + period;
        }

        let next = tokio::select! {
            biased;
            () = sleep_until(period_end) => Cause::Period,
            () = task.outdated(&mut check_at), if failure.is_none() => Cause::Outdated,
            // The sender lives as long as the broker.
            _ = changes.changed() => Cause::Change,
        };
        cause = match failure {
            None => next,
            Some(NotRegistered::Unreachable(_)) => Cause::Outdated,
            Some(_) => Cause::Unregistered,
        };
    }
}

impl Task {
    /// Returns whether the whole table was sent.
    async fn register(&mut self, cause: Cause) -> Result<bool, NotRegistered> {
        let role = &self.cluster.core.role;
        let may_be_replaced = cause == Cause::Period || (cause == Cause::Outdated && !role.is_elected());
        if may_be_replaced && !role.is_slave() {
            self.look_for_other_master().await?;
        }
        self.check_not_replaced().await?;
        self.give_way().await?;
        self.check_not_superseded().await?;

        let is_master = !self.cluster.core.is_slave();
        if is_master && !self.has_had_route {
            self.leave_route_to_other_group().await?;
        }

        let outcome = self.send_topics(cause).await;
        self.has_had_route |= is_master && outcome.is_ok();
        let others = &self.cluster.configured.other_masters;
        others.set_rejected(&self.name_server, matches!(outcome, Err(NotRegistered::OtherMaster(_))));
        match &outcome {
            Ok(_) => *self.cluster.registrar.other_master.lock() = None,
            Err(NotRegistered::OtherMaster(master)) => {
                *self.cluster.registrar.other_master.lock() = Some(master.clone());
                others.note_named(&self.name_server, master);
            }
            Err(_) => {}
        }
        outcome
    }

    /// Without `forceRegister`, the periodic registration is skipped if the name server has this version of the topics.
    async fn send_topics(&mut self, cause: Cause) -> Result<bool, NotRegistered> {
        let server =
            NameServer { cluster: &self.cluster, client: &self.client, address: &self.name_server, side: Side::Own };
        let core = &*self.cluster.core;
        let is_whole = match cause {
            Cause::Change => !self.registered.update(server).await?,
            Cause::Period => {
                let is_forced = core.settings().broker.force_register;
                is_forced
                    || self.cluster.registrar.lost_topics.needs_list_of(&self.name_server)
                    || server.needs_register(core.topics.version()).await?
                    || !self.registered.is_current(&self.cluster)
            }
            Cause::Outdated | Cause::Unregistered => true,
        };

        if is_whole {
            self.registered.register(server).await?;
            if self.remove_previous_ids(server).await? {
                self.registered = Registered::default();
                self.registered.register(server).await?;
            }
        }
        Ok(is_whole)
    }

    /// An old name server would list this broker under the id of its previous role too, even after it has stopped.
    /// Returns whether the broker must register again.
    async fn remove_previous_ids(&self, server: NameServer<'_>) -> Result<bool, NotRegistered> {
        if server.connection().is_none() || server.has(Feature::BrokerIdChange).await? {
            return Ok(false);
        }

        let own = self.cluster.registrar.broker_addr();
        // After an error, the next registration repeats this.
        let mut previous = self.members().await.unwrap_or_default();
        previous.retain(|id, address| *address == own && *id != self.cluster.core.role.broker_id());

        for id in previous.keys() {
            server.unregister_id(*id).await?;
        }
        Ok(!previous.is_empty())
    }

    /// Unregisters a master that has been replaced, and keeps it from displacing its successor.
    async fn check_not_replaced(&mut self) -> Result<(), NotRegistered> {
        let registrar = &self.cluster.registrar;
        if registrar.may_register() {
            return Ok(());
        }

        let server =
            NameServer { cluster: &self.cluster, client: &self.client, address: &self.name_server, side: Side::Own };
        let Some(listed) = self.members().await?.remove(&MASTER_ID) else { return Err(Rejection::Replaced.into()) };

        // A name server of RocketMQ 4 removes whichever broker has the id, so only the listed master may unregister.
        if listed == registrar.broker_addr() {
            self.registered = Registered::default();
            server.unregister_id(MASTER_ID).await?;
            return Err(Rejection::Replaced.into());
        }

        // The broker registers only to be rejected, which makes the name server report the conflict to operators.
        let is_successor = registrar.other_master.lock().as_ref() == Some(&listed);
        if is_successor && server.rejects_second_master().await? && membership::is_alive(&self.client, &listed).await {
            return Ok(());
        }
        Err(Rejection::Replaced.into())
    }

    /// Keeps a new master out of another group's route. RocketMQ's name servers would accept it at once, and RaptorMQ's as
    /// soon as that group restarts.
    async fn leave_route_to_other_group(&mut self) -> Result<(), NotRegistered> {
        let cluster = &*self.cluster;
        if kinship::own_identity(cluster).binding_id().is_none() {
            return Ok(());
        }

        let listed = match self.members().await {
            Ok(mut members) => members.remove(&MASTER_ID),
            Err(error @ PeerError::Unreachable(_)) => return Err(error.into()),
            // The name server may accept the registration nevertheless.
            Err(_) => return Ok(()),
        };
        let Some(listed) = listed else {
            // An elected master would only pass its role to a member that has not seen the other group.
            return match &self.other_groups_master {
                Some(master) if !cluster.core.role.is_elected() => Err(Rejection::OtherGroup(master.clone()).into()),
                _ => Ok(()),
            };
        };

        // A failover must not wait for the master that it replaces.
        let is_known =
            listed == cluster.registrar.broker_addr() || cluster.registrar.master_addr().as_ref() == Some(&listed);
        if is_known || !kinship::is_of_other_group(cluster, &self.client, &listed).await {
            return Ok(());
        }
        self.other_groups_master = Some(listed.clone());

        // The broker registers only to be rejected, which makes the name server report the conflict to operators.
        let server = NameServer { cluster, client: &self.client, address: &self.name_server, side: Side::Own };
        if server.rejects_second_master().await? { Ok(()) } else { Err(NotRegistered::OtherMaster(listed)) }
    }

    /// Name servers of 4.x do not compare epochs, so an elected master without a quorum must not take id 0 back
    /// itself.
    async fn check_not_superseded(&self) -> Result<(), NotRegistered> {
        let cluster = &self.cluster;
        if !cluster.core.role.is_elected() || cluster.core.is_slave() || cluster.core.role.is_writable() {
            return Ok(());
        }

        match self.members().await?.remove(&MASTER_ID) {
            Some(master) if master != cluster.registrar.broker_addr() => Err(NotRegistered::Superseded(master)),
            _ => Ok(()),
        }
    }

    /// Waits until the name server has dropped the broker, or reports a new master for this slave. `check_at` outlives
    /// the call, so that frequent changes do not postpone the check.
    async fn outdated(&mut self, check_at: &mut Instant) {
        loop {
            sleep_until(*check_at).await;
            *check_at = Instant::now() + TICK;
            let may_register = self.cluster.registrar.may_register();
            if !may_register || self.registered.connection.as_ref().is_none_or(Connection::is_closed) {
                return;
            }
            if !self.cluster.core.is_slave() {
                continue;
            }

            if self.cluster.following.status().is_connected && self.cluster.registrar.master_addr().is_some() {
                // After a restart the same address may have another `haListenPort`.
                self.shown_master = None;
                if self.is_silent_master_replaced().await {
                    return;
                }
            } else if self.new_master().await.is_some() {
                return;
            }
        }
    }

    /// The connection to a master that is cut off stays open for a while. If that master returned after another slave's
    /// promotion, this one would confirm sends that the successor never gets.
    async fn is_silent_master_replaced(&mut self) -> bool {
        let silence_ms = self.cluster.core.now_ms() - self.cluster.following.status().last_read_ms;
        if self.cluster.core.role.is_elected() || silence_ms < SILENCE_MS {
            return false;
        }

        let Ok(mut members) = self.members().await else { return false };
        let shown = members.remove(&MASTER_ID);
        // Only a change counts, or name servers that disagree would move this slave every second.
        if shown.is_none() || shown == self.shown_in_silence {
            return false;
        }

        self.shown_in_silence = shown;
        self.shown_in_silence != self.cluster.registrar.master_addr()
    }

    /// The master that the name server reports, if it changed since the last check.
    async fn new_master(&mut self) -> Option<String> {
        let master = self.members().await.ok()?.remove(&MASTER_ID);
        if master == self.shown_master {
            return None;
        }

        self.shown_master.clone_from(&master);
        master
    }

    /// RocketMQ's name servers keep whichever master registered last, so only a broker can detect that there are two.
    async fn look_for_other_master(&mut self) -> Result<(), NotRegistered> {
        let listed = match self.members().await {
            Ok(mut members) => members.remove(&MASTER_ID),
            Err(error @ PeerError::Unreachable(_)) => return Err(error.into()),
            // The name server may accept the registration nevertheless.
            Err(_) => return Ok(()),
        };
        let is_new = listed != self.shown_master;
        self.shown_master.clone_from(&listed);

        let Some(other) = listed.filter(|master| *master != self.cluster.registrar.broker_addr()) else {
            return Ok(());
        };
        if is_new {
            self.warn(&NotRegistered::OtherMaster(other.clone()));
        }
        if self.cluster.core.role.is_elected() {
            return Ok(());
        }

        let others = &self.cluster.configured.other_masters;
        let compared = others.was_compared.notified();
        others.note_named(&self.name_server, &other);
        // A master that does not respond in time is displaced, as it would be in RocketMQ.
        let _ = tokio::time::timeout(CONTEST_WAIT_MAX, compared).await;
        Ok(())
    }

    /// A restarted name server accepts the first master that registers. A master that was rejected before therefore
    /// yields while the other master may register again, for up to one registration period.
    async fn give_way(&mut self) -> Result<(), NotRegistered> {
        let since = self.other_missing_since.take().unwrap_or_else(Instant::now);
        let Some(other) = self.cluster.registrar.other_master.lock().clone() else { return Ok(()) };

        let members = self.members().await?;
        if members.contains_key(&MASTER_ID)
            || members.values().any(|addr| *addr == other)
            || since.elapsed() > PERIOD_MAX
        {
            return Ok(());
        }
        if !successor::is_contender(&self.cluster, &self.client, &other).await {
            return Ok(());
        }

        self.other_missing_since = Some(since);
        Err(NotRegistered::OtherMaster(other))
    }

    /// The addresses of the brokers of this name, by id.
    async fn members(&self) -> Result<BTreeMap<i64, String>, PeerError> {
        let core = &*self.cluster.core;
        let group = membership::members_at(core, &self.client, &self.name_server, timeout(core)).await?;
        Ok(group.broker_addrs)
    }

    /// Records the result of an attempt, and logs each kind of failure once.
    fn record(&self, failure: Option<&NotRegistered>, previous: Option<&NotRegistered>) {
        let registrar = &self.cluster.registrar;
        let name_server = self.name_server.as_str();

        let is_first = !registrar.first_results.lock().contains_key(name_server);
        if is_first {
            registrar.first_results.lock().insert(name_server.to_owned(), failure.is_none());
        }
        registrar.last_results.lock().insert(name_server.to_owned(), failure.is_none());

        if failure.map(discriminant) == previous.map(discriminant) {
            return;
        }
        match failure {
            None => tracing::info!(name_server, "registered again"),
            Some(NotRegistered::Unreachable(error)) if is_first => {
                self.warn(&format_args!("{error}; start mqnamesrv there, or correct namesrvAddr"));
            }
            Some(NotRegistered::Unreachable(error)) => {
                tracing::warn!(name_server, reason = error.to_string(), "cannot register; retrying");
            }
            Some(reason) => self.warn(reason),
        }
    }

    fn warn(&self, reason: &dyn Display) {
        tracing::warn!(
            target: raptormq_config::TERMINAL,
            "the broker at {} is not registered with the name server {}, and keeps trying: {reason}",
            self.cluster.registrar.broker_addr(),
            self.name_server
        );
    }
}
