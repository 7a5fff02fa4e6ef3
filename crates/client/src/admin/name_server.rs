//! Name server requests: routes, brokers, key-value settings and configuration.

use std::collections::BTreeMap;

use raptormq_protocol::body::TopicList;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{
    AddWritePermOfBrokerResponseHeader, DeleteKVConfigRequestHeader, DeleteTopicFromNamesrvRequestHeader,
    GetKVConfigRequestHeader, GetKVConfigResponseHeader, PutKVConfigRequestHeader, WipeWritePermOfBrokerResponseHeader,
    WritePermOfBrokerRequestHeader,
};
use raptormq_protocol::route::{ClusterInfo, TopicRouteData};
use raptormq_remoting::Request;

use super::{Admin, read_header, read_settings, settings_text, warning};
use crate::error::{Error, ErrorKind, Result};

impl Admin {
    /// The route of a topic. [`ErrorKind::TopicNotExist`] when there is none.
    #[doc(alias = "examineTopicRouteInfo")]
    pub async fn topic_route(&self, topic: &str) -> Result<TopicRouteData> {
        let route = self.client.name_servers().route(self.client.remoting(), topic).await?;
        self.record(|coverage| {
            let brokers = route.iter().flat_map(|route| &route.broker_datas);
            coverage.add_route(topic, brokers.map(|broker| broker.broker_name.clone()).collect());
        });

        route.ok_or_else(|| {
            let text = format!("No topic route info in name server for the topic: {topic}");
            Error::new(ErrorKind::TopicNotExist, text)
        })
    }

    /// All brokers and the clusters that they form.
    #[doc(alias = "examineBrokerClusterInfo")]
    pub async fn cluster_info(&self) -> Result<ClusterInfo> {
        let cluster = self.client.name_servers().cluster(self.client.remoting()).await?;
        self.record(|coverage| {
            coverage.needs_all_brokers = true;
            coverage.listed.get_or_insert_with(|| cluster.broker_addr_table.keys().cloned().collect());
        });
        Ok(cluster)
    }

    /// Like [`Admin::cluster_info`], from a specific name server.
    pub async fn cluster_info_at(&self, address: &str) -> Result<ClusterInfo> {
        let request = Request::new(RequestCode::GET_BROKER_CLUSTER_INFO);
        let cluster: ClusterInfo = self.fetch(address, request, "a list of brokers").await?;
        self.client.name_servers().learn(cluster.broker_addr_table.values());
        self.record(|coverage| coverage.needs_all_brokers = true);
        Ok(cluster)
    }

    /// The problems that the name server has detected, one sentence each, such as two masters with the same broker
    /// name. RocketMQ name servers report none.
    pub async fn cluster_warnings(&self) -> Result<Vec<String>> {
        let request = Request::new(RequestCode::GET_BROKER_CLUSTER_INFO);
        let servers = self.client.name_servers();
        let response = servers.call(self.client.remoting(), request).await?;
        if !response.is_success() {
            return Err(Error::from_response(response.code.0, response.remark.as_deref(), &servers.current_address()));
        }
        Ok(response.remark.unwrap_or_default().lines().map(str::to_owned).collect())
    }

    /// The names of all topics.
    #[doc(alias = "fetchAllTopicList")]
    pub async fn topics(&self) -> Result<Vec<String>> {
        let request = Request::new(RequestCode::GET_ALL_TOPIC_LIST_FROM_NAMESERVER);
        let list: TopicList = self.fetch_from_name_server(request, "a list of topics").await?;
        self.record(|coverage| coverage.needs_all_brokers = true);
        Ok(list.topic_list)
    }

    /// A value from the name servers' key-value store. Fails with code QUERY_NOT_FOUND if the key does not exist.
    #[doc(alias = "getKVConfig")]
    pub async fn kv_config(&self, namespace: &str, key: &str) -> Result<String> {
        let request = Request::new(RequestCode::GET_KV_CONFIG).header(&GetKVConfigRequestHeader { namespace, key });
        let servers = self.client.name_servers();
        let response = servers.call(self.client.remoting(), request).await?;
        if !response.is_success() {
            return Err(Error::from_response(response.code.0, response.remark.as_deref(), &servers.current_address()));
        }
        let header: GetKVConfigResponseHeader<'_> = read_header(&response, &servers.current_address())?;
        Ok(header.value.unwrap_or_default().to_owned())
    }

