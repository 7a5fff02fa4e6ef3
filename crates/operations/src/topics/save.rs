//! Creates or edits a topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use raptormq_client::ErrorKind;
use raptormq_protocol::attributes::{CLEANUP_POLICY, has_ordered_keys, is_compacted};
use raptormq_protocol::body::{PERM_READ, PERM_WRITE, TopicConfig};
use raptormq_protocol::route::{COMPACTED_TOPICS, TopicRouteData};

use super::fifo::{self, NewQueues, QueueChanges};
use super::order::Resize;
use crate::cluster::{Cluster, Focus, Server, Targets, concurrently, topics};
use crate::failure::{Code, Result, missing};
use crate::plan::{self, Broker, Layout};
use crate::steps::{self, Mode, Request, Step, Steps};

/// What to change. Each broker keeps its own value of everything else.
#[derive(Clone, Default)]
pub struct TopicChange {
    pub name: String,
    pub mode: Option<Mode>,
    pub read_queues: Option<i32>,
    pub write_queues: Option<i32>,
    pub permission: Option<Permission>,
    pub order: Option<bool>,
    /// As in a request to a broker: `+name` sets an attribute, and `-name` removes it.
    pub attributes: BTreeMap<String, String>,
}

#[derive(Clone, Copy)]
pub enum Permission {
    /// Replaces all bits.
    All(i32),
    /// Replaces only the bits for reading and writing.
    Access(i32),
}

/// Reads the selected brokers, and changes nothing.
pub async fn plan(cluster: &Arc<Cluster>, targets: &Targets, change: &TopicChange) -> Result<Steps> {
    let name = &change.name;
    let is_edit = change.mode == Some(Mode::Edit);
    let mut servers = cluster.brokers(targets).await?;
    let route = topics::route_if_any(cluster, name).await?;
    let missed = if is_edit {
        let snapshot = cluster.uncached_snapshot_of(Focus::topic(name)).await;
        let owners = snapshot.topic(name).brokers;
        servers.retain(|server| owners.contains(&server.name) || routed(&route, server).is_some());
        snapshot.missed_in(name, targets, &servers)
    } else {
        cluster.missed_by(targets).await
    };

    let adds_broker = !is_edit && servers.iter().any(|server| routed(&route, server).is_none());
    let layout = if adds_broker { Layout::read(&cluster.admin, name, &route).await } else { Layout::of(&route) };
    if layout.is_compacted && route.broker_datas.is_empty() {
        return Err(Code::Invalid.because(format!(
            "{name} is a compacted topic whose brokers are down; start them. If they are gone for good, run mqadmin \
             deleteKvConfig -s {COMPACTED_TOPICS} -k {name}"
        )));
    }

    let subject = format!("topic {name}");
    let found = concurrently(&servers, |server| read(cluster, server, &route, name)).await;
    for (server, found) in servers.iter().zip(&found) {
        match found {
            Ok((Some(current), _)) if change.would_keep_attributes_of(current) => {
                return Err(steps::exists(&subject, server));
            }
            Ok((None, _)) if !is_edit => change.check_complete()?,
            _ => {}
        }
    }

    let is_fifo =
        layout.is_fifo || found.iter().flatten().any(|(current, _)| current.as_ref().is_some_and(has_ordered_keys));
    let mut all = Vec::new();
    for (server, found) in servers.into_iter().zip(found) {
        let step = found.map(|(current, broker)| change.step(&server, layout, current.as_ref(), broker.as_ref()));
        all.push((server, step));
    }

    let mut steps = Steps::new(&subject, change.mode, Steps { all, missed })?;
    if is_fifo {
        reject_moved_keys(cluster, name, &mut steps).await;
    }
    Ok(steps)
}

