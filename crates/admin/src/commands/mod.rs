//! All commands, in RocketMQ's order. Java: `MQAdminStartup.initCommand`.
//!
//! Each file contains one family of commands. None imports another; shared code is in `cluster` and `output`.

mod auth;
mod broker;
mod bundle;
mod cluster;
mod connection;
mod consumer_info;
mod controller;
pub(crate) mod dump;
mod export;
mod group;
mod ha;
mod lists;
mod lite;
mod message;
mod name_server;
mod offset;
mod print_messages;
mod progress;
mod role;
mod send;
mod static_topic;
mod stats;
mod timer;
mod topic;
mod trace;
mod unsupported;

use crate::command::Command;

/// All declared commands.
pub(crate) fn all() -> impl Iterator<Item = &'static Command> {
    COMMANDS.iter()
}

/// Finds a command by name, ignoring case.
pub(crate) fn find(name: &str) -> Option<&'static Command> {
    // Guides mention this name, although no release had it.
    let name = if name.eq_ignore_ascii_case("consumerList") { progress::COMMAND.name } else { name };
    all().find(|command| command.name.eq_ignore_ascii_case(name))
}

/// Whether a command is from older releases. It works but is not listed.
pub(crate) fn is_old(command: &Command) -> bool {
    command.name == consumer_info::OFFSETS.name
}

const COMMANDS: &[Command] = &[
    topic::UPDATE,
    lists::TOPICS,
    topic::DELETE,
    group::UPDATE,
    lists::GROUPS,
    group::SET_MODE,
    group::DELETE,
    broker::UPDATE_CONFIG,
    topic::UPDATE_PERM,
    topic::ROUTE,
    topic::STATUS,
    topic::CLUSTERS,
    unsupported::ADD_BROKER,
    unsupported::REMOVE_BROKER,
    broker::RESET_MASTER_FLUSH_OFFSET,
    broker::STATUS,
    message::BY_ID,
    message::BY_KEY,
    message::BY_UNIQUE_KEY,
    message::BY_OFFSET,
    trace::COMMAND,
    print_messages::PRINT,
    print_messages::PRINT_QUEUE,
    send::PROBE_BROKER,
    broker::CONSUME_STATS,
    connection::PRODUCERS,
    connection::CONSUMERS,
    progress::COMMAND,
    consumer_info::STATUS,
    offset::CLONE,
    connection::ALL_PRODUCERS,
    cluster::LIST,
    topic::LIST,
    name_server::PUT_KV,
    name_server::DELETE_KV,
    name_server::WIPE_PERM,
    name_server::ADD_PERM,
    offset::RESET,
    offset::SKIP,
    offset::DELETE,
    topic::UPDATE_ORDER,
    broker::CLEAN_QUEUES,
    broker::DELETE_LOG,
    broker::CLEAN_TOPICS,
    stats::MONITOR,
    stats::ALL,
    topic::ALLOCATE,
    send::PROBE_TOPIC,
    send::PROBE_CLUSTER,
    name_server::GET_CONFIG,
    name_server::UPDATE_CONFIG,
    broker::GET_CONFIG,
    group::GET,
    message::QUEUE,
    send::SEND,
    print_messages::CONSUME,
    static_topic::UPDATE,
    static_topic::REMAP,
    export::METADATA,
    export::CONFIGS,
    export::METRICS,
    unsupported::EXPORT_METADATA_IN_ROCKS_DB,
    group::EXPORT_POP_RECORD,
    ha::STATUS,
    controller::GET_SYNC_STATE_SET,
    controller::GET_BROKER_EPOCH,
    controller::GET_CONTROLLER_META_DATA,
    controller::GET_CONTROLLER_CONFIG,
    controller::UPDATE_CONTROLLER_CONFIG,
    controller::ELECT_MASTER,
    controller::CLEAN_BROKER_METADATA,
    dump::COMMAND,
    broker::GET_COLD_DATA_FLOW_CTR_INFO,
    broker::UPDATE_COLD_DATA_FLOW_CTR_GROUP_CONFIG,
    broker::REMOVE_COLD_DATA_FLOW_CTR_GROUP_CONFIG,
    broker::SET_READ_AHEAD,
    auth::CREATE_USER,
    auth::UPDATE_USER,
    auth::DELETE_USER,
    auth::GET_USER,
    auth::LIST_USER,
    auth::COPY_USER,
    auth::CREATE_ACL,
    auth::UPDATE_ACL,
    auth::DELETE_ACL,
    auth::GET_ACL,
    auth::LIST_ACL,
    auth::COPY_ACL,
    role::GRANT,
    role::REVOKE,
    unsupported::ROCKS_DBCONFIG_TO_JSON,
    unsupported::CHECK_ROCKSDB_CQ_WRITE_PROGRESS,
    timer::SWITCH_ENGINE,
    lite::BROKER_INFO,
    lite::PARENT_INFO,
    lite::TOPIC_INFO,
    lite::CLIENT_INFO,
    lite::GROUP_INFO,
    lite::TRIGGER_DISPATCH,
    consumer_info::OFFSETS,
    bundle::COMMAND,
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commons_cli::Need;

    /// Commands and their options, recorded from RocketMQ 5.5.0.
    const RECORDED: &str = include_str!("../../../../golden/mqadmin/options.tsv");

    /// Whether RocketMQ's command list includes it.
    fn is_listed(command: &Command) -> bool {
        !is_old(command)
            && ![bundle::COMMAND.name, role::GRANT.name, role::REVOKE.name, offset::DELETE.name].contains(&command.name)
    }

    #[test]
    fn commands_and_options_match_rocketmq() {
        let rows: Vec<Vec<&str>> = RECORDED.lines().skip(1).map(|row| row.split('\t').collect()).collect();
        let mut ours = Vec::new();
        for command in all().filter(|command| is_listed(command)) {
            for option in command.in_usage() {
                let needs = match option.need {
                    Need::Optional => "no",
                    Need::Required => "yes",
                    Need::OneOf(_) => "one-of",
                };
                let value = if option.takes_value { "yes" } else { "no" };
                let short = if option.short.is_empty() { "-".to_owned() } else { option.short.clone() };
                ours.push(format!("{} {short} {} {value} {needs}", command.name, option.long));
            }
        }
        let mut recorded: Vec<String> =
            rows.iter().map(|row| format!("{} {} {} {} {}", row[0], row[2], row[3], row[4], row[5])).collect();
        // RocketMQ 5.3.3 did not declare that these need one of the two options.
        let is_relaxed = |row: &&mut String| row.starts_with("getBrokerConfig ") || row.starts_with("getBrokerEpoch ");
        recorded.iter_mut().filter(is_relaxed).for_each(|row| *row = row.replace("one-of", "no"));
        ours.sort();
        recorded.sort();
        let missing: Vec<_> = recorded.iter().filter(|row| !ours.contains(row)).collect();
        let more: Vec<_> = ours.iter().filter(|row| !recorded.contains(row)).collect();
        assert!(missing.is_empty() && more.is_empty(), "not ours: {missing:#?}\nonly ours: {more:#?}");
    }
}
