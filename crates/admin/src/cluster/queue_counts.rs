//! Decides the queue counts that an update of a topic does not name. A request always carries both, and RocketMQ's tool
//! sends its defaults. That hides the messages of the queues beyond them, and moves the keys of a compacted or
//! FIFO topic.

use raptormq_client::{ErrorKind, ResponseCode};
use raptormq_operations::plan::Layout;
use raptormq_protocol::attributes::{CLEANUP_POLICY, MESSAGE_TYPE, has_ordered_keys, is_compacted};
use raptormq_protocol::body::{PERM_READ, PERM_WRITE, TopicConfig};
use raptormq_protocol::route::{COMPACTED_TOPICS, QueueData, TopicRouteData};

use super::targets::MASTER_ID;
use crate::failure::{Failure, Result};
use crate::session::Session;

/// Which options of `updateTopic` the operator has given.
#[derive(Clone, Copy)]
pub(crate) struct GivenOptions {
    pub(crate) read: bool,
    pub(crate) write: bool,
    pub(crate) perm: bool,
    /// Whether the update is for a named broker, and not for a whole cluster.
    pub(crate) broker: bool,
}

/// What the cluster has of a topic before an update.
pub(crate) struct ExistingTopic {
    /// Empty for a new topic, and `None` if no name server responds.
    pub(crate) route: Option<TopicRouteData>,
    pub(crate) layout: Layout,
}

impl ExistingTopic {
    /// Never fails: with `-b` there may be no name server, and other brokers may be down.
    pub(crate) async fn read(session: &Session<'_>, name: &str) -> ExistingTopic {
        let route = match session.admin.topic_route(name).await {
            Err(error) if error.kind() == ErrorKind::TopicNotExist => Some(TopicRouteData::default()),
            route => route.ok(),
        };
        let layout = match &route {
            Some(route) => Layout::read(&session.admin, name, route).await,
            None => Layout::default(),
        };
        ExistingTopic { route, layout }
    }

    /// The topic's settings at a master, or `None` if that master lacks the topic. If the account may not read the
    /// settings, they are taken from the route.
    pub(crate) async fn settings_at(
        &self,
        session: &Session<'_>,
        address: &str,
        name: &str,
        given: GivenOptions,
    ) -> Result<Option<TopicConfig>> {
        let error = match session.admin.topic_config(address, name).await {
            Ok(current) => return Ok(Some(current)),
            Err(error) if error.code() == Some(ResponseCode::TOPIC_NOT_EXIST) => return Ok(None),
            Err(error) if error.code().is_none() => return Err(error.into()),
            Err(error) => error,
        };
        let Some(route) = &self.route else {
            return Err(Failure::argument(format!(
                "cannot read the settings of topic {name} on {address}: {}; give a name server with -n",
                error.text()
            )));
        };

        let Some(own) = queues_at(route, address, given).into_iter().max_by_key(|queues| queues.read_queue_nums) else {
            return Ok(None);
        };

        // A drain or `brokerPermission` restricts the route too, and must not become the topic's own permission. The
        // first broker of a cluster is checked for all, so that the command fails before it changes anything.
        let affected = if given.broker { queues_at(route, address, given) } else { queues_in_cluster_of(route, own) };
        let read_write = PERM_READ | PERM_WRITE;
        if !given.perm
            && let Some(restricted) = affected.iter().find(|queues| queues.perm & read_write != read_write)
        {
            return Err(Failure::argument(format!(
                "cannot read the settings of topic {name} on {address}: {}; its route has the permission {} at {}, which \
                 may come from a drain. Give the topic's permission with -p",
                error.text(),
                restricted.perm,
                restricted.broker_name
            )));
        }

        if !given.perm {
            // After `addWritePerm`, the route of a read-only topic is writable too.
            session.report(&format!(
                "cannot read the settings of topic {name} on {address}, so it gets the permission {} of its route; give \
                 -p if the topic's own permission differs",
                own.perm
            ));
        }

        Ok(Some(TopicConfig {
            topic_name: name.to_owned(),
            read_queue_nums: own.read_queue_nums,
            write_queue_nums: own.write_queue_nums,
            perm: own.perm,
            topic_sys_flag: own.topic_sys_flag,
            order: route.order_topic_conf.is_some(),
            ..TopicConfig::default()
        }))
    }

    /// Whether a broker of the cluster has the topic.
    pub(crate) fn is_in(&self, cluster: &str) -> bool {
        self.route.iter().flat_map(|route| &route.broker_datas).any(|group| group.cluster == cluster)
    }

