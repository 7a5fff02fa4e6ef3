//! Finds the brokers that a command has missed because they are down.
//!
//! The session's client records each lookup of a route or of all brokers, and that record is compared with the name
//! servers' roster after each round. A command therefore needs no code of its own for them.

use std::cell::RefCell;
use std::collections::BTreeSet;

use raptormq_client::Admin;
use raptormq_client::unstable::coverage::{self, Cause, Gap};

use crate::command::{Arguments, Command, Kind};

/// A sentence about a broker that a command has missed.
pub(crate) enum Missed {
    /// The change or the result is incomplete.
    Failure(String),
    /// The command describes the brokers that are running, or has found what it was asked for.
    Warning(String),
}

/// Decides which missed brokers matter to one command line.
pub(crate) struct MissedBrokers {
    kind: Kind,
    /// The clusters that the options select. Empty means all.
    clusters: Vec<String>,
    /// The names or addresses of the brokers that the options select. Empty means all.
    brokers: Vec<String>,
    /// Whether the options select a topic.
    has_topic: bool,
    /// Whether the options select a consumer group.
    has_group: bool,
    /// The brokers that the command has reported by itself in this round.
    reported: RefCell<BTreeSet<String>>,
}

impl MissedBrokers {
    pub(crate) fn new(command: &Command, arguments: &Arguments) -> MissedBrokers {
        let mut clusters = Vec::new();
        let mut brokers = Vec::new();
        let mut has_topic = false;
        let mut has_group = false;
        // The short names mean different things in different commands.
        for option in command.known() {
            match option.long.as_str() {
                "cluster" | "clusterName" | "clusters" => clusters.extend(arguments.list(option.key())),
                "broker" | "brokerAddr" | "brokerName" | "brokers" => brokers.extend(arguments.list(option.key())),
                "topic" => has_topic = arguments.get(option.key()).is_some(),
                "groupName" => has_group = arguments.get(option.key()).is_some(),
                _ => {}
            }
        }
        MissedBrokers { kind: command.kind, clusters, brokers, has_topic, has_group, reported: RefCell::default() }
    }

    /// Prevents a second message about a broker in this round.
    pub(crate) fn mark_reported(&self, broker_name: &str) {
        self.reported.borrow_mut().insert(broker_name.to_owned());
    }

    /// The broker groups that the lookups of `admin` have missed since the last call.
    pub(crate) async fn take(&self, admin: &Admin, has_found_nothing: bool) -> Vec<Missed> {
        let reported = self.reported.take();
        let mut coverage = coverage::take(admin);
        // The lookup of one group's progress has recorded that group's clusters.
        if !self.has_group || !self.clusters.is_empty() {
            coverage.clusters.clone_from(&self.clusters);
        }
        if self.kind == Kind::Gathers && self.has_topic && !coverage.routes.is_empty() {
            // A broker without the topic has nothing to add.
            coverage.needs_all_brokers = false;
        }

        let mut missed = Vec::new();
        for gap in coverage.gaps(admin.client()).await {
            if !self.is_relevant(&gap) || reported.contains(&gap.broker) {
                continue;
            }

            let text = format!("{gap}, so {}", self.consequence());
            let is_failure = has_found_nothing || self.is_needed(&gap);
            missed.push(if is_failure { Missed::Failure(text) } else { Missed::Warning(text) });
        }
        missed
    }

    /// A stopped member of a group that has a master, for a command that calls each member. `outage` is a clause.
    pub(crate) fn member(&self, outage: &str) -> Missed {
        if self.kind.changes_cluster() {
            return Missed::Failure(format!("{outage}, so {}", self.consequence()));
        }
        Missed::Warning(format!("{outage}, so it is left out"))
    }

    fn consequence(&self) -> &'static str {
        match self.kind {
            Kind::Shows | Kind::Gathers | Kind::Writes => "the result may be incomplete",
            Kind::Probes => "it may have been left out",
            Kind::Changes | Kind::Resets => "the change may not reach it; repeat the command when it is back",
        }
    }

    /// Whether the command fails without this group.
    fn is_needed(&self, gap: &Gap) -> bool {
        match self.kind {
            Kind::Shows | Kind::Probes => false,
            Kind::Gathers | Kind::Resets => true,
            // A topic's route can have brokers of other clusters than the selected one.
            Kind::Changes | Kind::Writes => self.clusters.is_empty() || self.clusters.contains(&gap.cluster),
        }
    }

    fn is_relevant(&self, gap: &Gap) -> bool {
        // The command itself may have created the topic, after it looked up the route.
        if gap.cause == Cause::Unrouted && matches!(self.kind, Kind::Changes | Kind::Probes) {
            return false;
        }
        if self.brokers.is_empty() {
            return true;
        }

        // A change at selected brokers reports its own failures, and `addWritePerm` works even for a stopped broker.
        self.kind != Kind::Changes && self.brokers.contains(&gap.broker)
    }
}
