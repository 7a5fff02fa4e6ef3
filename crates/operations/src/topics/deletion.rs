//! Deletes topics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raptormq_client::ErrorKind;
use raptormq_protocol::attributes::has_ordered_keys;
use raptormq_protocol::body::{PERM_READ, PERM_WRITE, TopicConfig};
use raptormq_protocol::route::TopicRouteData;

use super::fifo::{self, NewQueues, QueueChanges};
use super::order::{self, Resize};
use crate::cluster::snapshot::Snapshot;
use crate::cluster::{Cluster, Focus, Server, Targets, topics};
use crate::failure::{Code, Failure, Outcomes, Result, Rows};
use crate::plan::{self, Layout, Plan};
use crate::steps::ChangePreview;

/// How often, and at which interval, a route is read until it shows that a broker is closed.
const CHECK_COUNT: u32 = 100;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub struct Deletion {
    names: Vec<String>,
    targets: Targets,
    servers: Vec<Server>,
    snapshot: Arc<Snapshot>,
}

/// A server uses its last survey, so that a thousand topics need no query each.
pub async fn plan(cluster: &Arc<Cluster>, targets: Targets, names: Vec<String>) -> Result<Deletion> {
    let focus = names.iter().fold(Focus::servers(), |focus, name| focus.and_topic(name));
    let snapshot = cluster.snapshot_of(focus).await;
    let servers = cluster.brokers(&targets).await?;
    Ok(Deletion { names, targets, servers, snapshot })
}

impl Deletion {
    pub fn preview(&self) -> Rows<ChangePreview> {
        let rows = self.names.iter().map(|name| ChangePreview::new(name.clone(), &self.plan_of(name)));
        Rows { rows: rows.collect(), errors: self.snapshot.errors.clone() }
    }

    /// The effects on one of the topics. A broker that is down keeps the topic too.
    pub fn plan_of(&self, name: &str) -> Plan {
        let topic = self.snapshot.topic(name);
        let stopped = self.snapshot.gaps_in(name, &self.servers).brokers();
        let layout = Layout { is_static: topic.is_static, is_compacted: topic.compacted, ..Layout::default() };
        plan_at(name, layout, topic.brokers.iter().chain(&stopped), &self.servers)
    }

    /// Returns an outcome for each topic.
    pub async fn apply(&self, cluster: &Cluster) -> Result<Outcomes> {
        // A group may have another master by now, and its former one would delete only its own copy.
        let servers = &cluster.brokers(&self.targets).await?;

        let mut outcomes = Outcomes::default();
        for name in &self.names {
            let deleted = delete(cluster, servers, name).await;
            let missed = self.snapshot.missed_in(name, &self.targets, servers);
            outcomes.add(name, deleted.and_then(|()| missed.check_none_missed()));
        }
        Ok(outcomes)
    }
}

fn plan_at<'o>(name: &str, layout: Layout, mut owners: impl Iterator<Item = &'o String>, servers: &[Server]) -> Plan {
    let remaining = owners.find(|owner| servers.iter().all(|server| server.name != **owner));
    plan::topic_deletion(name, layout, remaining.map(String::as_str))
}

/// Fails if the planner rejects the deletion of a topic on these brokers.
pub fn check(route: &TopicRouteData, servers: &[Server], name: &str) -> Result<()> {
    let owners = route.broker_datas.iter().map(|broker| &broker.broker_name);
    let plan = plan_at(name, Layout::of(route), owners, servers);
    plan.rejection.map_or(Ok(()), |rejection| Err(Code::Invalid.because(rejection)))
}

