//! The keys of [`ProxyConfig`].
//!
//! Java: `proxy/…/proxy/config/ProxyConfig.java`.

use crate::macros::config;
use crate::value::words;

words! {
    /// Where a proxy runs.
    pub enum ProxyMode {
        /// In a separate process.
        Cluster = "CLUSTER",
        /// In a broker's process.
        Local = "LOCAL",
    }
}

words! {
    /// Where gRPC clients are told to send their own metrics.
    pub enum MetricCollectorMode {
        /// Nowhere.
        Off = "off",
        /// To `metricCollectorAddress`.
        On = "on",
        /// To the proxy. It has no collector, so this has the effect of `Off`.
        Proxy = "proxy",
    }
}

config! {
    /// Proxy settings.
    pub struct ProxyConfig {
        /// Cluster whose masters receive the heartbeats of every remoting client. Other clusters receive heartbeats
        /// only from clients that use them.
        pub rocketmq_cluster_name: String = "rocketMQClusterName" => "DefaultCluster";
        /// The label `cluster` of the proxy's metrics.
        pub proxy_cluster_name: String = "proxyClusterName" => "DefaultCluster";
        /// The label `node_id` of the proxy's metrics.
        pub proxy_name: String = "proxyName" (env) => env.host_name.clone();
        /// CLUSTER runs the proxy before separate brokers. LOCAL runs it in one process with a broker.
        pub proxy_mode: ProxyMode = "proxyMode" => ProxyMode::Cluster;
        /// The broker's configuration file in local mode. The file must exist unless this is the default path.
        pub broker_config_path: String = "brokerConfigPath" (env) => format!("{}/conf/broker.conf", env.rocketmq_home);
        /// Name servers, as host:port separated by semicolons. Local mode uses the broker's.
        pub namesrv_addr: String = "namesrvAddr" (env) => env.namesrv_addr.clone();
        /// Address server to fetch the name server list from when namesrvAddr is empty.
        pub namesrv_domain: String = "namesrvDomain" => "", address;
        /// Last part of the address server's URL; empty means nsaddr.
        pub namesrv_domain_subgroup: String = "namesrvDomainSubgroup" => "";
        /// Port for gRPC clients.
        pub grpc_server_port: u16 = "grpcServerPort" => 8081;
        /// Port for remoting clients.
        pub remoting_listen_port: u16 = "remotingListenPort" => 8080;
        /// Serve gRPC on the remoting port too.
        pub enable_remoting_local_proxy_grpc: bool = "enableRemotingLocalProxyGrpc" => true;
        /// Host, or host:port, in the routes of remoting clients; empty means localServeAddr.
        pub remoting_access_addr: String = "remotingAccessAddr" => "", address;
        /// Host name or address of this proxy; empty means the address that the client connected to.
        pub local_serve_addr: String = "localServeAddr" => "", address;
        /// In routes for gRPC clients, return the port that the client connected to instead of grpcServerPort.
        /// RocketMQ's default is false.
        pub use_endpoint_port_from_request: bool = "useEndpointPortFromRequest" => true;
        /// In local mode, direct gRPC clients to the proxy of each broker that has this key too, as RocketMQ does.
        /// Clients must be able to reach those proxies at brokerIP1 and grpcServerPort.
        pub grpc_advertise_local_proxies: bool = "grpcAdvertiseLocalProxies" => false, own;
        /// Generate a certificate at each start, for testing only. Defaults to false when tlsCertPath is set.
        pub tls_test_mode_enable: bool = "tlsTestModeEnable" => true;
        /// PEM file with the certificate chain for both ports.
        pub tls_cert_path: String = "tlsCertPath" (env) => format!("{}/conf/tls/rocketmq.crt", env.rocketmq_home);
        /// PEM file with the private key.
        pub tls_key_path: String = "tlsKeyPath" (env) => format!("{}/conf/tls/rocketmq.key", env.rocketmq_home);
        /// Password of the private key; empty if the key is not encrypted.
        pub tls_key_password: Secret = "tlsKeyPassword" => "", hidden;
        /// Check clients against the proxy's own conf/plain_acl.yml, in addition to the brokers' checks.
        pub enable_acl: bool = "enableACL" => false;
        /// Sign requests to brokers with conf/tools.yml, unless innerClientAuthenticationCredentials is set.
        pub enable_acl_rpc_hook_for_cluster_mode: bool = "enableAclRpcHookForClusterMode" => false;
        /// Interval in milliseconds between checks for a new certificate (5.5). RaptorMQ checks every few seconds.
        pub tls_cert_watch_interval_ms: u64 = "tlsCertWatchIntervalMs" in Milliseconds => 3_600_000, later, no_effect;
        /// Maximum length of a lite topic's name in bytes (5.5).
        pub max_lite_topic_size: u32 = "maxLiteTopicSize" in Bytes [1..=64] => 64, later;
        /// Number of lite topic messages being renewed for a client above which its receives are rejected (5.5).
        pub max_lite_renew_num_per_channel: u32 = "maxLiteRenewNumPerChannel" => 100, later;
        /// Maximum number of requests per second that add lite topic subscriptions (5.5).
        pub max_sync_lite_subscription_rate: u32 = "maxSyncLiteSubscriptionRate" [1..=2147483647] => 5000, later;
        /// Maximum number of cached users (5.5).
        pub user_cache_max_num: u32 = "userCacheMaxNum" => 20_000, later, no_effect;
        /// Maximum number of cached policies (5.5).
        pub acl_cache_max_num: u32 = "aclCacheMaxNum" => 20_000, later, no_effect;
        /// Threads that release the messages of a client that has left (5.5).
        pub return_handle_group_thread_pool_nums: u32 = "returnHandleGroupThreadPoolNums" => 2, later, no_effect;
        /// Seconds to wait for open calls at shutdown.
        pub grpc_shutdown_time_seconds: u64 = "grpcShutdownTimeSeconds" in Seconds [0..=2147483647] => 30;
        /// Milliseconds without an open call after which a gRPC connection is closed.
        pub grpc_client_idle_time_mills: u64 = "grpcClientIdleTimeMills" in Milliseconds [1..=2147483647] => 120_000;
        /// Maximum size of a gRPC request in bytes.
        pub grpc_max_inbound_message_size: u32 = "grpcMaxInboundMessageSize" in Bytes [1..=2147483647] (env) => env.memory.budget_from(16 << 20, 130 << 20);
        /// Maximum number of concurrent calls per gRPC connection. The client queues further calls.
        pub grpc_max_concurrent_calls_per_connection: u32 = "grpcMaxConcurrentCallsPerConnection" [1..=2147483647] => 4096;
        /// Maximum number of gRPC clients; further clients are rejected. A lower value also lowers the memory for their
        /// subscriptions.
        pub grpc_clients_max: u32 = "grpcClientsMax" [1..=2147483647] (env) => env.memory.budget(12_500, 100_000), own;
        /// Milliseconds without a heartbeat after which a gRPC client is removed.
        pub channel_expired_timeout: u64 = "channelExpiredTimeout" in Milliseconds [1..=2147483647] => 120_000;
        /// Timeout in seconds for a client's response to a request from a broker.
        pub grpc_proxy_relay_request_timeout_in_seconds: u64 = "grpcProxyRelayRequestTimeoutInSeconds" in Seconds [1..=2147483647] => 5;
        /// Maximum size of a message body in bytes; 0 or less disables the proxy's check.
        pub max_message_size: i64 = "maxMessageSize" in Bytes => 4 * 1024 * 1024;
        /// Reject empty bodies.
        pub enable_message_body_empty_check: bool = "enableMessageBodyEmptyCheck" => true;
        /// Maximum total size of a message's properties in bytes.
        pub max_user_property_size: u32 = "maxUserPropertySize" in Bytes => 16 * 1024;
        /// Maximum number of properties per message.
        pub user_property_max_num: u32 = "userPropertyMaxNum" => 128;
        /// A message group must be shorter than this many bytes; 0 or less means no limit.
        pub max_message_group_size: i64 = "maxMessageGroupSize" in Bytes => 64;
        /// Maximum delivery delay in milliseconds; 0 or less disables the proxy's check.
        pub max_delay_time_mills: i64 = "maxDelayTimeMills" in Milliseconds => 86_400_000;
        /// Maximum delay in seconds before a transaction's first check; 0 or less means no limit.
        pub max_transaction_recovery_second: i64 = "maxTransactionRecoverySecond" in Seconds => 3600;
        /// Reject messages whose type does not match the topic's message type.
        pub enable_topic_message_type_check: bool = "enableTopicMessageTypeCheck" => true;
        /// Let a gRPC send create its topic, with the type of its first message. Enabled in standalone.
        pub grpc_auto_create_topic_enable: bool = "grpcAutoCreateTopicEnable" => false, own;
        /// Number of queues on each broker for a topic that a gRPC send creates.
        pub grpc_auto_create_topic_queue_nums: u16 = "grpcAutoCreateTopicQueueNums" [1..=1024] => 8, own;
        /// A gRPC send creates no topic once this many exist, not counting system, retry and dead-letter topics.
        pub grpc_auto_create_topics_max: u32 = "grpcAutoCreateTopicsMax" => 10_000, own;
        /// Write message traces for the sends, deliveries, acks and transactions of gRPC clients.
        pub grpc_msg_trace_enable: bool = "grpcMsgTraceEnable" => false, own;
        /// Convert delivery times to delay levels.
        pub use_delay_level: bool = "useDelayLevel" => false;
        /// The brokers' delay levels, for useDelayLevel.
        pub message_delay_level: String = "messageDelayLevel" => "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h";
        /// Maximum number of attempts per send. The proxy passes this setting to producers.
        pub grpc_client_producer_max_attempts: u32 = "grpcClientProducerMaxAttempts" [1..=2147483647] => 3;
        /// Initial backoff of a throttled producer, in milliseconds.
        pub grpc_client_producer_backoff_initial_millis: u64 = "grpcClientProducerBackoffInitialMillis" in Milliseconds [0..=2147483647] => 10;
        /// Maximum backoff of a throttled producer, in milliseconds.
        pub grpc_client_producer_backoff_max_millis: u64 = "grpcClientProducerBackoffMaxMillis" in Milliseconds [0..=2147483647] => 1000;
        /// Factor by which a producer's backoff grows after each attempt.
        pub grpc_client_producer_backoff_multiplier: u32 = "grpcClientProducerBackoffMultiplier" [1..=2147483647] => 2;
        /// Seconds between heartbeats to the brokers.
        pub transaction_heartbeat_period_second: u64 = "transactionHeartbeatPeriodSecond" in Seconds [1..=2147483647] => 20;
        /// Initial invisible time for push consumers, in milliseconds.
        pub default_invisible_time_mills: u64 = "defaultInvisibleTimeMills" in Milliseconds [1..=2147483647] => 60_000;
        /// Shortest invisible time of a receive, in milliseconds.
        pub min_invisible_time_mills_for_recv: u64 = "minInvisibleTimeMillsForRecv" in Milliseconds [0..=2147483647] => 10_000;
        /// Longest invisible time, in milliseconds.
        pub max_invisible_time_mills: u64 = "maxInvisibleTimeMills" in Milliseconds => 43_200_000;
        /// Minimum long-poll timeout, in milliseconds.
        pub grpc_client_consumer_min_long_polling_timeout_millis: u64 = "grpcClientConsumerMinLongPollingTimeoutMillis" in Milliseconds [0..=2147483647] => 5000;
        /// Maximum long-poll timeout, in milliseconds.
        pub grpc_client_consumer_max_long_polling_timeout_millis: u64 = "grpcClientConsumerMaxLongPollingTimeoutMillis" in Milliseconds [0..=2147483647] => 20_000;
        /// Number of messages that push consumers are told to request at a time.
        pub grpc_client_consumer_long_polling_batch_size: u32 = "grpcClientConsumerLongPollingBatchSize" [1..=2147483647] => 32;
        /// Milliseconds before a call's deadline at which long polling ends.
        pub long_polling_reserve_time_in_millis: u64 = "longPollingReserveTimeInMillis" in Milliseconds [0..=2147483647] => 100, no_effect;
        /// Renew the invisible time while a push consumer processes a message.
        pub enable_proxy_auto_renew: bool = "enableProxyAutoRenew" => true;
        /// Milliseconds before the end of an invisible time at which it is renewed.
        pub renew_ahead_time_millis: u64 = "renewAheadTimeMillis" in Milliseconds [0..=2147483647] => 10_000;
        /// Milliseconds after which a message is no longer renewed.
        pub renew_max_time_millis: u64 = "renewMaxTimeMillis" in Milliseconds => 10_800_000;
        /// Interval in milliseconds between scans for messages to renew.
        pub renew_schedule_period_millis: u64 = "renewSchedulePeriodMillis" in Milliseconds [1..=2147483647] => 5000;
        /// Number of failed renewals after which a message is no longer renewed.
        pub max_renew_retry_times: u32 = "maxRenewRetryTimes" => 3;
        /// Milliseconds after which the messages of a disconnected client are redelivered.
        pub invisible_time_millis_when_clear: u64 = "invisibleTimeMillisWhenClear" in Milliseconds [0..=2147483647] => 1000;
        /// Milliseconds that an ack waits for a renewal of its message.
        pub lock_timeout_ms_in_handle_group: u64 = "lockTimeoutMsInHandleGroup" in Milliseconds [0..=2147483647] => 3000, no_effect;
        /// Maximum number of receipt handles being renewed; further handles are not renewed.
        pub receipt_handles_max: u32 = "receiptHandlesMax" => 100_000, own;
        /// Send the acks of one call as one request.
        pub enable_batch_ack: bool = "enableBatchAck" => false, no_effect;
        /// Seconds after which a cached route is refreshed.
        pub topic_route_service_cache_refresh_seconds: u64 = "topicRouteServiceCacheRefreshSeconds" in Seconds [0..=2147483647] => 20;
        /// Seconds after which an unused route is evicted from the cache.
        pub topic_route_service_cache_expired_seconds: u64 = "topicRouteServiceCacheExpiredSeconds" in Seconds [0..=2147483647] => 300;
        /// Maximum number of cached routes.
        pub topic_route_service_cache_max_num: u32 = "topicRouteServiceCacheMaxNum" [1..=2147483647] => 20_000;
        /// Seconds after which a cached topic configuration is refreshed.
        pub topic_config_cache_refresh_seconds: u64 = "topicConfigCacheRefreshSeconds" in Seconds [0..=2147483647] => 20;
        /// Seconds after which an unused topic configuration is evicted from the cache.
        pub topic_config_cache_expired_seconds: u64 = "topicConfigCacheExpiredSeconds" in Seconds [0..=2147483647] => 300;
        /// Maximum number of cached topic configurations.
        pub topic_config_cache_max_num: u32 = "topicConfigCacheMaxNum" [1..=2147483647] => 20_000;
        /// Seconds after which a cached group configuration is refreshed.
        pub subscription_group_config_cache_refresh_seconds: u64 = "subscriptionGroupConfigCacheRefreshSeconds" in Seconds [0..=2147483647] => 20;
        /// Seconds after which an unused group configuration is evicted from the cache.
        pub subscription_group_config_cache_expired_seconds: u64 = "subscriptionGroupConfigCacheExpiredSeconds" in Seconds [0..=2147483647] => 300;
        /// Maximum number of cached group configurations.
        pub subscription_group_config_cache_max_num: u32 = "subscriptionGroupConfigCacheMaxNum" [1..=2147483647] => 20_000;
        /// The region in responses to remoting clients, and in the traces of gRPC clients.
        pub region_id: String = "regionId" => "";
        /// Tell remoting clients to write message traces. For gRPC clients, see grpcMsgTraceEnable.
        pub trace_on: bool = "traceOn" => false;
        /// Maximum number of sends in flight from remoting clients; further sends are rejected as busy.
        pub remoting_send_thread_pool_queue_capacity: u32 = "remotingSendThreadPoolQueueCapacity" [1..=2147483647] => 10_000;
        /// Maximum number of pulls and pops in flight from remoting clients.
        pub remoting_pull_thread_pool_queue_capacity: u32 = "remotingPullThreadPoolQueueCapacity" [1..=2147483647] (env) => env.memory.budget_from(10_000, 50_000);
        /// Maximum number of other requests in flight from remoting clients.
        pub remoting_default_thread_pool_queue_capacity: u32 = "remotingDefaultThreadPoolQueueCapacity" [1..=2147483647] (env) => env.memory.budget_from(10_000, 50_000);
        /// Where gRPC clients send their own metrics: off or on (metricCollectorAddress). The value proxy is read as
        /// off, because a proxy has no collector.
        pub metric_collector_mode: MetricCollectorMode = "metricCollectorMode" => MetricCollectorMode::Off;
        /// The clients' collector, as host:port.
        pub metric_collector_address: String = "metricCollectorAddress" => "", address;
        /// Metrics exporter: DISABLE, OTLP_GRPC, PROM or LOG. In local mode, the proxy's metrics are exported with the
        /// broker's.
        pub metrics_exporter_type: String = "metricsExporterType" => "DISABLE";
        /// Serve /healthz and /readyz on metricsPromExporterPort even if metricsExporterType is not PROM.
        pub health_check_enable: bool = "healthCheckEnable" => false, own;
        /// Address that metricsPromExporterPort is bound to; empty means all addresses.
        pub metrics_prom_exporter_host: String = "metricsPromExporterHost" => "", address;
        /// Port for Prometheus metrics and health checks.
        pub metrics_prom_exporter_port: u16 = "metricsPromExporterPort" => 5557;
        /// Address of the OTLP collector.
        pub metrics_grpc_exporter_target: String = "metricsGrpcExporterTarget" => "";
        /// Headers for the collector.
        pub metrics_grpc_exporter_header: Secret = "metricsGrpcExporterHeader" => "", hidden;
        /// Timeout in milliseconds for an OTLP export.
        pub metric_grpc_exporter_time_out_in_mills: u64 = "metricGrpcExporterTimeOutInMills" in Milliseconds => 3000;
        /// Interval in milliseconds between OTLP exports.
        pub metric_grpc_exporter_interval_in_mills: u64 = "metricGrpcExporterIntervalInMills" in Milliseconds => 60_000;
        /// Interval in milliseconds at which metrics are logged.
        pub metric_logging_exporter_interval_in_mills: u64 = "metricLoggingExporterIntervalInMills" in Milliseconds => 10_000;
        /// Labels added to every metric, as name:value separated by commas.
        pub metrics_label: String = "metricsLabel" => "";
        /// Export metrics with delta temporality.
        pub metrics_in_delta: bool = "metricsInDelta" => false;
        /// Topic through which proxies share their consumers. In RaptorMQ, the brokers track them.
        pub heartbeat_syncer_topic_name: String = "heartbeatSyncerTopicName" => "DefaultHeartBeatSyncerTopic", no_effect;
        /// Cluster of heartbeatSyncerTopicName.
        pub heartbeat_syncer_topic_cluster_name: String = "heartbeatSyncerTopicClusterName" => "", no_effect;
        /// Log stack traces when a thread pool is full.
        pub enable_print_jstack: bool = "enablePrintJstack" => true, no_effect;
        /// Minimum interval in milliseconds between logged stack traces.
        pub print_jstack_in_millis: u64 = "printJstackInMillis" in Milliseconds => 60_000, no_effect;
        /// Interval in milliseconds at which the state of the thread pools is logged.
        pub print_thread_pool_status_in_millis: u64 = "printThreadPoolStatusInMillis" in Milliseconds => 3000, no_effect;
        /// Threads that accept connections.
        pub grpc_boss_loop_num: u32 = "grpcBossLoopNum" => 1, no_effect;
        /// Netty worker threads; see ioThreads.
        pub grpc_worker_loop_num: u32 = "grpcWorkerLoopNum" (env) => env.cores * 2, no_effect;
        /// Netty's native epoll.
        pub enable_grpc_epoll: bool = "enableGrpcEpoll" => false, no_effect;
        /// Seconds that a channel to the local broker is kept.
        pub channel_expired_in_seconds: u64 = "channelExpiredInSeconds" in Seconds => 60, no_effect;
        /// Seconds that a request to the local broker is kept.
        pub context_expired_in_seconds: u64 = "contextExpiredInSeconds" in Seconds => 30, no_effect;
        /// Connections to each broker.
        pub rocketmq_mq_client_num: u32 = "rocketmqMQClientNum" => 6, no_effect;
        /// Seconds after which an unused user is evicted from the cache.
        pub user_cache_expired_seconds: u64 = "userCacheExpiredSeconds" in Seconds => 300, no_effect;
        /// Seconds after which a cached user is refreshed.
        pub user_cache_refresh_seconds: u64 = "userCacheRefreshSeconds" in Seconds => 20, no_effect;
        /// Seconds after which an unused ACL is evicted from the cache.
        pub acl_cache_expired_seconds: u64 = "aclCacheExpiredSeconds" in Seconds => 300, no_effect;
        /// Seconds after which a cached ACL is refreshed.
        pub acl_cache_refresh_seconds: u64 = "aclCacheRefreshSeconds" in Seconds => 20, no_effect;
        /// Producer groups in one heartbeat.
        pub transaction_heartbeat_batch_num: u32 = "transactionHeartbeatBatchNum" => 100, no_effect;
        /// Interval in milliseconds between scans for expired transactions. RaptorMQ's proxy stores no transactions.
        pub transaction_data_expire_scan_period_millis: u64 = "transactionDataExpireScanPeriodMillis" in Milliseconds => 10_000, no_effect;
        /// Milliseconds to wait for open transactions at shutdown.
        pub transaction_data_max_wait_clear_millis: u64 = "transactionDataMaxWaitClearMillis" in Milliseconds => 30_000, no_effect;
        /// Milliseconds that a transaction is kept.
        pub transaction_data_expire_millis: u64 = "transactionDataExpireMillis" in Milliseconds => 30_000, no_effect;
        /// Maximum number of entries per transaction.
        pub transaction_data_max_num: u32 = "transactionDataMaxNum" => 15, no_effect;
        /// Timeout in milliseconds for connecting from the remoting port to the gRPC port.
        pub local_proxy_connect_timeout_ms: u64 = "localProxyConnectTimeoutMs" in Milliseconds => 3000, no_effect;
        /// Avoid slow brokers.
        pub send_latency_enable: bool = "sendLatencyEnable" => false, no_effect;
        /// Probe avoided brokers.
        pub start_detector_enable: bool = "startDetectorEnable" => false, no_effect;
        /// Milliseconds that a probe may take.
        pub detect_timeout: u64 = "detectTimeout" in Milliseconds => 200, no_effect;
        /// Milliseconds between probes.
        pub detect_interval: u64 = "detectInterval" in Milliseconds => 2000, no_effect;
        /// Maximum number of threads for renewals.
        pub renew_max_thread_pool_nums: u32 = "renewMaxThreadPoolNums" => 4, no_effect;
        /// Threads for sharing consumers.
        pub heartbeat_syncer_thread_pool_nums: u32 = "heartbeatSyncerThreadPoolNums" => 4, no_effect;
        /// Queue capacity for sharing consumers.
        pub heartbeat_syncer_thread_pool_queue_capacity: u32 = "heartbeatSyncerThreadPoolQueueCapacity" => 100, no_effect;
        /// Threads for gRPC calls.
        pub grpc_thread_pool_nums: u32 = "grpcThreadPoolNums" (env) => 16 + env.cores * 2, no_effect;
        /// Queue capacity for gRPC calls.
        pub grpc_thread_pool_queue_capacity: u32 = "grpcThreadPoolQueueCapacity" => 100_000, no_effect;
        /// Threads for gRPC sends.
        pub grpc_producer_thread_pool_nums: u32 = "grpcProducerThreadPoolNums" (env) => env.cores, no_effect;
        /// Queue capacity for gRPC sends.
        pub grpc_producer_thread_queue_capacity: u32 = "grpcProducerThreadQueueCapacity" => 10_000, no_effect;
        /// Threads for gRPC receives.
        pub grpc_consumer_thread_pool_nums: u32 = "grpcConsumerThreadPoolNums" (env) => env.cores, no_effect;
        /// Queue capacity for gRPC receives.
        pub grpc_consumer_thread_queue_capacity: u32 = "grpcConsumerThreadQueueCapacity" => 10_000, no_effect;
        /// Threads for gRPC routes.
        pub grpc_route_thread_pool_nums: u32 = "grpcRouteThreadPoolNums" (env) => env.cores, no_effect;
        /// Queue capacity for gRPC routes.
        pub grpc_route_thread_queue_capacity: u32 = "grpcRouteThreadQueueCapacity" => 10_000, no_effect;
        /// Threads for gRPC heartbeats.
        pub grpc_client_manager_thread_pool_nums: u32 = "grpcClientManagerThreadPoolNums" (env) => env.cores, no_effect;
        /// Queue capacity for gRPC heartbeats.
        pub grpc_client_manager_thread_queue_capacity: u32 = "grpcClientManagerThreadQueueCapacity" => 10_000, no_effect;
        /// Threads for gRPC transactions.
        pub grpc_transaction_thread_pool_nums: u32 = "grpcTransactionThreadPoolNums" (env) => env.cores, no_effect;
        /// Queue capacity for gRPC transactions.
        pub grpc_transaction_thread_queue_capacity: u32 = "grpcTransactionThreadQueueCapacity" => 10_000, no_effect;
        /// Threads for responses to sends.
        pub producer_processor_thread_pool_nums: u32 = "producerProcessorThreadPoolNums" (env) => env.cores, no_effect;
        /// Queue capacity for responses to sends.
        pub producer_processor_thread_pool_queue_capacity: u32 = "producerProcessorThreadPoolQueueCapacity" => 10_000, no_effect;
        /// Threads for responses to receives.
        pub consumer_processor_thread_pool_nums: u32 = "consumerProcessorThreadPoolNums" (env) => env.cores, no_effect;
        /// Queue capacity for responses to receives.
        pub consumer_processor_thread_pool_queue_capacity: u32 = "consumerProcessorThreadPoolQueueCapacity" => 10_000, no_effect;
        /// Threads for fetching routes.
        pub topic_route_service_thread_pool_nums: u32 = "topicRouteServiceThreadPoolNums" (env) => env.cores, no_effect;
        /// Queue capacity for fetching routes.
        pub topic_route_service_thread_pool_queue_capacity: u32 = "topicRouteServiceThreadPoolQueueCapacity" => 5000, no_effect;
        /// Threads for fetching topics and groups.
        pub metadata_thread_pool_nums: u32 = "metadataThreadPoolNums" => 3, no_effect;
        /// Queue capacity for fetching topics and groups.
        pub metadata_thread_pool_queue_capacity: u32 = "metadataThreadPoolQueueCapacity" => 100_000, no_effect;
        /// Threads for heartbeats to brokers.
        pub transaction_heartbeat_thread_pool_nums: u32 = "transactionHeartbeatThreadPoolNums" => 20, no_effect;
        /// Queue capacity for heartbeats to brokers.
        pub transaction_heartbeat_thread_pool_queue_capacity: u32 = "transactionHeartbeatThreadPoolQueueCapacity" => 200, no_effect;
        /// Threads for renewals.
        pub renew_thread_pool_nums: u32 = "renewThreadPoolNums" => 2, no_effect;
        /// Queue capacity for renewals.
        pub renew_thread_pool_queue_capacity: u32 = "renewThreadPoolQueueCapacity" => 300, no_effect;
        /// Threads for remoting heartbeats.
        pub remoting_heartbeat_thread_pool_nums: u32 = "remotingHeartbeatThreadPoolNums" (env) => env.cores * 2, no_effect;
        /// Queue capacity for remoting heartbeats.
        pub remoting_heartbeat_thread_pool_queue_capacity: u32 = "remotingHeartbeatThreadPoolQueueCapacity" => 50_000, no_effect;
        /// Threads for remoting routes.
        pub remoting_topic_route_thread_pool_nums: u32 = "remotingTopicRouteThreadPoolNums" (env) => env.cores * 2, no_effect;
        /// Queue capacity for remoting routes.
        pub remoting_topic_route_thread_pool_queue_capacity: u32 = "remotingTopicRouteThreadPoolQueueCapacity" => 50_000, no_effect;
        /// Threads for remoting offsets.
        pub remoting_update_offset_thread_pool_nums: u32 = "remotingUpdateOffsetThreadPoolNums" (env) => env.cores * 4, no_effect;
        /// Queue capacity for remoting offsets.
        pub remoting_update_offset_thread_pool_queue_capacity: u32 = "remotingUpdateOffsetThreadPoolQueueCapacity" => 10_000, no_effect;
        /// Threads for remoting sends.
        pub remoting_send_message_thread_pool_nums: u32 = "remotingSendMessageThreadPoolNums" (env) => env.cores * 4, no_effect;
        /// Threads for remoting pulls.
        pub remoting_pull_message_thread_pool_nums: u32 = "remotingPullMessageThreadPoolNums" (env) => env.cores * 4, no_effect;
        /// Threads for other remoting requests.
        pub remoting_default_thread_pool_nums: u32 = "remotingDefaultThreadPoolNums" (env) => env.cores * 4, no_effect;
        /// Milliseconds that a send may wait for a thread.
        pub remoting_wait_time_mills_in_send_queue: u64 = "remotingWaitTimeMillsInSendQueue" in Milliseconds => 3000, no_effect;
        /// Milliseconds that a pull may wait for a thread.
        pub remoting_wait_time_mills_in_pull_queue: u64 = "remotingWaitTimeMillsInPullQueue" in Milliseconds => 5000, no_effect;
        /// Milliseconds that a heartbeat may wait for a thread.
        pub remoting_wait_time_mills_in_heartbeat_queue: u64 = "remotingWaitTimeMillsInHeartbeatQueue" in Milliseconds => 31_000, no_effect;
        /// Milliseconds that an offset may wait for a thread.
        pub remoting_wait_time_mills_in_update_offset_queue: u64 = "remotingWaitTimeMillsInUpdateOffsetQueue" in Milliseconds => 3000, no_effect;
        /// Milliseconds that a route request may wait for a thread.
        pub remoting_wait_time_mills_in_topic_route_queue: u64 = "remotingWaitTimeMillsInTopicRouteQueue" in Milliseconds => 3000, no_effect;
        /// Milliseconds that another request may wait for a thread.
        pub remoting_wait_time_mills_in_default_queue: u64 = "remotingWaitTimeMillsInDefaultQueue" in Milliseconds => 3000, no_effect;
    }
}
