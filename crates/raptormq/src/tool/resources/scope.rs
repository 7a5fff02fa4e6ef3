//! Selects the brokers of a change. A name is needed only if there are several clusters to choose from.

use std::collections::BTreeSet;

use anyhow::ensure;

use super::error_with_status;
use crate::tool::{EXIT_USAGE, cluster};

#[derive(Default, clap::Args)]
pub(super) struct Scope {
    /// Only the brokers of this cluster; required if there are several to choose from
    #[arg(long, value_name = "NAME", conflicts_with = "broker")]
    pub(super) cluster: Option<String>,
    /// Only the broker group with this name; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) broker: Vec<String>,
}

/// The scope of a deletion. Name servers remove routes by cluster, so a single broker would stay in the route.
#[derive(clap::Args)]
pub(super) struct ClusterScope {
    /// Only the brokers of this cluster; required if there are several to choose from
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
}

/// A broker group that a change can apply to.
pub(super) struct Candidate<'c> {
    pub(super) cluster: &'c str,
    pub(super) broker: &'c str,
}

impl Scope {
    pub(super) fn includes(&self, cluster: &str, broker: &str) -> bool {
        self.cluster.as_ref().is_none_or(|name| name == cluster)
            && (self.broker.is_empty() || self.broker.iter().any(|name| name == broker))
    }

    /// The names of the selected brokers, sorted. There is at least one.
    pub(super) fn select(&self, candidates: &[Candidate<'_>]) -> anyhow::Result<Vec<String>> {
        ensure!(!candidates.is_empty(), "no broker is registered with the name servers; start one");
        let clusters: BTreeSet<&str> = candidates.iter().map(|one| one.cluster).collect();
        let brokers: BTreeSet<&str> = candidates.iter().map(|one| one.broker).collect();

        if let Some(name) = &self.cluster {
            check_choice("--cluster", name, &clusters)?;
        }
        for name in &self.broker {
            check_choice("--broker", name, &brokers)?;
        }
        if clusters.len() > 1 && self.cluster.is_none() && self.broker.is_empty() {
            let message = format!("there are several clusters; add --cluster with one of {}", joined(&clusters));
            return Err(error_with_status(EXIT_USAGE, message));
        }

        let selected = candidates.iter().filter(|one| self.includes(one.cluster, one.broker));
        let names: BTreeSet<&str> = selected.map(|one| one.broker).collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }
}

impl ClusterScope {
    pub(super) fn scope(&self) -> Scope {
        Scope { cluster: self.cluster.clone(), broker: Vec::new() }
    }
}

fn check_choice(flag: &str, name: &str, choices: &BTreeSet<&str>) -> anyhow::Result<()> {
    if choices.contains(name) {
        return Ok(());
    }

    let guess = cluster::classify(name, choices.iter().map(|choice| (*choice).to_owned())).guess();
    Err(error_with_status(EXIT_USAGE, format!("{flag} {name}: expected one of {}{guess}", joined(choices))))
}

fn joined(names: &BTreeSet<&str>) -> String {
    Vec::from_iter(names.iter().copied()).join(", ")
}