/// Gives the steps that change the queues of a FIFO topic a rejection, unless its keys may move now.
async fn reject_moved_keys(cluster: &Cluster, name: &str, steps: &mut Steps) {
    if steps.planned().all(|(_, step)| step.resize.is_none()) {
        return;
    }

    let mut changes = QueueChanges::new();
    for (server, step) in steps.planned() {
        if let Request::Topic(request) = &step.request {
            changes.insert(server.name.clone(), NewQueues::of(request));
        }
    }
    let Some(rejection) = fifo::rejection(&cluster.admin, name, &changes).await else { return };

    for step in steps.all.iter_mut().flat_map(|(_, step)| step) {
        if step.resize.is_some() {
            step.plan.rejection.get_or_insert_with(|| rejection.clone());
        }
    }
}

/// The topic's settings at a broker, and that broker's rules if they can be read.
async fn read(
    cluster: &Cluster,
    server: &Server,
    route: &TopicRouteData,
    name: &str,
) -> Result<(Option<TopicConfig>, Option<Broker>)> {
    server.check_master()?;
    cluster.check_responsive(server)?;
    let current = match cluster.slow_admin.topic_config(&server.address, name).await {
        Err(error) if error.kind() == ErrorKind::TopicNotExist => None,
        // The account may lack the permission.
        Err(error) if error.code().is_some() => routed(route, server),
        current => Some(current?),
    };
    Ok((current, Broker::read(&cluster.admin, &server.address).await.ok()))
}

/// What a route tells of the topic's settings on a broker.
fn routed(route: &TopicRouteData, server: &Server) -> Option<TopicConfig> {
    let queues = route.queue_datas.iter().find(|queues| queues.broker_name == server.name)?;
    Some(TopicConfig {
        read_queue_nums: queues.read_queue_nums,
        write_queue_nums: queues.write_queue_nums,
        perm: queues.perm,
        ..TopicConfig::default()
    })
}

impl TopicChange {
    /// A repeated creation completes the topic, and must not give it fewer attributes on the remaining brokers.
    fn would_keep_attributes_of(&self, current: &TopicConfig) -> bool {
        let is_named = |name: &String| self.attributes.contains_key(&format!("+{name}"));
        self.mode == Some(Mode::Create) && !current.attributes.keys().all(is_named)
    }

    fn check_complete(&self) -> Result<()> {
        self.read_queues.ok_or_else(|| missing("readQueues"))?;
        self.write_queues.ok_or_else(|| missing("writeQueues"))?;
        self.permission.ok_or_else(|| missing("perm"))?;
        Ok(())
    }

    fn step(&self, server: &Server, layout: Layout, current: Option<&TopicConfig>, broker: Option<&Broker>) -> Step {
        let request = self.request(&current.cloned().unwrap_or_default());
        Step {
            exists: current.is_some(),
            plan: plan::topic(broker, layout, current, &request),
            resize: Resize::of(&server.name, current, &request),
            is_rocketmq: broker.is_none_or(|broker| broker.rocketmq_version.is_some()),
            request: Request::Topic(Box::new(request)),
        }
    }

    fn request(&self, current: &TopicConfig) -> TopicConfig {
        // Brokers reject a request that repeats the cleanup policy or removes an absent attribute.
        let mut attributes = self.attributes.clone();
        attributes.retain(|key, _| key.strip_prefix('-').is_none_or(|name| current.attributes.contains_key(name)));
        let policy = format!("+{CLEANUP_POLICY}");
        if is_compacted(current) && attributes.get(&policy) == current.attributes.get(CLEANUP_POLICY) {
            attributes.remove(&policy);
        }

        TopicConfig {
            topic_name: self.name.clone(),
            read_queue_nums: self.read_queues.unwrap_or(current.read_queue_nums),
            write_queue_nums: self.write_queues.unwrap_or(current.write_queue_nums),
            perm: match self.permission {
                Some(Permission::All(bits)) => bits,
                Some(Permission::Access(bits)) => (current.perm & !(PERM_READ | PERM_WRITE)) | bits,
                None => current.perm,
            },
            order: self.order.unwrap_or(current.order),
            attributes,
            ..current.clone()
        }
    }
}
