//! Lite topics on brokers. Brokers without them, such as RocketMQ before 5.5, reject these requests with
//! `REQUEST_CODE_NOT_SUPPORTED`.

use raptormq_protocol::body::{BrokerLiteInfo, LiteClientInfo, LiteGroupInfo, LiteTopicInfo, ParentTopicInfo};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{
    GetLiteClientInfoRequestHeader, GetLiteGroupInfoRequestHeader, GetLiteTopicInfoRequestHeader,
    GetParentTopicInfoRequestHeader, TriggerLiteDispatchRequestHeader,
};
use raptormq_remoting::Request;

use super::Admin;
use crate::error::Result;

impl Admin {
    /// A broker's parent topics, their groups, and its counts of lite topics and subscriptions.
    #[doc(hidden)]
    pub async fn broker_lite_info(&self, address: &str) -> Result<BrokerLiteInfo> {
        self.fetch(address, Request::new(RequestCode::GET_BROKER_LITE_INFO), "a summary of lite topics").await
    }

    /// A parent topic's expiration, groups and number of lite topics on a broker.
    #[doc(hidden)]
    pub async fn parent_topic_info(&self, address: &str, topic: &str) -> Result<ParentTopicInfo> {
        let header = GetParentTopicInfoRequestHeader { topic };
        self.fetch(address, Request::new(RequestCode::GET_PARENT_TOPIC_INFO).header(&header), "a parent topic").await
    }

    /// A lite topic's offsets and subscribers on a broker.
    #[doc(hidden)]
    pub async fn lite_topic_info(&self, address: &str, parent_topic: &str, lite_topic: &str) -> Result<LiteTopicInfo> {
        let header = GetLiteTopicInfoRequestHeader { parent_topic, lite_topic };
        self.fetch(address, Request::new(RequestCode::GET_LITE_TOPIC_INFO).header(&header), "a lite topic").await
    }

    /// A client's subscriptions on a broker.
    #[doc(hidden)]
    pub async fn lite_client_info(
        &self,
        address: &str,
        header: &GetLiteClientInfoRequestHeader<'_>,
    ) -> Result<LiteClientInfo> {
        let request = Request::new(RequestCode::GET_LITE_CLIENT_INFO).header(header);
        self.fetch(address, request, "a list of subscriptions").await
    }

    /// A lite group's lag on a broker: in one lite topic, or in total and in the `top_k` that are furthest behind.
    #[doc(hidden)]
    pub async fn lite_group_info(
        &self,
        address: &str,
        group: &str,
        lite_topic: Option<&str>,
        top_k: i32,
    ) -> Result<LiteGroupInfo> {
        let header = GetLiteGroupInfoRequestHeader { group, lite_topic, top_k };
        self.fetch_slow(address, Request::new(RequestCode::GET_LITE_GROUP_INFO).header(&header), "a group's lag").await
    }

    /// Makes a broker look for unconsumed messages in the lite topics of a group, or of one of its clients.
    #[doc(hidden)]
    pub async fn trigger_lite_dispatch(&self, address: &str, group: &str, client_id: Option<&str>) -> Result<()> {
        let header = TriggerLiteDispatchRequestHeader { group, client_id };
        self.call(address, Request::new(RequestCode::TRIGGER_LITE_DISPATCH).header(&header)).await.map(drop)
    }
}
