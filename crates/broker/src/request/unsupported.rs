//! The request codes that have no handler, and the response to each.

use raptormq_protocol::code::RequestCode;

use crate::base::failure::Failure;

/// Why a request code has no handler.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unsupported {
    /// RocketMQ's broker has none either: the code is obsolete, or is for name servers, controllers, containers or
    /// clients.
    InRocketMq,
    /// A RocketMQ feature that is not implemented yet.
    NotImplemented(&'static str),
}

/// Every known request code without a handler. Together with the dispatch table, this covers all of `RequestCode.java`.
#[rustfmt::skip]
pub(super) const UNSUPPORTED: &[(RequestCode, Unsupported)] = &[
    (RequestCode::QUERY_BROKER_OFFSET, Unsupported::InRocketMq),
    (RequestCode::GET_TOPIC_CONFIG_LIST, Unsupported::InRocketMq),
    (RequestCode::GET_TOPIC_NAME_LIST, Unsupported::InRocketMq),
    (RequestCode::TRIGGER_DELETE_FILES, Unsupported::InRocketMq),
    (RequestCode::CHECK_TRANSACTION_STATE, Unsupported::InRocketMq),
    (RequestCode::NOTIFY_CONSUMER_IDS_CHANGED, Unsupported::InRocketMq),
    (RequestCode::GET_CLIENT_CONFIG, Unsupported::InRocketMq),
    (RequestCode::PUT_KV_CONFIG, Unsupported::InRocketMq),
    (RequestCode::GET_KV_CONFIG, Unsupported::InRocketMq),
    (RequestCode::DELETE_KV_CONFIG, Unsupported::InRocketMq),
    (RequestCode::REGISTER_BROKER, Unsupported::InRocketMq),
    (RequestCode::UNREGISTER_BROKER, Unsupported::InRocketMq),
    (RequestCode::GET_ROUTEINFO_BY_TOPIC, Unsupported::InRocketMq),
    (RequestCode::GET_BROKER_CLUSTER_INFO, Unsupported::InRocketMq),
    (RequestCode::WIPE_WRITE_PERM_OF_BROKER, Unsupported::InRocketMq),
    (RequestCode::GET_ALL_TOPIC_LIST_FROM_NAMESERVER, Unsupported::InRocketMq),
    (RequestCode::SUSPEND_CONSUMER, Unsupported::InRocketMq),
    (RequestCode::RESUME_CONSUMER, Unsupported::InRocketMq),
    (RequestCode::RESET_CONSUMER_OFFSET_IN_CONSUMER, Unsupported::InRocketMq),
    (RequestCode::RESET_CONSUMER_OFFSET_IN_BROKER, Unsupported::InRocketMq),
    (RequestCode::ADJUST_CONSUMER_THREAD_POOL, Unsupported::InRocketMq),
    (RequestCode::WHO_CONSUME_THE_MESSAGE, Unsupported::InRocketMq),
    (RequestCode::DELETE_TOPIC_IN_NAMESRV, Unsupported::InRocketMq),
    (RequestCode::REGISTER_TOPIC_IN_NAMESRV, Unsupported::InRocketMq),
    (RequestCode::GET_KVLIST_BY_NAMESPACE, Unsupported::InRocketMq),
    (RequestCode::RESET_CONSUMER_CLIENT_OFFSET, Unsupported::InRocketMq),
    (RequestCode::GET_CONSUMER_STATUS_FROM_CLIENT, Unsupported::InRocketMq),
    (RequestCode::GET_TOPICS_BY_CLUSTER, Unsupported::InRocketMq),
    (RequestCode::REGISTER_FILTER_SERVER, Unsupported::InRocketMq),
    (RequestCode::REGISTER_MESSAGE_FILTER_CLASS, Unsupported::InRocketMq),
    (RequestCode::GET_SYSTEM_TOPIC_LIST_FROM_NS, Unsupported::InRocketMq),
    (RequestCode::GET_UNIT_TOPIC_LIST, Unsupported::InRocketMq),
    (RequestCode::GET_HAS_UNIT_SUB_TOPIC_LIST, Unsupported::InRocketMq),
    (RequestCode::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST, Unsupported::InRocketMq),
    (RequestCode::UPDATE_NAMESRV_CONFIG, Unsupported::InRocketMq),
    (RequestCode::GET_NAMESRV_CONFIG, Unsupported::InRocketMq),
    (RequestCode::QUERY_DATA_VERSION, Unsupported::InRocketMq),
    (RequestCode::PUSH_REPLY_MESSAGE_TO_CLIENT, Unsupported::InRocketMq),
    (RequestCode::ADD_WRITE_PERM_OF_BROKER, Unsupported::InRocketMq),
    (RequestCode::GET_BROKER_MEMBER_GROUP, Unsupported::InRocketMq),
    (RequestCode::ADD_BROKER, Unsupported::InRocketMq),
    (RequestCode::REMOVE_BROKER, Unsupported::InRocketMq),
    (RequestCode::BROKER_HEARTBEAT, Unsupported::InRocketMq),
    (RequestCode::CONTROLLER_ALTER_SYNC_STATE_SET, Unsupported::InRocketMq),
    (RequestCode::CONTROLLER_ELECT_MASTER, Unsupported::InRocketMq),
    (RequestCode::CONTROLLER_REGISTER_BROKER, Unsupported::InRocketMq),
    (RequestCode::CONTROLLER_GET_REPLICA_INFO, Unsupported::InRocketMq),
    (RequestCode::CONTROLLER_GET_METADATA_INFO, Unsupported::InRocketMq),
    (RequestCode::CONTROLLER_GET_SYNC_STATE_DATA, Unsupported::InRocketMq),
    (RequestCode::UPDATE_CONTROLLER_CONFIG, Unsupported::InRocketMq),
    (RequestCode::GET_CONTROLLER_CONFIG, Unsupported::InRocketMq),
    (RequestCode::CLEAN_BROKER_DATA, Unsupported::InRocketMq),
    (RequestCode::CONTROLLER_GET_NEXT_BROKER_ID, Unsupported::InRocketMq),
    (RequestCode::CONTROLLER_APPLY_BROKER_ID, Unsupported::InRocketMq),
    (RequestCode::BROKER_CLOSE_CHANNEL_REQUEST, Unsupported::InRocketMq),
    (RequestCode::CHECK_NOT_ACTIVE_BROKER_REQUEST, Unsupported::InRocketMq),
    (RequestCode::GET_BROKER_LIVE_INFO_REQUEST, Unsupported::InRocketMq),
    (RequestCode::GET_SYNC_STATE_DATA_REQUEST, Unsupported::InRocketMq),
    (RequestCode::RAFT_BROKER_HEART_BEAT_EVENT_REQUEST, Unsupported::InRocketMq),
    (RequestCode::ACK_LITE_MESSAGE, Unsupported::InRocketMq),
    (RequestCode::NOTIFY_UNSUBSCRIBE_LITE, Unsupported::InRocketMq),
    (RequestCode::CHECK_ROCKSDB_CQ_WRITE_PROGRESS, Unsupported::NotImplemented("RocksDB")),
    (RequestCode::EXPORT_ROCKSDB_CONFIG_TO_JSON, Unsupported::NotImplemented("RocksDB")),
];

/// The error for a request that has no handler.
pub(super) fn unsupported_failure(code: RequestCode) -> Failure {
    let found = UNSUPPORTED.iter().find(|(known, _)| *known == code);
    match found.map_or(Unsupported::InRocketMq, |(_, why)| *why) {
        Unsupported::InRocketMq => Failure::not_supported(code.0),
        Unsupported::NotImplemented(feature) => Failure::not_yet(code.0, feature),
    }
}