    /// Sets a key at all name servers.
    #[doc(alias = "createAndUpdateKvConfig")]
    pub async fn put_kv_config(&self, namespace: &str, key: &str, value: &str) -> Result<()> {
        let header = PutKVConfigRequestHeader { namespace: Some(namespace), key: Some(key), value: Some(value) };
        self.call_all_name_servers(Request::new(RequestCode::PUT_KV_CONFIG).header(&header)).await
    }

    /// Removes a key from all name servers.
    #[doc(alias = "deleteKvConfig")]
    pub async fn delete_kv_config(&self, namespace: &str, key: &str) -> Result<()> {
        let header = DeleteKVConfigRequestHeader { namespace: Some(namespace), key: Some(key) };
        self.call_all_name_servers(Request::new(RequestCode::DELETE_KV_CONFIG).header(&header)).await
    }

    /// Removes a topic, of one cluster only or of all, from all name servers.
    #[doc(alias = "deleteTopicInNameServer")]
    pub async fn delete_topic_in_name_servers(&self, topic: &str, cluster_name: Option<&str>) -> Result<()> {
        let header = DeleteTopicFromNamesrvRequestHeader { topic, cluster_name };
        self.call_all_name_servers(Request::new(RequestCode::DELETE_TOPIC_IN_NAMESRV).header(&header)).await
    }

    /// Revokes write permission for all topics of a broker at one name server. Returns the number of topics changed.
    #[doc(alias = "wipeWritePermOfBroker")]
    pub async fn wipe_write_permission(&self, address: &str, broker_name: &str) -> Result<i32> {
        let header = WritePermOfBrokerRequestHeader { broker_name };
        let request = Request::new(RequestCode::WIPE_WRITE_PERM_OF_BROKER).header(&header);
        let response = self.call(address, request).await?;
        Ok(read_header::<WipeWritePermOfBrokerResponseHeader>(&response, address)?.wipe_topic_count)
    }

    /// Restores write permission for all topics of a broker at one name server. Returns the number of topics changed.
    #[doc(alias = "addWritePermOfBroker")]
    pub async fn add_write_permission(&self, address: &str, broker_name: &str) -> Result<i32> {
        let header = WritePermOfBrokerRequestHeader { broker_name };
        let request = Request::new(RequestCode::ADD_WRITE_PERM_OF_BROKER).header(&header);
        let response = self.call(address, request).await?;
        Ok(read_header::<AddWritePermOfBrokerResponseHeader>(&response, address)?.add_topic_count)
    }

    /// The settings of one name server.
    #[doc(alias = "getNameServerConfig")]
    pub async fn name_server_config(&self, address: &str) -> Result<BTreeMap<String, String>> {
        let response = self.call(address, Request::new(RequestCode::GET_NAMESRV_CONFIG)).await?;
        Ok(read_settings(&response.body))
    }

    /// Changes settings of one name server.
    #[doc(alias = "updateNameServerConfig")]
    pub async fn update_name_server_config(&self, address: &str, settings: &BTreeMap<String, String>) -> Result<()> {
        self.configure_name_server(address, settings).await.map(drop)
    }

    /// Like [`Admin::update_name_server_config`], but returns the name server's remark, such as that a key requires a
    /// restart or that the configuration file cannot be written.
    pub async fn configure_name_server(
        &self,
        address: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<Option<String>> {
        let request = Request::new(RequestCode::UPDATE_NAMESRV_CONFIG).body(settings_text(settings));
        Ok(warning(self.call(address, request).await?))
    }

    pub(super) async fn fetch_from_name_server<T: serde::de::DeserializeOwned>(
        &self,
        request: Request,
        what: &str,
    ) -> Result<T> {
        let servers = self.client.name_servers();
        let response = servers.call(self.client.remoting(), request).await?;
        crate::name_server::read_body(&response, &servers.current_address(), what)
    }

    /// Sends a request to every name server, because they do not replicate. Returns the first error after trying all.
    async fn call_all_name_servers(&self, request: Request) -> Result<()> {
        let mut outcome = Ok(());
        for address in self.client.name_servers().required()?.iter() {
            let result = self.call(address, request.clone()).await.map(drop);
            outcome = outcome.and(result);
        }
        outcome
    }
}
