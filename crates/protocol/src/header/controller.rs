//! Requests to a controller, and its notifications to brokers. Java: `remoting/protocol/header/controller/**`.
//!
//! RocketMQ ignores the fields that are marked as RaptorMQ's.

use super::headers;

headers! {
    /// CONTROLLER_ALTER_SYNC_STATE_SET (1001).
    struct AlterSyncStateSetRequestHeader<'a> {
        /// The broker group.
        broker_name: &'a str = "brokerName",
        /// The sender's id at the controller.
        master_broker_id: Option<i64> = "masterBrokerId",
        /// The epoch in which the sender is the master.
        master_epoch: Option<i32> = "masterEpoch",
        /// The sender's time in ms since 1970, with which a jRaft controller compares heartbeats.
        invoke_time: i64 = "invokeTime",
    }

    /// The response to CONTROLLER_ALTER_SYNC_STATE_SET.
    struct AlterSyncStateSetResponseHeader {
        /// The epoch of the new set.
        new_sync_state_set_epoch: i32 = "newSyncStateSetEpoch",
    }

    /// CONTROLLER_ELECT_MASTER (1002).
    struct ElectMasterRequestHeader<'a> {
        /// The group's cluster.
        cluster_name: &'a str = "clusterName",
        /// The broker group.
        broker_name: &'a str = "brokerName",
        /// The broker to elect if `designate_elect` is set, otherwise the sender.
        broker_id: i64 = "brokerId" => -1,
        /// Whether only `broker_id` may be elected.
        designate_elect: bool = "designateElect",
        /// The sender's time in ms since 1970.
        invoke_time: i64 = "invokeTime",
        /// RaptorMQ's: the sender is the master of this epoch, and has stopped writing in order to hand over. The request
        /// has no effect in a later epoch.
        drained_epoch: Option<i32> = "drainedEpoch",
    }

    /// The master of a group: the response to CONTROLLER_ELECT_MASTER, CONTROLLER_REGISTER_BROKER and
    /// CONTROLLER_GET_REPLICA_INFO, and the request NOTIFY_BROKER_ROLE_CHANGED (1008).
    struct ElectedMasterHeader<'a> {
        /// The group's cluster, in the response to a registration.
        cluster_name: Option<&'a str> = "clusterName",
        /// The broker group, in the response to a registration.
        broker_name: Option<&'a str> = "brokerName",
        /// The master's id at the controller.
        master_broker_id: Option<i64> = "masterBrokerId",
        /// The address at which clients reach the master.
        master_address: Option<&'a str> = "masterAddress",
        /// The master epoch, which also rises when an election finds no master.
        master_epoch: Option<i32> = "masterEpoch",
        /// The epoch of the sync state set.
        sync_state_set_epoch: Option<i32> = "syncStateSetEpoch",
        /// RaptorMQ's: an operator wants the master to hand over to this broker.
        hand_over_to: Option<i64> = "handOverTo",
    }

    /// CONTROLLER_REGISTER_BROKER (1003).
    struct RegisterBrokerToControllerRequestHeader<'a> {
        /// The group's cluster.
        cluster_name: &'a str = "clusterName",
        /// The broker group.
        broker_name: &'a str = "brokerName",
        /// The id from the broker's identity file.
        broker_id: Option<i64> = "brokerId",
        /// The address at which clients reach the broker.
        broker_address: &'a str = "brokerAddress",
        /// The sender's time in ms since 1970.
        invoke_time: i64 = "invokeTime",
    }

    /// CONTROLLER_GET_REPLICA_INFO (1004).
    struct GetReplicaInfoRequestHeader<'a> {
        /// The broker group.
        broker_name: &'a str = "brokerName",
    }

    /// The response to CONTROLLER_GET_METADATA_INFO (1005).
    struct GetMetaDataResponseHeader<'a> {
        /// The name of the group of controllers.
        group: &'a str = "group",
        /// The leader's id, if there is a leader.
        controller_leader_id: Option<&'a str> = "controllerLeaderId",
        /// The address at which brokers reach the leader.
        controller_leader_address: Option<&'a str> = "controllerLeaderAddress",
        /// Whether the responder is the leader.
        is_leader: bool = "isLeader",
        /// All controllers, each followed by a semicolon.
        peers: &'a str = "peers",
        /// RaptorMQ's: the responder's version.
        raptormq_version: Option<&'a str> = "raptormqVersion",
    }

    /// CLEAN_BROKER_DATA (1011).
    struct CleanControllerBrokerDataRequestHeader<'a> {
        /// The group's cluster.
        cluster_name: Option<&'a str> = "clusterName",
        /// The broker group.
        broker_name: &'a str = "brokerName",
        /// The ids to remove, separated by semicolons. Without them the whole group is removed.
        broker_controller_ids_to_clean: Option<&'a str> = "brokerControllerIdsToClean",
        /// Whether running brokers may be removed.
        is_clean_living_broker: bool = "isCleanLivingBroker",
        /// The sender's time in ms since 1970.
        invoke_time: i64 = "invokeTime",
    }

    /// CONTROLLER_GET_NEXT_BROKER_ID (1012) and its response, and the response to CONTROLLER_APPLY_BROKER_ID.
    struct NextBrokerIdHeader<'a> {
        /// The group's cluster.
        cluster_name: &'a str = "clusterName",
        /// The broker group.
        broker_name: &'a str = "brokerName",
        /// The lowest id that was never assigned.
        next_broker_id: Option<i64> = "nextBrokerId",
    }

    /// CONTROLLER_APPLY_BROKER_ID (1013).
    struct ApplyBrokerIdRequestHeader<'a> {
        /// The group's cluster.
        cluster_name: &'a str = "clusterName",
        /// The broker group.
        broker_name: &'a str = "brokerName",
        /// The id that the broker asks for.
        applied_broker_id: Option<i64> = "appliedBrokerId",
        /// `address;milliseconds`, by which the controller recognizes a repeated request.
        register_check_code: &'a str = "registerCheckCode",
    }
}
