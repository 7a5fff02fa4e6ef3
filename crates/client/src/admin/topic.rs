//! Topics on brokers.

use raptormq_protocol::attributes::MESSAGE_TYPE;
use raptormq_protocol::body::{
    CreateTopicListRequestBody, DeleteTopicListRequestBody, GroupList, TopicConfig,
    TopicConfigAndMappingSerializeWrapper, TopicConfigSerializeWrapper, TopicList, TopicStatsTable,
};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::features::Feature;
use raptormq_protocol::header::{
    CreateTopicRequestHeader, DeleteTopicRequestHeader, GetTopicConfigRequestHeader, GetTopicStatsInfoRequestHeader,
    QueryTopicConsumeByWhoRequestHeader,
};
use raptormq_protocol::json;
use raptormq_remoting::Request;

use super::{Admin, warning};
use crate::error::{Error, Result};
use crate::name_server::read_body;
use crate::names::AUTO_CREATE_TOPIC;

impl Admin {
    /// Creates or updates a topic on a broker. Prefix attribute names with `+`.
    #[doc(alias = "createAndUpdateTopicConfig")]
    pub async fn put_topic(&self, address: &str, topic: &TopicConfig) -> Result<()> {
        self.configure_topic(address, topic).await.map(drop)
    }

    /// Like [`Admin::put_topic`], but returns the broker's remark, such as what a shorter `reserve.time` will remove.
    pub async fn configure_topic(&self, address: &str, topic: &TopicConfig) -> Result<Option<String>> {
        let attributes: Vec<String> = topic
            .attributes
            .iter()
            .map(|(name, value)| if value.is_empty() { name.clone() } else { format!("{name}={value}") })
            .collect();
        let attributes = attributes.join(",");
        let header = CreateTopicRequestHeader {
            topic: &topic.topic_name,
            default_topic: AUTO_CREATE_TOPIC,
            read_queue_nums: topic.read_queue_nums,
            write_queue_nums: topic.write_queue_nums,
            perm: topic.perm,
            topic_filter_type: topic.topic_filter_type.name(),
            topic_sys_flag: Some(topic.topic_sys_flag),
            order: topic.order,
            attributes: Some(&attributes),
            force: None,
        };
        let request = Request::new(RequestCode::UPDATE_AND_CREATE_TOPIC).header(&header);
        let response = self.call(address, request).await?;
        // Without attributes, a topic accepts all types of messages.
        let needs_attributes =
            topic.attributes.keys().any(|name| name.strip_prefix('+').is_some_and(|name| name != MESSAGE_TYPE));
        if needs_attributes && !Feature::TopicAttributes.is_in(response.version) {
            let version = response.version;
            return Ok(Some(format!(
                "RocketMQ {version} has ignored {attributes}; attributes need RaptorMQ or RocketMQ 5"
            )));
        }
        Ok(warning(response))
    }

    /// Creates or updates several topics on a broker, with one request for every 10,000. Prefix attribute names with `+`.
    #[doc(alias = "createAndUpdateTopicConfigList")]
    pub async fn put_topics(&self, address: &str, topics: Vec<TopicConfig>) -> Result<()> {
        self.configure_topics(address, topics).await.map(drop)
    }

    /// Like [`Admin::put_topics`], but returns the broker's remark.
    pub async fn configure_topics(&self, address: &str, topics: Vec<TopicConfig>) -> Result<Option<String>> {
        let unwritable = |error| Error::invalid("cannot encode the topics").with_source(error);
        let mut remarks = Vec::new();
        for topic_config_list in super::lists::requests(&topics) {
            let body = json::to_vec(&CreateTopicListRequestBody { topic_config_list }).map_err(unwritable)?;
            let request = Request::new(RequestCode::UPDATE_AND_CREATE_TOPIC_LIST).body(body);
            remarks.extend(warning(self.call(address, request).await?));
        }
        Ok((!remarks.is_empty()).then(|| remarks.join("; ")))
    }

