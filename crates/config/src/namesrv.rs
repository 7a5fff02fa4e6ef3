//! The keys of [`NamesrvConfig`]: name server behavior other than networking.
//!
//! Java: `common/…/common/namesrv/NamesrvConfig.java`.

use crate::macros::config;

config! {
    /// Name server settings other than networking.
    pub struct NamesrvConfig {
        /// Installation directory (ROCKETMQ_HOME). Optional.
        pub rocketmq_home: String = "rocketmqHome" (env) => env.rocketmq_home.clone(), fixed;
        /// File that stores the KV configuration.
        pub kv_config_path: String = "kvConfigPath" (env) => format!("{}/namesrv/kvConfig.json", env.home), fixed;
        /// File that stores runtime changes to the configuration. It is the file of -c. Without -c, it is
        /// `raptormq.properties` in the directory of this default, and the next start without -c reads it.
        pub config_store_path: String = "configStorePath" (env) => format!("{}/namesrv/namesrv.properties", env.home), fixed;
        /// Name of the environment that clusterTest queries.
        pub product_env_name: String = "productEnvName" => "center", no_effect;
        /// Look up unknown topics in the cluster that the address server returns.
        pub cluster_test: bool = "clusterTest" => false, no_effect;
        /// Add the order configuration of a topic to its route.
        pub order_message_enable: bool = "orderMessageEnable" => false, dynamic;
        /// Tell registering brokers which topics are ordered.
        pub return_order_topic_config_to_broker: bool = "returnOrderTopicConfigToBroker" => true, dynamic;
        /// Threads for route requests. RaptorMQ handles them on its I/O threads.
        pub client_request_thread_pool_nums: u32 = "clientRequestThreadPoolNums" => 8, no_effect;
        /// Threads for all other requests.
        pub default_thread_pool_nums: u32 = "defaultThreadPoolNums" => 16, no_effect;
        /// Maximum number of route requests waiting for a thread.
        pub client_request_thread_pool_queue_capacity: u32 = "clientRequestThreadPoolQueueCapacity" => 50_000, no_effect;
        /// Maximum number of other requests waiting for a thread.
        pub default_thread_pool_queue_capacity: u32 = "defaultThreadPoolQueueCapacity" => 10_000, no_effect;
        /// Interval in milliseconds between scans for inactive brokers.
        pub scan_not_active_broker_interval: u64 = "scanNotActiveBrokerInterval" in Milliseconds [1..=9223372036854775807] => 5000;
        /// Maximum number of brokers waiting to be unregistered. RaptorMQ unregisters them immediately.
        pub unregister_broker_queue_capacity: u32 = "unRegisterBrokerQueueCapacity" [1..=2147483647] => 3000, no_effect;
        /// Include a slave that acts as master in routes.
        pub support_acting_master: bool = "supportActingMaster" => false, dynamic;
        /// Serve requests for the list of all topics.
        pub enable_all_topic_list: bool = "enableAllTopicList" => true, dynamic;
        /// Serve requests for the other topic lists, such as system topics.
        pub enable_topic_list: bool = "enableTopicList" => true, dynamic;
        /// Notify the brokers of a group when its smallest broker id changes.
        pub notify_min_broker_id_changed: bool = "notifyMinBrokerIdChanged" => false, dynamic;
        /// Run a controller in this process.
        pub enable_controller_in_namesrv: bool = "enableControllerInNamesrv" => false, fixed;
        /// Reject route requests for the first waitSecondsForService seconds.
        pub need_wait_for_service: bool = "needWaitForService" => false, dynamic;
        /// Seconds after startup during which route requests are rejected, if needWaitForService is on.
        pub wait_seconds_for_service: u32 = "waitSecondsForService" in Seconds => 45, dynamic;
        /// Remove topics that are missing from their broker's latest registration.
        pub delete_topic_with_broker_registration: bool = "deleteTopicWithBrokerRegistration" => false, dynamic;
        /// Semicolon-separated keys that cannot be changed at runtime.
        pub config_black_list: String = "configBlackList" => "configBlackList;configStorePath;kvConfigPath", fixed;
        /// Maximum number of registered brokers; further brokers are rejected.
        pub brokers_max: u32 = "brokersMax" [1..=2147483647] => 10_000, dynamic, own;
        /// Maximum number of topics, counting a topic once per broker group that serves it. Registrations that would
        /// exceed it are rejected.
        pub topics_max: u32 = "topicsMax" [1..=2147483647] => 2_000_000, dynamic, own;
        /// Maximum number of entries in the KV configuration; further entries are rejected.
        pub kv_config_entries_max: u32 = "kvConfigEntriesMax" [1..=2147483647] => 100_000, dynamic, own;
        /// Give clients on the name server's own network a broker's address on that network. Clients that connect
        /// through a mapped port or a router still get brokerIP1. For containers.
        pub adapt_broker_address: bool = "adaptBrokerAddress" => false, dynamic, own;
        /// Credentials required to register brokers and to change routes, KV entries and settings:
        /// `{"accessKey":"…","secretKey":"…"}`, or a JSON array of such objects. If empty, anyone may do so.
        pub namesrv_write_credentials: Secret = "namesrvWriteCredentials" => "", hidden, fixed, own;
    }
}
