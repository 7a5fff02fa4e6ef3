//! RocketMQ commands for features that RaptorMQ does not have yet. Their options are declared so that help and usage
//! errors match RocketMQ's. Running one reports the missing feature.

use crate::command::{Command, Kind, Opt, Run};

pub(crate) const ADD_BROKER: Command = Command {
    name: "addBroker",
    about: "Start a broker in a broker container",
    kind: Kind::Changes,
    options: &[
        Opt::value("c", "brokerContainerAddr", "The container, host:port").required(),
        Opt::path("b", "brokerConfigPath", "Configuration files of brokers").required(),
    ],
    run: Run::Unsupported("RaptorMQ needs no broker container: run one process for each broker"),
};

pub(crate) const REMOVE_BROKER: Command = Command {
    name: "removeBroker",
    about: "Stop a broker in a broker container",
    kind: Kind::Changes,
    options: &[
        Opt::value("c", "brokerContainerAddr", "The container, host:port").required(),
        Opt::value("b", "brokerIdentity", "The broker: cluster:name:id").required(),
    ],
    run: Run::Unsupported("RaptorMQ needs no broker container: run one process for each broker"),
};

pub(crate) const EXPORT_METADATA_IN_ROCKS_DB: Command = Command {
    name: "exportMetadataInRocksDB",
    about: "Show metadata stored in RocksDB",
    kind: Kind::Shows,
    options: &[
        Opt::path("p", "path", "Data directory").required(),
        Opt::value("t", "configType", "topics or subscriptionGroups").required(),
        Opt::value("j", "jsonEnable", "Whether to print JSON, true or false"),
    ],
    run: Run::Unsupported("RaptorMQ does not have RocksDB yet"),
};

/// Two commands use a different long name for the common `-n` option.
const NAMESERVERS: Opt = Opt::value("n", "nameserverAddr", "Name servers, host:port, separated by ;");

pub(crate) const ROCKS_DBCONFIG_TO_JSON: Command = Command {
    name: "rocksDBConfigToJson",
    about: "Export metadata stored in RocksDB as JSON",
    kind: Kind::Shows,
    options: &[
        Opt::value("t", "configType", "topics or subscriptionGroups"),
        Opt::path("p", "configPath", "Data directory"),
        Opt::path("e", "exportFile", "The file to write to"),
        Opt::value("j", "jsonEnable", "Whether to print JSON, true or false"),
        Opt::value("c", "cluster", "The cluster"),
        Opt::value("b", "brokerAddr", "The broker, host:port"),
        NAMESERVERS,
    ],
    run: Run::Unsupported("RaptorMQ does not have RocksDB yet"),
};

pub(crate) const CHECK_ROCKSDB_CQ_WRITE_PROGRESS: Command = Command {
    name: "checkRocksdbCqWriteProgress",
    about: "Compare queues in files with those in RocksDB",
    kind: Kind::Shows,
    options: &[
        Opt::value("c", "cluster", "The cluster").required(),
        Opt::value("t", "topic", "Name of the topic"),
        Opt::value("cf", "checkFrom", "Start time, in milliseconds since 1970"),
        NAMESERVERS.required(),
    ],
    run: Run::Unsupported("RaptorMQ does not have RocksDB yet"),
};
