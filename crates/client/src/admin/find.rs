//! Finds messages by id, key and tag, on all brokers of their topic.

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::QueryMessageRequestHeader;
use raptormq_protocol::inner_batch;
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_protocol::route::BrokerData;

use super::{Admin, IndexType, any_member};
use crate::error::{Error, Result};
use crate::join::join_all;
use crate::unstable::coverage::{Cause, Coverage};

/// A query for messages by key.
#[derive(Clone, Copy, Debug)]
pub struct KeyQuery<'a> {
    /// The topic.
    pub topic: &'a str,
    /// A message key, a tag, or the id that the producer assigned.
    pub key: &'a str,
    /// The maximum number of messages per broker.
    pub max: i32,
    /// The range of store timestamps, in milliseconds since the Unix epoch.
    pub span: (i64, i64),
}

/// The combined result of querying a topic's brokers.
#[derive(Clone, Debug, Default)]
pub struct KeyQueryResult {
    /// The messages from the brokers that responded.
    pub messages: Vec<MessageExt>,
    /// The errors of the other brokers, including stopped brokers that a name server remembers, and of those that
    /// could not search all of their tiered storage.
    pub failures: Vec<Error>,
}

impl Admin {
    /// Looks up a message by its offset message id. Returns `None` for any other id, including a producer-assigned id
    /// that parses as an offset id but matches no broker.
    pub async fn message_by_offset_id(&self, topic: &str, id: &str) -> Result<Option<MessageExt>> {
        let Ok(offset_id) = id.parse::<OffsetMessageId>() else { return Ok(None) };
        let Some((broker_name, address)) = self.owning_broker(topic, offset_id).await? else { return Ok(None) };
        Ok(Some(MessageExt { broker_name, ..self.message_at(&address, topic, offset_id.log_offset).await? }))
    }

    /// The registered address of the broker that stores a message, or else the message's store host.
    pub async fn broker_of_message(&self, message: &MessageExt) -> Result<String> {
        let offset_id = OffsetMessageId { store_host: message.store_host, log_offset: message.commit_log_offset };
        let owning_broker = self.owning_broker(&message.topic, offset_id).await?;
        if let Some((_, address)) = owning_broker {
            return Ok(address);
        }
        // The broker that returned the message chose this address, so it must not get signatures that are valid at
        // any broker.
        let (broker_name, address) = (message.broker_name.clone(), message.store_host.to_string());
        if !broker_name.is_empty() {
            let broker_addrs = [(0, address.clone())].into();
            self.client.name_servers().learn([&BrokerData { broker_name, broker_addrs, ..BrokerData::default() }]);
        }
        Ok(address)
    }

    /// The name and address of the registered broker that an offset message id refers to. The id contains the broker's
    /// own IP address at the time. A broker registered by host name may have a different address now, or as seen from
    /// here, so all brokers on the same port are queried.
    async fn owning_broker(&self, topic: &str, offset_id: OffsetMessageId) -> Result<Option<(String, String)>> {
        let mut members = Vec::new();
        for (name, broker) in self.cluster_info().await?.broker_addr_table {
            members.extend(broker.broker_addrs.into_values().map(|address| (name.clone(), address)));
        }
        let (named, port) = (offset_id.store_host.to_string(), format!(":{}", offset_id.store_host.port()));
        if let Some(member) = members.iter().find(|(_, address)| *address == named) {
            return Ok(Some(member.clone()));
        }
        // If no broker has that port, query them all: the broker may since have registered a mapped port.
        if members.iter().any(|(_, address)| address.ends_with(&port)) {
            members.retain(|(_, address)| address.ends_with(&port));
        }
        let mut last_error = None;
        for (name, address) in members {
            match self.message_at(&address, topic, offset_id.log_offset).await {
                Ok(message) if message.store_host == offset_id.store_host => return Ok(Some((name, address))),
                // This is a different broker, with another message or none at that offset.
                Ok(_) => {}
                Err(error) if error.code() == Some(ResponseCode::SYSTEM_ERROR) || !address.ends_with(&port) => {}
                Err(error) => last_error = Some(error),
            }
        }
        last_error.map_or(Ok(None), Err)
    }

    /// Queries all brokers of a topic, or those in one cluster, for messages with a key. If `unique` is set, the key is
    /// the producer-assigned message id. Fails only if no broker responds.
    pub async fn query_messages(
        &self,
        cluster: Option<&str>,
        query: &KeyQuery<'_>,
        unique: bool,
    ) -> Result<KeyQueryResult> {
        self.query_all_brokers(cluster, query, IndexType::of_key(unique)).await
    }