    /// Deletes a topic on a broker. Succeeds if the topic does not exist.
    #[doc(alias = "deleteTopicInBroker")]
    pub async fn delete_topic_in_broker(&self, address: &str, topic: &str) -> Result<()> {
        let request = Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).header(&DeleteTopicRequestHeader { topic });
        self.call(address, request).await.map(drop)
    }

    /// Deletes several topics on a broker in one request. Requires RaptorMQ or RocketMQ 5.5.1.
    #[doc(alias = "deleteTopicInBrokerList")]
    pub async fn delete_topics_in_broker(&self, address: &str, topics: Vec<String>) -> Result<()> {
        let unwritable = |error| Error::invalid("cannot encode the topics").with_source(error);
        let body = json::to_vec(&DeleteTopicListRequestBody { topic_list: topics }).map_err(unwritable)?;
        self.call(address, Request::new(RequestCode::DELETE_TOPIC_IN_BROKER_LIST).body(body)).await.map(drop)
    }

    /// A topic's settings on a broker.
    #[doc(alias = "examineTopicConfig")]
    pub async fn topic_config(&self, address: &str, topic: &str) -> Result<TopicConfig> {
        match self.single_topic_config(address, topic).await {
            // RocketMQ 4 can only return all topics at once.
            Err(error) if error.code() == Some(ResponseCode::REQUEST_CODE_NOT_SUPPORTED) => {
                let remark = format!("topic {topic} does not exist on this broker");
                let missing = || Error::from_response(ResponseCode::TOPIC_NOT_EXIST.0, Some(&remark), address);
                self.all_topics(address).await?.topic_config_table.remove(topic).ok_or_else(missing)
            }
            config => config,
        }
    }

    async fn single_topic_config(&self, address: &str, topic: &str) -> Result<TopicConfig> {
        let request = Request::new(RequestCode::GET_TOPIC_CONFIG).header(&GetTopicConfigRequestHeader { topic });
        self.fetch(address, request, "a topic").await
    }

    /// Like [`Admin::topic_config`], but `None` if the broker is too old, or the account may not read the settings.
    pub(crate) async fn optional_topic_config(&self, address: &str, topic: &str) -> Result<Option<TopicConfig>> {
        match self.single_topic_config(address, topic).await {
            Err(error) if error.code().is_some() && !error.is_retryable() => Ok(None),
            config => config.map(Some),
        }
    }

    /// All topics of a broker.
    #[doc(alias = "getAllTopicConfig")]
    pub async fn all_topics(&self, address: &str) -> Result<TopicConfigSerializeWrapper> {
        self.fetch_pages(address).await
    }

    /// Like [`Admin::all_topics`], with the mappings of static topics.
    #[doc(hidden)]
    pub async fn all_topics_with_mappings(&self, address: &str) -> Result<TopicConfigAndMappingSerializeWrapper> {
        self.fetch_pages(address).await
    }

    /// A broker's system topics.
    #[doc(alias = "getSystemTopicListFromBroker")]
    pub async fn system_topics(&self, address: &str) -> Result<Vec<String>> {
        let request = Request::new(RequestCode::GET_SYSTEM_TOPIC_LIST_FROM_BROKER);
        let list: TopicList = self.fetch(address, request, "a list of topics").await?;
        Ok(list.topic_list)
    }

    /// The offsets of a topic's queues on a broker.
    #[doc(alias = "examineTopicStats")]
    pub async fn topic_stats(&self, address: &str, topic: &str) -> Result<TopicStatsTable> {
        let header = GetTopicStatsInfoRequestHeader { topic };
        self.fetch(address, Request::new(RequestCode::GET_TOPIC_STATS_INFO).header(&header), "offsets").await
    }

    /// Like [`Admin::topic_stats`], with the topic's size as JSON if the broker measures it.
    #[doc(hidden)]
    pub async fn topic_stats_with_size(&self, address: &str, topic: &str) -> Result<(TopicStatsTable, Option<String>)> {
        let request = Request::new(RequestCode::GET_TOPIC_STATS_INFO).header(&GetTopicStatsInfoRequestHeader { topic });
        let response = self.call(address, request.field("withSize", "true")).await?;
        Ok((read_body(&response, address, "offsets")?, response.fields.get("size").map(str::to_owned)))
    }

    /// The groups that consume a topic on a broker.
    #[doc(alias = "queryTopicConsumeByWho")]
    pub async fn groups_of_topic(&self, address: &str, topic: &str) -> Result<Vec<String>> {
        let header = QueryTopicConsumeByWhoRequestHeader { topic };
        let request = Request::new(RequestCode::QUERY_TOPIC_CONSUME_BY_WHO).header(&header);
        let list: GroupList = self.fetch(address, request, "a list of groups").await?;
        Ok(list.group_list)
    }
}
