//! Warns of the brokers that a command has missed because they are down.
//!
//! The session's client records each lookup of a route or of all brokers, and that record is compared with the name
//! servers' roster after each round. A command therefore needs no code of its own for these warnings.

use std::cell::RefCell;
use std::collections::BTreeSet;

use raptormq_client::Admin;
use raptormq_client::unstable::coverage::{self, Cause, Gap};

use crate::command::{Arguments, Command, Kind};

/// Decides which missed brokers matter to one command line.
pub(crate) struct MissedBrokers {
    kind: Kind,
    /// The clusters that the options select. Empty means all.
    clusters: Vec<String>,
    /// The names or addresses of the brokers that the options select. Empty means all.
    brokers: Vec<String>,
    /// The brokers that the command has reported by itself in this round.
    reported: RefCell<BTreeSet<String>>,
}

impl MissedBrokers {
    pub(crate) fn new(command: &Command, arguments: &Arguments) -> MissedBrokers {
        let mut clusters = Vec::new();
        let mut brokers = Vec::new();
        // The short names mean different things in different commands.
        for option in command.known() {
            match option.long.as_str() {
                "cluster" | "clusterName" | "clusters" => clusters.extend(arguments.list(option.key())),
                "broker" | "brokerAddr" | "brokerName" | "brokers" => brokers.extend(arguments.list(option.key())),
                _ => {}
            }
        }
        MissedBrokers { kind: command.kind, clusters, brokers, reported: RefCell::default() }
    }

    /// Prevents a second message about a broker in this round.
    pub(crate) fn mark_reported(&self, broker_name: &str) {
        self.reported.borrow_mut().insert(broker_name.to_owned());
    }

    /// The warnings about the lookups that `admin` has made since the last call.
    pub(crate) async fn take_warnings(&self, admin: &Admin) -> Vec<String> {
        let reported = self.reported.take();
        let mut coverage = coverage::take(admin);
        coverage.clusters.clone_from(&self.clusters);

        let consequence = match self.kind {
            Kind::Shows | Kind::Writes => "the result may be incomplete",
            Kind::Probes => "it may have been left out",
            Kind::Changes | Kind::Resets => "the change may not reach it; repeat the command when it is back",
        };
        let mut warnings = Vec::new();
        for gap in coverage.gaps(admin.client()).await {
            if self.is_relevant(&gap) && !reported.contains(&gap.broker) {
                warnings.push(format!("warning: {gap}, so {consequence}"));
            }
        }
        warnings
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