    /// Like [`Admin::query_messages`], for the messages whose tag is the query's key. It finds only messages that were
    /// stored while their broker indexed tags: RaptorMQ does with `indexTagsEnable=true`, and RocketMQ since 5.4.
    pub async fn query_messages_by_tag(&self, cluster: Option<&str>, query: &KeyQuery<'_>) -> Result<KeyQueryResult> {
        self.query_all_brokers(cluster, query, IndexType::Tag).await
    }

    /// Queries the brokers of the topic's route, and reports the topic's other brokers as failures.
    async fn query_all_brokers(
        &self,
        cluster: Option<&str>,
        query: &KeyQuery<'_>,
        index: IndexType,
    ) -> Result<KeyQueryResult> {
        let brokers = self.topic_route(query.topic).await?.broker_datas;
        let routed = brokers.iter().map(|broker| broker.broker_name.clone()).collect();
        let mut found = self.query_brokers(in_cluster(brokers, cluster, query.topic)?, query, index, None).await?;

        for gap in self.gaps(Coverage::of_topic(query.topic, routed)).await {
            let is_selected = cluster.is_none_or(|cluster| cluster == gap.cluster);
            // A slave may lack its master's last messages, so it cannot show that a message does not exist.
            if is_selected && (gap.cause != Cause::NoMaster || found.messages.is_empty()) {
                found.failures.push(gap.into_failure().error);
            }
        }
        Ok(found)
    }

    /// Queries any index, at the registered brokers only. RocketMQ's RocksDB index continues after the entry `last_key`.
    #[doc(hidden)]
    pub async fn query_index(
        &self,
        cluster: Option<&str>,
        query: &KeyQuery<'_>,
        index: IndexType,
        last_key: Option<&str>,
    ) -> Result<KeyQueryResult> {
        let brokers = self.topic_route(query.topic).await?.broker_datas;
        self.query_brokers(in_cluster(brokers, cluster, query.topic)?, query, index, last_key).await
    }

    async fn query_brokers(
        &self,
        brokers: Vec<BrokerData>,
        query: &KeyQuery<'_>,
        index: IndexType,
        last_key: Option<&str>,
    ) -> Result<KeyQueryResult> {
        let header = QueryMessageRequestHeader {
            topic: query.topic,
            key: query.key,
            max_num: query.max,
            begin_timestamp: query.span.0,
            end_timestamp: query.span.1,
        };
        let targets: Vec<_> =
            brokers.iter().filter_map(|broker| Some((&broker.broker_name, any_member(broker)?))).collect();
        let responses =
            join_all(targets.iter().map(|(_, address)| self.indexed_messages(address, &header, index, last_key))).await;
        // Index slots are shared by keys of the same hash, and brokers without an index of tags look up a key instead.
        let matches = |message: &MessageExt| match index {
            IndexType::UniqueKey => message.unique_key() == Some(query.key) || message.msg_id == query.key,
            _ if message.topic != query.topic => false,
            IndexType::Key => message.keys().is_some_and(|keys| keys.split(' ').any(|key| key == query.key)),
            IndexType::Tag => message.tags() == Some(query.key),
        };
        let mut found = KeyQueryResult::default();
        for (response, &(name, _)) in responses.into_iter().zip(&targets) {
            let named = |message| MessageExt { broker_name: name.clone(), ..message };
            match response {
                Ok((messages, error)) => {
                    found
                        .messages
                        .extend(messages.into_iter().filter(matches).map(named).flat_map(inner_batch::messages));
                    found.failures.extend(error);
                }
                Err(error) => found.failures.push(error),
            }
        }
        match found.failures.last() {
            Some(error) if found.failures.len() == targets.len() && found.messages.is_empty() => Err(error.clone()),
            _ => Ok(found),
        }
    }
}

/// The brokers of a topic that are in `cluster`, or all of them without a cluster.
fn in_cluster(mut brokers: Vec<BrokerData>, cluster: Option<&str>, topic: &str) -> Result<Vec<BrokerData>> {
    let Some(cluster) = cluster else { return Ok(brokers) };

    brokers.retain(|broker| broker.cluster == cluster);
    if brokers.is_empty() {
        return Err(Error::invalid(format!("topic {topic} does not exist in cluster {cluster}")));
    }
    Ok(brokers)
}