    /// The settings for the master at `address`. A count that is not `given` is a default, which only raises that of an
    /// ordinary topic. Returns `None`, and reports it, if the update would extend a compacted topic to another broker.
    pub(crate) async fn update_for(
        &self,
        session: &Session<'_>,
        address: &str,
        wanted: &TopicConfig,
        given: GivenOptions,
    ) -> Result<Option<TopicConfig>> {
        let (name, mut topic) = (&wanted.topic_name, wanted.clone());
        if given.read && given.write && !self.layout.is_compacted {
            return Ok(Some(topic));
        }
        let (old, may_grow) = match session.admin.topic_config(address, name).await {
            Ok(old) => {
                (Some((old.read_queue_nums, old.write_queue_nums)), !is_compacted(&old) && !has_ordered_keys(&old))
            }
            Err(error) if error.code() == Some(ResponseCode::TOPIC_NOT_EXIST) => (None, true),
            // An account may lack the permission.
            Err(error) => match &self.route {
                Some(route) => (counts_in(route, address, given), false),
                None if error.code().is_none() => return Err(error.into()),
                None => {
                    return Err(Failure::argument(format!(
                        "cannot read the queue counts of topic {name} on {address}: {}; give both counts, or a name server",
                        error.text()
                    )));
                }
            },
        };
        let Some((read, write)) = old else {
            // The command that created the topic also has the policy, and may be repeated in a larger cluster.
            if self.layout.is_compacted && !(given.broker && sets_policy(wanted)) {
                session.report_failure(&Failure::argument(format!(
                    "{address} does not have the compacted topic {name} and was skipped, because more queues would move \
                     its keys; to add the broker anyway, give -b and -a +cleanup.policy=COMPACTION. If the topic's brokers \
                     are gone for good, run deleteKvConfig -s {COMPACTED_TOPICS} -k {name}"
                )));
                return Ok(None);
            }
            return Ok(Some(topic));
        };
        // A topic that is being drained stays so.
        let is_drained = [read, write, topic.read_queue_nums, topic.write_queue_nums].contains(&0);
        let kept = |default: i32, old: i32| if may_grow && !is_drained { default.max(old) } else { old };
        if !given.read {
            topic.read_queue_nums = kept(topic.read_queue_nums, read);
        }
        if !given.write {
            topic.write_queue_nums = kept(topic.write_queue_nums, write);
        }
        Ok(Some(topic))
    }
}

/// Whether an update sets the message type, as the command that creates a topic does.
pub(crate) fn sets_type(update: &TopicConfig) -> bool {
    update.attributes.contains_key(&format!("+{MESSAGE_TYPE}"))
}

/// Whether an update sets the cleanup policy.
pub(crate) fn sets_policy(update: &TopicConfig) -> bool {
    update.attributes.contains_key(&format!("+{CLEANUP_POLICY}"))
}

/// The largest read and write queue counts among the entries of [`queues_at`].
fn counts_in(route: &TopicRouteData, address: &str, given: GivenOptions) -> Option<(i32, i32)> {
    let queues = queues_at(route, address, given).into_iter();
    queues.map(|queues| (queues.read_queue_nums, queues.write_queue_nums)).reduce(|a, b| (a.0.max(b.0), a.1.max(b.1)))
}

/// The route's entry for the master at `address`. The operator may name a master by another address than it has
/// registered, so all entries count if a given address matches no master.
fn queues_at<'r>(route: &'r TopicRouteData, address: &str, given: GivenOptions) -> Vec<&'r QueueData> {
    let group =
        route.broker_datas.iter().find(|it| it.broker_addrs.get(&MASTER_ID).is_some_and(|master| master == address));
    match group {
        Some(group) => route.queue_datas.iter().filter(|queues| queues.broker_name == group.broker_name).collect(),
        None if given.broker => route.queue_datas.iter().collect(),
        None => Vec::new(),
    }
}

/// The route's entries for all brokers that are in the same cluster as the broker of `own`.
fn queues_in_cluster_of<'r>(route: &'r TopicRouteData, own: &QueueData) -> Vec<&'r QueueData> {
    let cluster_of = |queues: &QueueData| {
        route.broker_datas.iter().find(|group| group.broker_name == queues.broker_name).map(|group| &group.cluster)
    };
    route.queue_datas.iter().filter(|queues| cluster_of(queues) == cluster_of(own)).collect()
}
