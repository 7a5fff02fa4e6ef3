//! The keys of [`SystemConfig`], which a broker reads from system properties (`-Dkey=value`) as well as from its file.

use crate::macros::config;

crate::value::words! {
    /// The format of a request's header.
    pub enum SerializeType {
        /// JSON.
        Json = "JSON",
        /// RocketMQ's binary format.
        Rocketmq = "ROCKETMQ",
    }
}

config! {
    /// Broker settings that can be given as system properties as well as in the file.
    pub struct SystemConfig {
        /// Milliseconds for which an orderly consumer keeps a queue without renewing its lock.
        pub lock_max_live_time_ms: i64 = "rocketmq.broker.rebalance.lockMaxLiveTime" in Milliseconds [1..=2147483647] => 60_000, fixed, hidden;
        /// Zone that the broker registers, for clients that request the routes of one zone. Can also be set with
        /// ROCKETMQ_ZONE.
        pub zone: String = "rocketmq.zone" => "", fixed, hidden;
        /// JSON or ROCKETMQ: the header format of the broker's own requests; also ROCKETMQ_SERIALIZE_TYPE.
        pub serialize_type: SerializeType = "rocketmq.serialize.type" => SerializeType::Json, fixed, hidden;
        /// Start on a store of RocketMQ 5 although its RocksDB databases or tiered storage are not served, or its
        /// compaction logs are damaged. Their files are kept. Also accepts lite topics that RocketMQ has started again
        /// because it ran without `store export-lite-topics`.
        pub ignore_unsupported_store_data: bool = "ignoreUnsupportedStoreData" => false, fixed, hidden, own;
    }
}