/// Deletes a topic on these brokers, and its route in each cluster where no other broker has it.
pub async fn delete(cluster: &Cluster, servers: &[Server], topic: &str) -> Result<()> {
    let data = topics::route_if_any(cluster, topic).await?;
    check(&data, servers, topic)?;
    check_fifo_brokers(cluster, topic).await?;
    let route = Server::leading(&data.broker_datas);

    // Include responsive brokers outside the route, because they may not have registered the topic yet.
    let mut targets = servers.to_vec();
    targets
        .retain(|server| route.contains(server) || server.check_master().and(cluster.check_responsive(server)).is_ok());

    let mut remaining = BTreeSet::new();
    for server in &route {
        if !targets.contains(server) && topics::may_have(cluster, server, topic).await {
            remaining.insert(&server.cluster);
        }
    }

    if !remaining.is_empty() && Layout::read(&cluster.admin, topic, &data).await.is_fifo {
        let changes = QueueChanges::from_iter(targets.iter().map(|server| (server.name.clone(), NewQueues::Paused(0))));
        if let Some(rejection) = fifo::rejection(&cluster.admin, topic, &changes).await {
            return Err(Code::Invalid.because(rejection));
        }
    }

    for server in targets.iter().filter(|server| route.contains(server) && remaining.contains(&server.cluster)) {
        close(cluster, server, topic).await?;
    }

    cluster
        .change(&targets, |address| Box::pin(cluster.slow_admin.delete_topic_in_broker(address, topic)))
        .await
        .merged()?;

    // Each request names its cluster, so that the roster remembers the topic in a cluster that is down.
    let selected: BTreeSet<_> = servers.iter().map(|server| &server.cluster).collect();
    for name in selected.difference(&remaining) {
        // Older name servers ignore the cluster, so a needless request would remove the remaining routes.
        if remaining.is_empty() || route.iter().any(|server| server.cluster == **name) {
            delete_route(cluster, name, topic).await?;
        }
    }
    Ok(())
}

/// Name servers know only the accounts in their files, so they may reject one that the brokers have accepted.
async fn delete_route(cluster: &Cluster, cluster_name: &str, topic: &str) -> Result<()> {
    let Err(error) = cluster.admin.delete_topic_in_name_servers(topic, Some(cluster_name)).await else { return Ok(()) };
    if error.kind() != ErrorKind::NotPermitted {
        return Err(error.into());
    }

    let message = format!(
        "the brokers have deleted {topic}, but its route remains: {}. Run `mqadmin deleteTopic -c {cluster_name} -t {topic}` \
         with an account in the name servers' namesrvWriteCredentials",
        error.text()
    );
    Err(Failure { message, ..error.into() })
}

/// A stopped broker would return with its copy of a FIFO topic, and take keys from a later topic of that name.
async fn check_fifo_brokers(cluster: &Cluster, topic: &str) -> Result<()> {
    // An account that may not read the name servers' lists can still delete topics.
    let stopped = fifo::stopped_groups(&cluster.admin, topic).await.unwrap_or_default();
    let Some(broker) = stopped.first() else { return Ok(()) };
    Err(Code::Invalid.because(format!(
        "nothing was deleted: {broker} has keys of the FIFO or lite topic {topic}, and no master. Start it, or give it up with \
         `raptormq retire {broker} --force`"
    )))
}

/// Takes a broker's permissions from the topic's route. Name servers remove routes only by cluster, so the broker stays
/// in the route, and clients would keep sending to it.
async fn close(cluster: &Cluster, server: &Server, topic: &str) -> Result<()> {
    server.check_master()?;
    let config = match cluster.admin.topic_config(&server.address, topic).await {
        Err(error) if error.kind() == ErrorKind::TopicNotExist => return Ok(()),
        config => config?,
    };
    // The keys of a FIFO topic stay at a closed broker for as long as it has write queues.
    let write_queue_nums = if has_ordered_keys(&config) { 0 } else { config.write_queue_nums };
    let closed = TopicConfig { perm: 0, write_queue_nums, attributes: Default::default(), ..config.clone() };
    cluster.slow_admin.put_topic(&server.address, &closed).await?;

    // The producers of an ordered topic ignore the permissions in its route.
    let removal = Resize::of(&server.name, Some(&config), &TopicConfig { write_queue_nums: 0, ..closed });
    order::update(&cluster.admin, &Vec::from_iter(&removal)).await?;

    for _ in 0..CHECK_COUNT {
        let queues = topics::route_if_any(cluster, topic).await?.queue_datas;
        if queues.iter().all(|one| one.broker_name != server.name || one.perm & (PERM_READ | PERM_WRITE) == 0) {
            return Ok(());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    Err(Code::Cluster.because(format!(
        "{} has closed {topic}, but the name servers do not show that yet; repeat the deletion",
        server.name
    )))
}
