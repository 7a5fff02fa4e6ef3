//! Keys of [`SystemConfig`]: what a broker takes from system properties (`-Dkey=value`) as well as from its file.

use crate::macros::config;

config! {
    /// What a broker takes from system properties as well as from its file.
    #[non_exhaustive]
    pub struct SystemConfig {
        /// Milliseconds for which an orderly consumer keeps a queue without renewing its lock.
        pub lock_max_live_time_ms: i64 = "rocketmq.broker.rebalance.lockMaxLiveTime" [1..=2147483647] => 60_000, fixed, hidden;
    }
}
