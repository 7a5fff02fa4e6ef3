//! The keys of [`ControllerConfig`]: controller behavior other than networking.
//!
//! Java: `common/…/common/ControllerConfig.java`, `common/…/common/JraftConfig.java`.

use crate::macros::config;

config! {
    /// Controller settings other than networking.
    pub struct ControllerConfig {
        /// Installation directory (ROCKETMQ_HOME). Optional.
        pub rocketmq_home: String = "rocketmqHome" (env) => env.rocketmq_home.clone(), fixed;
        /// File that stores runtime changes to the configuration. It is the file of -c. Without -c, it is
        /// `raptormq.properties` in the directory of this default, and the next start without -c reads it.
        pub config_store_path: String = "configStorePath" (env) => format!("{}/controller/controller.properties", env.home), fixed;
        /// Which keys describe the group of controllers: DLedger (`controllerDLeger…`) or jRaft (`jRaft…`).
        pub controller_type: String = "controllerType" => "DLedger", fixed;
        /// Interval in milliseconds between scans for silent brokers. RaptorMQ detects them when their timeout passes.
        pub scan_not_active_broker_interval: u64 = "scanNotActiveBrokerInterval" in Milliseconds => 5000, no_effect;
        /// Threads for requests. RaptorMQ handles them on its I/O thread.
        pub controller_thread_pool_nums: u32 = "controllerThreadPoolNums" => 16, no_effect;
        /// Maximum number of requests waiting for a thread.
        pub controller_request_thread_pool_queue_capacity: u32 = "controllerRequestThreadPoolQueueCapacity" => 50_000, no_effect;
        /// Name of the group of controllers.
        pub controller_dleger_group: String = "controllerDLegerGroup" => "", fixed;
        /// All controllers, as `n0-host:port;n1-host:port`. Brokers must be able to reach these addresses.
        pub controller_dleger_peers: String = "controllerDLegerPeers" => "", fixed;
        /// This controller's id in controllerDLegerPeers.
        pub controller_dleger_self_id: String = "controllerDLegerSelfId" => "", fixed;
        /// Size of the controller's log files. RaptorMQ keeps its log short with snapshots.
        pub mapped_file_size: u64 = "mappedFileSize" => 1_073_741_824, no_effect;
        /// Directory for the controller's data. Defaults to `DLedgerController` or `jRaftController` in the home
        /// directory.
        pub controller_store_path: String = "controllerStorePath" => "", fixed;
        /// Number of attempts at an election. RaptorMQ retries until a master is elected.
        pub elect_master_max_retry_count: u32 = "electMasterMaxRetryCount" => 3, no_effect;
        /// Elect a replica outside the sync state set when no member of the set is alive. This can lose messages.
        pub enable_elect_unclean_master: bool = "enableElectUncleanMaster" => false, dynamic;
        /// Pass read requests through the controllers' log.
        pub is_process_read_event: bool = "isProcessReadEvent" => false, no_effect;
        /// Notify brokers of an election at once. Otherwise they learn of it at their next poll.
        pub notify_broker_role_changed: bool = "notifyBrokerRoleChanged" => true, dynamic;
        /// Interval in milliseconds between scans for groups without a master. RaptorMQ elects one as soon as it can.
        pub scan_inactive_master_interval: u64 = "scanInactiveMasterInterval" in Milliseconds => 5000, no_effect;
        /// Metrics exporter: DISABLE, OTLP_GRPC, PROM or LOG.
        pub metrics_exporter_type: String = "metricsExporterType" => "DISABLE";
        /// The OTLP collector, as `http://host:port` or `https://host:port`. The default scheme is https.
        pub metrics_grpc_exporter_target: String = "metricsGrpcExporterTarget" => "";
        /// Headers for the collector, as comma-separated name:value pairs. The value is never displayed.
        pub metrics_grpc_exporter_header: Secret = "metricsGrpcExporterHeader" => "";
        /// Timeout in milliseconds for an OTLP export.
        pub metric_grpc_exporter_time_out_in_mills: u64 = "metricGrpcExporterTimeOutInMills" in Milliseconds => 3000;
        /// Interval in milliseconds between OTLP exports.
        pub metric_grpc_exporter_interval_in_mills: u64 = "metricGrpcExporterIntervalInMills" in Milliseconds => 60_000;
        /// Interval in milliseconds at which metrics are logged.
        pub metric_logging_exporter_interval_in_mills: u64 = "metricLoggingExporterIntervalInMills" in Milliseconds => 10_000;
        /// Port for Prometheus metrics and health checks.
        pub metrics_prom_exporter_port: u16 = "metricsPromExporterPort" => 5557;
        /// Address that metricsPromExporterPort is bound to. Defaults to bindAddress.
        pub metrics_prom_exporter_host: String = "metricsPromExporterHost" => "";
        /// Labels added to every metric, as name:value separated by commas.
        pub metrics_label: String = "metricsLabel" => "";
        /// Export metrics with delta temporality.
        pub metrics_in_delta: bool = "metricsInDelta" => false;
        /// Semicolon-separated keys that cannot be changed at runtime.
        pub config_black_list: String = "configBlackList" => "configBlackList;configStorePath", fixed;
        /// With jRaft: milliseconds without a leader after which a controller starts an election.
        pub jraft_election_timeout_ms: u64 = "jRaftElectionTimeoutMs" in Milliseconds => 1000, no_effect;
        /// With jRaft: milliseconds that a new leader waits before it scans for silent brokers.
        pub jraft_scan_wait_timeout_ms: u64 = "jRaftScanWaitTimeoutMs" in Milliseconds => 1000, no_effect;
        /// With jRaft: seconds between snapshots. RaptorMQ takes one after a fixed number of log entries.
        pub jraft_snapshot_interval_secs: u64 = "jRaftSnapshotIntervalSecs" in Seconds => 3600, no_effect;
        /// With jRaft: name of the group of controllers.
        pub jraft_group_id: String = "jRaftGroupId" => "jRaft-Controller", fixed;
        /// With jRaft: this controller's address in jRaftInitConf.
        pub jraft_server_id: String = "jRaftServerId" => "localhost:9880", fixed;
        /// With jRaft: the addresses at which the controllers reach each other, separated by commas.
        pub jraft_init_conf: String = "jRaftInitConf" => "localhost:9880,localhost:9881,localhost:9882", fixed;
        /// With jRaft: the addresses at which brokers reach the controllers, in the order of jRaftInitConf.
        pub jraft_controller_rpc_addr: String = "jRaftControllerRPCAddr" => "localhost:9770,localhost:9771,localhost:9772", fixed;
        /// Serve `/healthz` and `/readyz` on metricsPromExporterPort, even if metrics are not served there.
        pub health_check_enable: bool = "healthCheckEnable" => false, own;
        /// Credentials that brokers, tools and other controllers need for requests that change anything:
        /// `{"accessKey":"…","secretKey":"…"}`, or a JSON array of such objects. Defaults to namesrvWriteCredentials
        /// inside a name server. If empty, anyone may send such requests.
        pub controller_write_credentials: Secret = "controllerWriteCredentials" => "", hidden, fixed, own;
    }
}
