//! Keys of [`SystemConfig`]: what a broker takes from system properties (`-Dkey=value`) as well as from its file.

use crate::macros::config;

config! {
    /// What a broker takes from system properties as well as from its file.
    #[non_exhaustive]
    pub struct SystemConfig {
        /// Milliseconds for which an orderly consumer keeps a queue without renewing its lock.
        pub lock_max_live_time_ms: i64 = "rocketmq.broker.rebalance.lockMaxLiveTime" [1..=2147483647] => 60_000, fixed, hidden;
        /// Start on a store of RocketMQ 5 although its waiting timer messages, unacknowledged popped messages, compaction
        /// logs, RocksDB metadata or tiered storage are not served. Their files are kept.
        pub ignore_unsupported_store_data: bool = "ignoreUnsupportedStoreData" => false, fixed, hidden, own;
    }
}
