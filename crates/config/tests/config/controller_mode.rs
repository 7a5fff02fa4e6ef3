//! The files of controllers, of name servers that contain one, and of their brokers.

use raptormq_config::{BrokerSettings, ControllerSettings, Environment, NamesrvSettings, Properties};

use crate::edited_files::read;

const BROKER: &str = "enableControllerMode=true\ncontrollerAddr=a:9878\n";
const PEERS: &str = "controllerDLegerPeers = n0-a:9878;n1-b:9878\ncontrollerDLegerSelfId = n0\n";

fn write(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    file
}

fn controller(text: &str) -> (ControllerSettings, Vec<String>) {
    let mut settings = ControllerSettings::new(&Environment::example());
    let (file, mut warnings) = settings.read(write(text).path()).unwrap();
    warnings.extend(settings.load(&file).unwrap().lines().map(str::to_owned));
    (settings, warnings)
}

fn namesrv(text: &str) -> (NamesrvSettings, Vec<String>) {
    let mut settings = NamesrvSettings::new(&Environment::example());
    let (file, mut warnings) = settings.read(write(text).path()).unwrap();
    warnings.extend(settings.load(&file).unwrap().lines().map(str::to_owned));
    (settings, warnings)
}

#[test]
fn a_controller_reads_odd_values_alone_and_in_a_name_server() {
    for (text, key, expected, warning_count) in [
        ("controllerType=JRAFT", "controllerType", "jRaft", 1),
        (&format!("{PEERS}controllerType=jraft"), "controllerType", "DLedger", 1),
        ("controllerType=\"jRaft\" # new", "controllerType", "jRaft", 0),
        ("enableElectUncleanMaster=yes", "enableElectUncleanMaster", "false", 1),
        ("controllerDLegerPeers=n0-a:1, n1-b:1;", "controllerDLegerPeers", "n0-a:1;n1-b:1", 0),
        ("controllerDLegerPeers=n0-a:1;n0-a:1", "controllerDLegerPeers", "n0-a:1", 1),
        ("jRaftInitConf=a:1; b:1", "jRaftInitConf", "a:1,b:1", 0),
        ("metricsPromExporterPort=${PORT}", "metricsPromExporterPort", "5557", 1),
    ] {
        let (embedding, embedded_warnings) = namesrv(&format!("enableControllerInNamesrv=true\n{text}"));
        for (settings, warnings) in [controller(text), (embedding.embedded_controller().unwrap(), embedded_warnings)] {
            assert!(settings.pairs().contains(&(key, expected.to_owned())), "{text}");
            assert_eq!(warnings.len(), warning_count, "{text}: {warnings:?}");
        }
    }
}

#[test]
fn a_name_server_and_its_controller_share_a_file_without_warnings() {
    let license = "<!--\n  Licensed under the terms\n  http://example.org/terms\n  -->\n";
    let own = "enableControllerInNamesrv = true\nscanNotActiveBrokerInterval=100\nbindAddress=127.0.0.1\n";
    let (settings, warnings) = namesrv(&format!("{license}{own}{PEERS}"));
    assert_eq!(warnings, [""; 0]);
    let embedded = settings.embedded_controller().unwrap();
    assert_eq!((&*embedded.controller.controller_dleger_self_id, &*embedded.server.bind_address), ("n0", "127.0.0.1"));
    assert!(settings.printed().contains(&("controllerDLegerSelfId", "n0".to_owned())));

    let warnings = namesrv(&format!("{license}{own}controllerDLedgerGroup=g")).1;
    assert!(
        warnings.concat().contains("ignored: controllerDLedgerGroup in line 8 (did you mean controllerDLegerGroup?")
    );
    let (settings, warnings) = namesrv(PEERS);
    assert!(settings.embedded_controller().is_none() && warnings.concat().contains("controllerDLegerPeers"));
}

#[test]
fn a_controller_in_a_name_server_has_its_credentials_by_default() {
    for (line, expected) in [("", "of the name server"), ("controllerWriteCredentials=its own", "its own")] {
        let text = format!("enableControllerInNamesrv=true\nnamesrvWriteCredentials=of the name server\n{line}");
        let embedded = namesrv(&text).0.embedded_controller().unwrap();
        assert_eq!(&*embedded.controller.controller_write_credentials, expected);
    }
}

#[test]
fn a_broker_leaves_its_role_and_id_to_the_controller() {
    let home = tempfile::tempdir().unwrap();
    for lines in ["brokerId=-1\nbrokerRole=SLAVE", "brokerRole=slave", "brokerId=3\nbrokerRole=SYNC_MASTER"] {
        let (mut settings, warnings) = read(home.path(), format!("{BROKER}{lines}")).unwrap();
        assert_eq!((settings.broker.broker_id, &*warnings), (-1, ""), "{lines}");
        for change in [("brokerRole", "ASYNC_MASTER"), ("brokerId", "0")] {
            let error = settings.update(&Properties::from_pairs("the request", [change])).unwrap_err();
            assert!(error.to_string().contains("electMaster"), "{error}");
        }
    }
    let (settings, warnings) = read(home.path(), format!("{BROKER}enableSlaveActingMaster=true")).unwrap();
    assert!(!settings.broker.enable_slave_acting_master && warnings.contains("is ignored: in controller mode"));
}

#[test]
fn only_a_clear_value_stops_a_master_from_waiting_for_its_slaves() {
    let home = tempfile::tempdir().unwrap();
    for (value, expected) in [("", true), ("${ACK}", true), ("off", false)] {
        let settings = read(home.path(), format!("{BROKER}allAckInSyncStateSet={value}")).unwrap().0;
        assert_eq!(settings.store.all_ack_in_sync_state_set, expected, "{value}");
    }
}

#[test]
fn a_broker_needs_the_addresses_of_its_controllers() {
    let home = tempfile::tempdir().unwrap();
    for line in ["", "controllerAddr=", "controllerAddr=a:1;b"] {
        let error = read(home.path(), format!("enableControllerMode=true\n{line}")).unwrap_err();
        assert!(error.contains("controllerAddr=") && error.contains("host:port"), "{error}");
    }
    assert!(read(home.path(), "controllerAddr=b").is_ok());
}

#[test]
fn a_broker_has_safe_defaults_unless_the_keys_are_set() {
    let home = tempfile::tempdir().unwrap();
    let values = |BrokerSettings { broker, store, .. }: &BrokerSettings| {
        (
            store.all_ack_in_sync_state_set,
            broker.controller_heart_beat_timeout_mills,
            store.ha_max_time_slave_not_catchup,
        )
    };
    let rocketmqs = "allAckInSyncStateSet=false\ncontrollerHeartBeatTimeoutMills=10000\nhaMaxTimeSlaveNotCatchup=15000";
    for text in ["", &format!("{BROKER}{rocketmqs}")] {
        assert_eq!(values(&read(home.path(), text).unwrap().0), (false, 10_000, 15_000), "{text}");
    }
    let mut settings = read(home.path(), format!("{BROKER}slaveTimeout=4000")).unwrap().0;
    assert_eq!(values(&settings), (true, 3000, 2000));
    settings.update(&Properties::parse("the request".as_ref(), rocketmqs.as_bytes()).unwrap()).unwrap();
    settings.settle().unwrap();
    assert_eq!(values(&settings), (false, 10_000, 15_000));
}
