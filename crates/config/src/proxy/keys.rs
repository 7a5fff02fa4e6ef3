//! Keys of [`ProxyConfig`]: what the proxy does.
//!
//! Java: `proxy/…/proxy/config/ProxyConfig.java`.

use crate::macros::config;
use crate::value::words;

words! {
    /// Where a proxy runs.
    pub enum ProxyMode {
        /// In a process of its own.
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
        /// To the endpoint that they were given.
        Proxy = "proxy",
    }
}

config! {
    /// What the proxy does.
    pub struct ProxyConfig {
        /// Cluster whose masters get the heartbeats of every remoting client; others get those of the clients that use them.
        pub rocketmq_cluster_name: String = "rocketMQClusterName" => "DefaultCluster";
        /// The label `cluster` of the proxy's metrics.
        pub proxy_cluster_name: String = "proxyClusterName" => "DefaultCluster";
        /// The label `node_id` of the proxy's metrics.
        pub proxy_name: String = "proxyName" (env) => env.host_name.clone();
        /// CLUSTER: in front of brokers. LOCAL: in one process with a broker.
        pub proxy_mode: ProxyMode = "proxyMode" => ProxyMode::Cluster;
        /// The broker's file in local mode; only the default need not exist.
        pub broker_config_path: String = "brokerConfigPath" (env) => format!("{}/conf/broker.conf", env.rocketmq_home);
        /// Name servers, as host:port separated by semicolons. Local mode uses the broker's.
        pub namesrv_addr: String = "namesrvAddr" (env) => env.namesrv_addr.clone();
        /// Address server that is asked for name servers when namesrvAddr is empty.
        pub namesrv_domain: String = "namesrvDomain" => "", address;
        /// Last part of its URL; empty means nsaddr.
        pub namesrv_domain_subgroup: String = "namesrvDomainSubgroup" => "";
        /// Port for gRPC clients.
        pub grpc_server_port: u16 = "grpcServerPort" => 8081;
        /// Port for remoting clients.
        pub remoting_listen_port: u16 = "remotingListenPort" => 8080;
        /// Serve gRPC on the remoting port too.
        pub enable_remoting_local_proxy_grpc: bool = "enableRemotingLocalProxyGrpc" => true;
        /// Host, or host:port, in the routes of remoting clients; empty means localServeAddr.
        pub remoting_access_addr: String = "remotingAccessAddr" => "", address;
        /// This proxy's host; empty means the address at which the client reached it.
        pub local_serve_addr: String = "localServeAddr" => "", address;
        /// Routes of gRPC clients name the port that they asked at, rather than grpcServerPort. RocketMQ's default is false.
        pub use_endpoint_port_from_request: bool = "useEndpointPortFromRequest" => true;
        /// Make a certificate at each start, for trying out. Off unless set, once tlsCertPath is.
        pub tls_test_mode_enable: bool = "tlsTestModeEnable" => true;
        /// File of the certificate of both ports and those that sign it (PEM).
        pub tls_cert_path: String = "tlsCertPath" (env) => format!("{}/conf/tls/rocketmq.crt", env.rocketmq_home);
        /// File of its private key (PEM).
        pub tls_key_path: String = "tlsKeyPath" (env) => format!("{}/conf/tls/rocketmq.key", env.rocketmq_home);
        /// Password of that key; empty when it is not encrypted.
        pub tls_key_password: Secret = "tlsKeyPassword" => "", hidden;
        /// Check clients against the proxy's own conf/plain_acl.yml, beside what the brokers ask for.
        pub enable_acl: bool = "enableACL" => false;
        /// Sign requests to brokers with conf/tools.yml, unless innerClientAuthenticationCredentials is set.
        pub enable_acl_rpc_hook_for_cluster_mode: bool = "enableAclRpcHookForClusterMode" => false;
        /// Seconds that open calls may take at a stop.
        pub grpc_shutdown_time_seconds: u64 = "grpcShutdownTimeSeconds" [0..=2147483647] => 30;
        /// Milliseconds without an open call after which a gRPC connection is closed.
        pub grpc_client_idle_time_mills: u64 = "grpcClientIdleTimeMills" [1..=2147483647] => 120_000;
        /// Bytes of the longest gRPC request.
        pub grpc_max_inbound_message_size: u32 = "grpcMaxInboundMessageSize" [1..=2147483647] => 130 * 1024 * 1024;
        /// Open calls of one gRPC connection; its client holds more back.
        pub grpc_max_concurrent_calls_per_connection: u32 = "grpcMaxConcurrentCallsPerConnection" [1..=2147483647] => 4096;
        /// gRPC clients that are known at a time; more are refused.
        pub grpc_clients_max: u32 = "grpcClientsMax" [1..=2147483647] => 100_000, own;
        /// Milliseconds without a heartbeat after which a gRPC client is forgotten.
        pub channel_expired_timeout: u64 = "channelExpiredTimeout" [1..=2147483647] => 120_000;
        /// Seconds that a client has to answer a broker's request.
        pub grpc_proxy_relay_request_timeout_in_seconds: u64 = "grpcProxyRelayRequestTimeoutInSeconds" [1..=2147483647] => 5;
        /// Bytes of the longest body; 0 or less means no limit here.
        pub max_message_size: i64 = "maxMessageSize" => 4 * 1024 * 1024;
        /// Refuse empty bodies.
        pub enable_message_body_empty_check: bool = "enableMessageBodyEmptyCheck" => true;
        /// Bytes of all properties of a message.
        pub max_user_property_size: u32 = "maxUserPropertySize" => 16 * 1024;
        /// Properties of a message.
        pub user_property_max_num: u32 = "userPropertyMaxNum" => 128;
        /// Bytes that a message group stays below; 0 or less means no limit.
        pub max_message_group_size: i64 = "maxMessageGroupSize" => 64;
        /// Milliseconds that a delivery time may lie ahead; 0 or less means no limit here.
        pub max_delay_time_mills: i64 = "maxDelayTimeMills" => 86_400_000;
        /// Seconds that a transaction's first check may be put off; 0 or less means no limit.
        pub max_transaction_recovery_second: i64 = "maxTransactionRecoverySecond" => 3600;
        /// Refuse messages whose type is not their topic's.
        pub enable_topic_message_type_check: bool = "enableTopicMessageTypeCheck" => true;
        /// Turn delivery times into delay levels.
        pub use_delay_level: bool = "useDelayLevel" => false;
        /// The brokers' delay levels, for useDelayLevel.
        pub message_delay_level: String = "messageDelayLevel" => "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h";
        /// Attempts of a send, as producers are told.
        pub grpc_client_producer_max_attempts: u32 = "grpcClientProducerMaxAttempts" [1..=2147483647] => 3;
        /// Milliseconds that a throttled producer waits at first.
        pub grpc_client_producer_backoff_initial_millis: u64 = "grpcClientProducerBackoffInitialMillis" [0..=2147483647] => 10;
        /// Milliseconds that it waits at most.
        pub grpc_client_producer_backoff_max_millis: u64 = "grpcClientProducerBackoffMaxMillis" [0..=2147483647] => 1000;
        /// Factor from one of its waits to the next.
        pub grpc_client_producer_backoff_multiplier: u32 = "grpcClientProducerBackoffMultiplier" [1..=2147483647] => 2;
        /// Seconds between two heartbeats to the brokers.
        pub transaction_heartbeat_period_second: u64 = "transactionHeartbeatPeriodSecond" [1..=2147483647] => 20;
        /// Milliseconds for which a push consumer's message is invisible at first.
        pub default_invisible_time_mills: u64 = "defaultInvisibleTimeMills" [1..=2147483647] => 60_000;
        /// Shortest invisible time of a receive, in milliseconds.
        pub min_invisible_time_mills_for_recv: u64 = "minInvisibleTimeMillsForRecv" [0..=2147483647] => 10_000;
        /// Longest invisible time, in milliseconds.
        pub max_invisible_time_mills: u64 = "maxInvisibleTimeMills" => 43_200_000;
        /// Shortest long polling, in milliseconds.
        pub grpc_client_consumer_min_long_polling_timeout_millis: u64 = "grpcClientConsumerMinLongPollingTimeoutMillis" [0..=2147483647] => 5000;
        /// Longest long polling, in milliseconds.
        pub grpc_client_consumer_max_long_polling_timeout_millis: u64 = "grpcClientConsumerMaxLongPollingTimeoutMillis" [0..=2147483647] => 20_000;
        /// Messages that push consumers are told to ask for at once.
        pub grpc_client_consumer_long_polling_batch_size: u32 = "grpcClientConsumerLongPollingBatchSize" [1..=2147483647] => 32;
        /// Milliseconds before a call's deadline at which long polling ends.
        pub long_polling_reserve_time_in_millis: u64 = "longPollingReserveTimeInMillis" [0..=2147483647] => 100, no_effect;
        /// Keep a push consumer's messages invisible while it works on them.
        pub enable_proxy_auto_renew: bool = "enableProxyAutoRenew" => true;
        /// Milliseconds before the end of an invisible time at which it is renewed.
        pub renew_ahead_time_millis: u64 = "renewAheadTimeMillis" [0..=2147483647] => 10_000;
        /// Milliseconds after which a message is no longer renewed.
        pub renew_max_time_millis: u64 = "renewMaxTimeMillis" => 10_800_000;
        /// Milliseconds between two searches for messages to renew.
        pub renew_schedule_period_millis: u64 = "renewSchedulePeriodMillis" [1..=2147483647] => 5000;
        /// Failed renewals after which a message is given up.
        pub max_renew_retry_times: u32 = "maxRenewRetryTimes" => 3;
        /// Milliseconds after which the messages of a client that has gone come again.
        pub invisible_time_millis_when_clear: u64 = "invisibleTimeMillisWhenClear" [0..=2147483647] => 1000;
        /// Milliseconds that an ack waits for a renewal of its message.
        pub lock_timeout_ms_in_handle_group: u64 = "lockTimeoutMsInHandleGroup" [0..=2147483647] => 3000, no_effect;
        /// Receipt handles that are renewed at a time; more are not renewed.
        pub receipt_handles_max: u32 = "receiptHandlesMax" => 100_000, own;
        /// Send the acks of one call as one request.
        pub enable_batch_ack: bool = "enableBatchAck" => false, no_effect;
        /// Seconds after which a route is asked for again.
        pub topic_route_service_cache_refresh_seconds: u64 = "topicRouteServiceCacheRefreshSeconds" [0..=2147483647] => 20;
        /// Seconds after which an unused route is forgotten.
        pub topic_route_service_cache_expired_seconds: u64 = "topicRouteServiceCacheExpiredSeconds" [0..=2147483647] => 300;
        /// Routes in memory.
        pub topic_route_service_cache_max_num: u32 = "topicRouteServiceCacheMaxNum" [1..=2147483647] => 20_000;
        /// Seconds after which a topic is asked for again.
        pub topic_config_cache_refresh_seconds: u64 = "topicConfigCacheRefreshSeconds" [0..=2147483647] => 20;
        /// Seconds after which an unused topic is forgotten.
        pub topic_config_cache_expired_seconds: u64 = "topicConfigCacheExpiredSeconds" [0..=2147483647] => 300;
        /// Topics in memory.
        pub topic_config_cache_max_num: u32 = "topicConfigCacheMaxNum" [1..=2147483647] => 20_000;
        /// Seconds after which a group is asked for again.
        pub subscription_group_config_cache_refresh_seconds: u64 = "subscriptionGroupConfigCacheRefreshSeconds" [0..=2147483647] => 20;
        /// Seconds after which an unused group is forgotten.
        pub subscription_group_config_cache_expired_seconds: u64 = "subscriptionGroupConfigCacheExpiredSeconds" [0..=2147483647] => 300;
        /// Groups in memory.
        pub subscription_group_config_cache_max_num: u32 = "subscriptionGroupConfigCacheMaxNum" [1..=2147483647] => 20_000;
        /// The region in answers to remoting clients.
        pub region_id: String = "regionId" => "";
        /// Tell remoting clients to write message traces.
        pub trace_on: bool = "traceOn" => false;
        /// Sends of remoting clients in flight; more are refused as busy.
        pub remoting_send_thread_pool_queue_capacity: u32 = "remotingSendThreadPoolQueueCapacity" [1..=2147483647] => 10_000;
        /// Their pulls and pops in flight.
        pub remoting_pull_thread_pool_queue_capacity: u32 = "remotingPullThreadPoolQueueCapacity" [1..=2147483647] => 50_000;
        /// Their other requests in flight.
        pub remoting_default_thread_pool_queue_capacity: u32 = "remotingDefaultThreadPoolQueueCapacity" [1..=2147483647] => 50_000;
        /// Where gRPC clients send their own metrics: off, on (metricCollectorAddress) or proxy (their endpoint).
        pub metric_collector_mode: MetricCollectorMode = "metricCollectorMode" => MetricCollectorMode::Off;
        /// The clients' collector, as host:port.
        pub metric_collector_address: String = "metricCollectorAddress" => "", address;
        /// Where the proxy's metrics go: DISABLE, OTLP_GRPC, PROM or LOG. In local mode they go with the broker's.
        pub metrics_exporter_type: String = "metricsExporterType" => "DISABLE";
        /// Serve /healthz and /readyz on metricsPromExporterPort, also without PROM.
        pub health_check_enable: bool = "healthCheckEnable" => false, own;
        /// Address on which metrics are read; empty means every address.
        pub metrics_prom_exporter_host: String = "metricsPromExporterHost" => "", address;
        /// Port on which metrics are read.
        pub metrics_prom_exporter_port: u16 = "metricsPromExporterPort" => 5557;
        /// Address of the collector.
        pub metrics_grpc_exporter_target: String = "metricsGrpcExporterTarget" => "";
        /// Headers for the collector.
        pub metrics_grpc_exporter_header: Secret = "metricsGrpcExporterHeader" => "", hidden;
        /// Milliseconds that sending metrics may take.
        pub metric_grpc_exporter_time_out_in_mills: u64 = "metricGrpcExporterTimeOutInMills" => 3000;
        /// Milliseconds between two sendings of metrics.
        pub metric_grpc_exporter_interval_in_mills: u64 = "metricGrpcExporterIntervalInMills" => 60_000;
        /// Milliseconds between two loggings of metrics.
        pub metric_logging_exporter_interval_in_mills: u64 = "metricLoggingExporterIntervalInMills" => 10_000;
        /// Labels added to every metric, as name:value separated by commas.
        pub metrics_label: String = "metricsLabel" => "";
        /// Send metrics as differences.
        pub metrics_in_delta: bool = "metricsInDelta" => false;
        /// Topic on which proxies share their consumers; here the brokers know them.
        pub heartbeat_syncer_topic_name: String = "heartbeatSyncerTopicName" => "DefaultHeartBeatSyncerTopic", no_effect;
        /// Cluster of that topic.
        pub heartbeat_syncer_topic_cluster_name: String = "heartbeatSyncerTopicClusterName" => "", no_effect;
        /// Log stacks when a thread pool fills.
        pub enable_print_jstack: bool = "enablePrintJstack" => true, no_effect;
        /// Milliseconds between two such logs.
        pub print_jstack_in_millis: u64 = "printJstackInMillis" => 60_000, no_effect;
        /// Milliseconds between two logs of the thread pools.
        pub print_thread_pool_status_in_millis: u64 = "printThreadPoolStatusInMillis" => 3000, no_effect;
        /// Threads that accept.
        pub grpc_boss_loop_num: u32 = "grpcBossLoopNum" => 1, no_effect;
        /// Threads of Netty; see ioThreads.
        pub grpc_worker_loop_num: u32 = "grpcWorkerLoopNum" (env) => env.cores * 2, no_effect;
        /// Netty's native epoll.
        pub enable_grpc_epoll: bool = "enableGrpcEpoll" => false, no_effect;
        /// Seconds that a channel to the local broker is kept.
        pub channel_expired_in_seconds: u64 = "channelExpiredInSeconds" => 60, no_effect;
        /// Seconds that a request to the local broker is kept.
        pub context_expired_in_seconds: u64 = "contextExpiredInSeconds" => 30, no_effect;
        /// Connections to each broker.
        pub rocketmq_mq_client_num: u32 = "rocketmqMQClientNum" => 6, no_effect;
        /// Seconds after which an unused user is forgotten.
        pub user_cache_expired_seconds: u64 = "userCacheExpiredSeconds" => 300, no_effect;
        /// Seconds after which a user is asked for again.
        pub user_cache_refresh_seconds: u64 = "userCacheRefreshSeconds" => 20, no_effect;
        /// Seconds after which unused rights are forgotten.
        pub acl_cache_expired_seconds: u64 = "aclCacheExpiredSeconds" => 300, no_effect;
        /// Seconds after which rights are asked for again.
        pub acl_cache_refresh_seconds: u64 = "aclCacheRefreshSeconds" => 20, no_effect;
        /// Producer groups in one heartbeat.
        pub transaction_heartbeat_batch_num: u32 = "transactionHeartbeatBatchNum" => 100, no_effect;
        /// Milliseconds between two searches for old transactions; here the proxy keeps none.
        pub transaction_data_expire_scan_period_millis: u64 = "transactionDataExpireScanPeriodMillis" => 10_000, no_effect;
        /// Milliseconds that a stop waits for transactions.
        pub transaction_data_max_wait_clear_millis: u64 = "transactionDataMaxWaitClearMillis" => 30_000, no_effect;
        /// Milliseconds that a transaction is kept.
        pub transaction_data_expire_millis: u64 = "transactionDataExpireMillis" => 30_000, no_effect;
        /// Entries for one transaction.
        pub transaction_data_max_num: u32 = "transactionDataMaxNum" => 15, no_effect;
        /// Milliseconds to connect from the remoting port to the gRPC port.
        pub local_proxy_connect_timeout_ms: u64 = "localProxyConnectTimeoutMs" => 3000, no_effect;
        /// Avoid slow brokers.
        pub send_latency_enable: bool = "sendLatencyEnable" => false, no_effect;
        /// Probe avoided brokers.
        pub start_detector_enable: bool = "startDetectorEnable" => false, no_effect;
        /// Milliseconds that a probe may take.
        pub detect_timeout: u64 = "detectTimeout" => 200, no_effect;
        /// Milliseconds between two probes.
        pub detect_interval: u64 = "detectInterval" => 2000, no_effect;
        /// Most threads for renewals.
        pub renew_max_thread_pool_nums: u32 = "renewMaxThreadPoolNums" => 4, no_effect;
        /// Threads for sharing consumers.
        pub heartbeat_syncer_thread_pool_nums: u32 = "heartbeatSyncerThreadPoolNums" => 4, no_effect;
        /// Length of the queue for sharing consumers.
        pub heartbeat_syncer_thread_pool_queue_capacity: u32 = "heartbeatSyncerThreadPoolQueueCapacity" => 100, no_effect;
        /// Threads for gRPC calls.
        pub grpc_thread_pool_nums: u32 = "grpcThreadPoolNums" (env) => 16 + env.cores * 2, no_effect;
        /// Length of the queue for gRPC calls.
        pub grpc_thread_pool_queue_capacity: u32 = "grpcThreadPoolQueueCapacity" => 100_000, no_effect;
        /// Threads for gRPC sends.
        pub grpc_producer_thread_pool_nums: u32 = "grpcProducerThreadPoolNums" (env) => env.cores, no_effect;
        /// Length of the queue for gRPC sends.
        pub grpc_producer_thread_queue_capacity: u32 = "grpcProducerThreadQueueCapacity" => 10_000, no_effect;
        /// Threads for gRPC receives.
        pub grpc_consumer_thread_pool_nums: u32 = "grpcConsumerThreadPoolNums" (env) => env.cores, no_effect;
        /// Length of the queue for gRPC receives.
        pub grpc_consumer_thread_queue_capacity: u32 = "grpcConsumerThreadQueueCapacity" => 10_000, no_effect;
        /// Threads for gRPC routes.
        pub grpc_route_thread_pool_nums: u32 = "grpcRouteThreadPoolNums" (env) => env.cores, no_effect;
        /// Length of the queue for gRPC routes.
        pub grpc_route_thread_queue_capacity: u32 = "grpcRouteThreadQueueCapacity" => 10_000, no_effect;
        /// Threads for gRPC heartbeats.
        pub grpc_client_manager_thread_pool_nums: u32 = "grpcClientManagerThreadPoolNums" (env) => env.cores, no_effect;
        /// Length of the queue for gRPC heartbeats.
        pub grpc_client_manager_thread_queue_capacity: u32 = "grpcClientManagerThreadQueueCapacity" => 10_000, no_effect;
        /// Threads for gRPC transactions.
        pub grpc_transaction_thread_pool_nums: u32 = "grpcTransactionThreadPoolNums" (env) => env.cores, no_effect;
        /// Length of the queue for gRPC transactions.
        pub grpc_transaction_thread_queue_capacity: u32 = "grpcTransactionThreadQueueCapacity" => 10_000, no_effect;
        /// Threads for answers to sends.
        pub producer_processor_thread_pool_nums: u32 = "producerProcessorThreadPoolNums" (env) => env.cores, no_effect;
        /// Length of the queue for answers to sends.
        pub producer_processor_thread_pool_queue_capacity: u32 = "producerProcessorThreadPoolQueueCapacity" => 10_000, no_effect;
        /// Threads for answers to receives.
        pub consumer_processor_thread_pool_nums: u32 = "consumerProcessorThreadPoolNums" (env) => env.cores, no_effect;
        /// Length of the queue for answers to receives.
        pub consumer_processor_thread_pool_queue_capacity: u32 = "consumerProcessorThreadPoolQueueCapacity" => 10_000, no_effect;
        /// Threads for fetching routes.
        pub topic_route_service_thread_pool_nums: u32 = "topicRouteServiceThreadPoolNums" (env) => env.cores, no_effect;
        /// Length of the queue for fetching routes.
        pub topic_route_service_thread_pool_queue_capacity: u32 = "topicRouteServiceThreadPoolQueueCapacity" => 5000, no_effect;
        /// Threads for fetching topics and groups.
        pub metadata_thread_pool_nums: u32 = "metadataThreadPoolNums" => 3, no_effect;
        /// Length of the queue for fetching topics and groups.
        pub metadata_thread_pool_queue_capacity: u32 = "metadataThreadPoolQueueCapacity" => 100_000, no_effect;
        /// Threads for heartbeats to brokers.
        pub transaction_heartbeat_thread_pool_nums: u32 = "transactionHeartbeatThreadPoolNums" => 20, no_effect;
        /// Length of the queue for heartbeats to brokers.
        pub transaction_heartbeat_thread_pool_queue_capacity: u32 = "transactionHeartbeatThreadPoolQueueCapacity" => 200, no_effect;
        /// Threads for renewals.
        pub renew_thread_pool_nums: u32 = "renewThreadPoolNums" => 2, no_effect;
        /// Length of the queue for renewals.
        pub renew_thread_pool_queue_capacity: u32 = "renewThreadPoolQueueCapacity" => 300, no_effect;
        /// Threads for remoting heartbeats.
        pub remoting_heartbeat_thread_pool_nums: u32 = "remotingHeartbeatThreadPoolNums" (env) => env.cores * 2, no_effect;
        /// Length of the queue for remoting heartbeats.
        pub remoting_heartbeat_thread_pool_queue_capacity: u32 = "remotingHeartbeatThreadPoolQueueCapacity" => 50_000, no_effect;
        /// Threads for remoting routes.
        pub remoting_topic_route_thread_pool_nums: u32 = "remotingTopicRouteThreadPoolNums" (env) => env.cores * 2, no_effect;
        /// Length of the queue for remoting routes.
        pub remoting_topic_route_thread_pool_queue_capacity: u32 = "remotingTopicRouteThreadPoolQueueCapacity" => 50_000, no_effect;
        /// Threads for remoting offsets.
        pub remoting_update_offset_thread_pool_nums: u32 = "remotingUpdateOffsetThreadPoolNums" (env) => env.cores * 4, no_effect;
        /// Length of the queue for remoting offsets.
        pub remoting_update_offset_thread_pool_queue_capacity: u32 = "remotingUpdateOffsetThreadPoolQueueCapacity" => 10_000, no_effect;
        /// Threads for remoting sends.
        pub remoting_send_message_thread_pool_nums: u32 = "remotingSendMessageThreadPoolNums" (env) => env.cores * 4, no_effect;
        /// Threads for remoting pulls.
        pub remoting_pull_message_thread_pool_nums: u32 = "remotingPullMessageThreadPoolNums" (env) => env.cores * 4, no_effect;
        /// Threads for other remoting requests.
        pub remoting_default_thread_pool_nums: u32 = "remotingDefaultThreadPoolNums" (env) => env.cores * 4, no_effect;
        /// Milliseconds that a send may wait for a thread.
        pub remoting_wait_time_mills_in_send_queue: u64 = "remotingWaitTimeMillsInSendQueue" => 3000, no_effect;
        /// Milliseconds that a pull may wait for a thread.
        pub remoting_wait_time_mills_in_pull_queue: u64 = "remotingWaitTimeMillsInPullQueue" => 5000, no_effect;
        /// Milliseconds that a heartbeat may wait for a thread.
        pub remoting_wait_time_mills_in_heartbeat_queue: u64 = "remotingWaitTimeMillsInHeartbeatQueue" => 31_000, no_effect;
        /// Milliseconds that an offset may wait for a thread.
        pub remoting_wait_time_mills_in_update_offset_queue: u64 = "remotingWaitTimeMillsInUpdateOffsetQueue" => 3000, no_effect;
        /// Milliseconds that a route request may wait for a thread.
        pub remoting_wait_time_mills_in_topic_route_queue: u64 = "remotingWaitTimeMillsInTopicRouteQueue" => 3000, no_effect;
        /// Milliseconds that another request may wait for a thread.
        pub remoting_wait_time_mills_in_default_queue: u64 = "remotingWaitTimeMillsInDefaultQueue" => 3000, no_effect;
    }
}
