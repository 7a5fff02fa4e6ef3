//! Files with invalid values that RocketMQ starts with.

use raptormq_config::{
    BrokerSettings, ControllerSettings, Environment, Family as _, NamesrvSettings, Origin, Properties, ProxyConfig,
    StoreConfig, file,
};

use crate::edited_files::{make_store, read, read_json};

fn value(settings: &BrokerSettings, key: &str) -> String {
    let BrokerSettings { broker, server, store, tls, auth, .. } = settings;
    broker.get(key).or(server.get(key)).or(store.get(key)).or(tls.get(key)).or(auth.get(key)).unwrap()
}

/// Asserts the value of each line's key, and that the one warning names the line and that value.
fn assert_readings(cases: &[(&str, &str)]) {
    let home = tempfile::tempdir().unwrap();
    for (line, expected) in cases {
        let (settings, warnings) = read(home.path(), format!("\n{line}")).unwrap();
        assert_eq!(value(&settings, line.split_once('=').unwrap().0), *expected, "{line}");
        let is_explained = warnings.contains(&format!("b.conf line 2: {line} is "))
            && warnings.contains(&format!(" {expected}; expected "));
        assert!(is_explained && warnings.lines().count() == 1, "{line}: {warnings}");
    }
}

#[test]
fn a_value_that_can_mean_only_one_thing_is_read_so() {
    assert_readings(&[
        ("diskMaxUsedSpaceRatio=95.0", "95"),
        ("diskMaxUsedSpaceRatio=88%", "88"),
        ("diskMaxUsedSpaceRatio=0.95", "95"),
        ("diskMaxUsedSpaceRatio=120", "100"),
        ("maxMessageSize=8 * 1024*1024", "8388608"),
        ("maxMessageSize=2147483647", "1073741824"),
        ("syncFlushTimeout=10_000L;", "10000"),
        ("fileReservedTime=2*7d", "336"),
        ("serverChannelMaxIdleTimeSeconds=0", "2147483647"),
        ("brokerPermission=12", "4"),
        ("traceTopicEnable=yes", "true"),
        ("brokerIP1=10.0.0.1 mine", "10.0.0.1"),
        ("brokerRole=SYNC-MASTER", "SYNC_MASTER"),
        ("flushDiskType=ASYNC", "ASYNC_FLUSH"),
        ("deleteWhen=04:00;16", "04;16"),
    ]);
}

#[test]
fn any_other_value_is_read_as_rocketmq_reads_it() {
    assert_readings(&[
        ("listenPort=${PORT}", "10911"),
        ("listenPort=", "10911"),
        ("maxMessageSize=4Mbit", "4194304"),
        ("maxMessageSize=1,024", "4194304"),
        ("flushIntervalCommitLog=0", "500"),
        ("autoCreateTopicEnable=perhaps", "false"),
        ("brokerRole=MASTER", "ASYNC_MASTER"),
        ("brokerRole=ASYNC_MASTER //or SLAVE", "ASYNC_MASTER"),
        ("brokerIP1=<your address>", "127.0.0.1"),
    ]);
}

#[test]
fn safety_decides_where_it_depends_on_the_value() {
    assert_readings(&[
        ("fileReservedTime=24.0", "72"),
        ("fileReservedTime=-1", "2147483647"),
        ("diskSpaceCleanForciblyRatio=0.5", "85"),
        ("diskSpaceWarningLevelRatio=0.5", "90"),
        ("cleanFileForciblyEnable=off", "false"),
        ("fileReservedTime=1d", "72"),
        ("mappedFileSizeCommitLog=512*1024*1024", "1073741824"),
        ("mappedFileSizeCommitLog=512M", "1073741824"),
        ("flushDiskType=SOMETIMES", "SYNC_FLUSH"),
        ("authenticationEnabled=${AUTH}", "true"),
        ("authenticationEnabled=", "true"),
        ("authenticationEnabled=off", "false"),
        ("bindAddress=<my address>", "127.0.0.1"),
        ("haBindAddress=10.0.0.1; 10.0.0.2", "127.0.0.1"),
        ("tls.server.mode=enforce", "enforcing"),
        ("tls.server.need.client.auth=required", "require"),
        ("enableControllerMode=yes", "false"),
    ]);
}

#[test]
fn durations_and_sizes_may_have_a_suffix() {
    let home = tempfile::tempdir().unwrap();
    for (key, text, expected) in [
        ("fileReservedTime", "2y", "17520"),
        ("fileReservedTime", "365 day # at least", "8760"),
        ("maxMessageSize", "10MiB", "10485760"),
        ("slaveTimeout", "5s", "5000"),
        ("timerMaxDelaySec", "1w", "604800"),
    ] {
        let (settings, warnings) = read(home.path(), format!("{key}={text}")).unwrap();
        assert_eq!((&*value(&settings, key), &*warnings), (expected, ""), "{key}={text}");
    }
}

#[test]
fn a_value_without_a_reading_suspends_deletion() {
    let home = tempfile::tempdir().unwrap();
    for (key, text, expected) in [
        ("fileReservedTime", "17,520", "2147483647"),
        ("fileReservedTime", "10.000", "2147483647"),
        ("fileReservedTime", "6m", "2147483647"),
        ("fileReservedTime", "", "2147483647"),
        ("deleteWhen", "04;24", ""),
        ("diskMaxUsedSpaceRatio", "-1", "100"),
        ("diskSpaceCleanForciblyRatio", "0", "85"),
        ("cleanFileForciblyEnable", "yes", "false"),
        ("replicasPerDiskPartition", "2.0", "1"),
        ("compactionDeleteRetentionMs", "-1", "315360000000"),
    ] {
        let (settings, warnings) = read(home.path(), format!("{key}={text}")).unwrap();
        assert_eq!((&*value(&settings, key), settings.value_origin(key)), (expected, Origin::Invalid), "{key}={text}");
        assert!(warnings.contains(&format!("b.conf line 1: {key}={text} is invalid, so ")), "{warnings}");
        assert_eq!(settings.suspended_deletions().collect::<Vec<_>>(), [warnings]);
    }
}

#[test]
fn an_invalid_entry_does_not_lift_the_other_limits_of_its_list() {
    let home = tempfile::tempdir().unwrap();
    for (key, text, expected) in [
        (
            "topicRateLimits",
            "A:sendBytes=10MB;B:sendBytes=1Mbit;C:sendMessages=5",
            "A:sendBytes=10485760;C:sendMessages=5",
        ),
        ("groupRateLimits", "g:consumeMessages=1;g:consumeMessages=2;none", "g:consumeMessages=1"),
        ("coldReadGroupThresholds", "*:5;g:1KiB;h", "g:1024"),
    ] {
        let (settings, warnings) = read(home.path(), format!("{key}={text}")).unwrap();
        assert_eq!(value(&settings, key), expected);
        assert!(warnings.contains(&format!("{key}={text} is read as {expected}; expected ")), "{warnings}");
    }
}

#[test]
fn unusable_combinations_are_resolved_with_a_warning() {
    let home = tempfile::tempdir().unwrap();
    let group = "enableDLegerCommitLog=true\nbrokerName=b\ndLegerPeers=n0-a:1;n1-b:1\n";
    let named = format!("{group}dLegerGroup=g\n");
    for (text, key, expected, warning) in [
        ("authorizationEnabled=true", "authenticationEnabled", "true", "implies authenticationEnabled=true"),
        (
            "authenticationEnabled=true\nauthenticationProvider=com.acme.Ldap",
            "authenticationProvider",
            "",
            "Java classes",
        ),
        ("storeType=defaultRocksDB", "storeType", "default", "storeType=defaultRocksDB is ignored"),
        ("brokerRole=${ROLE}\nbrokerId=2", "brokerId", "2", "brokerRole=${ROLE} is read as SLAVE"),
        ("brokerRole=\nbrokerId=2", "brokerId", "2", "brokerRole= is read as SLAVE"),
        ("brokerRole=slave\nbrokerId=0", "brokerId", "1", "implies brokerId=1"),
        (&named.replace("=true", "=${ON}"), "enableDLegerCommitLog", "true", "is read as true"),
        ("enableDLegerCommitLog=yes\ndLegerPeers=", "enableDLegerCommitLog", "false", "is read as false"),
        (group, "dLegerGroup", "b", "implies dLegerGroup=b"),
        (&format!("{named}enableSlaveActingMaster=true"), "enableSlaveActingMaster", "false", "is ignored"),
        (&format!("{named}preferredLeaderId=n1;n7"), "preferredLeaderId", "n1", "is read as n1;"),
        (&named.replace("n1-b", "n0-a"), "dLegerPeers", "n0-a:1", "must appear once"),
    ] {
        let (settings, warnings) = read(home.path(), text).unwrap();
        assert_eq!(value(&settings, key), expected, "{text}");
        assert!(warnings.contains(warning) && warnings.lines().count() == 1, "{text}: {warnings}");
    }
    assert_eq!(read(home.path(), "brokerRole=SLAVE").unwrap_err(), "Slave's brokerId must be > 0");
}

#[test]
fn no_value_of_any_key_prevents_loading() {
    let (home, settings) = (tempfile::tempdir().unwrap(), BrokerSettings::new(&Environment::default()));
    for odd in ["", "-1", "0", "1.5", "é x", "\"", "1e999", "99999999999999999999*9"] {
        let path = home.path().join("b.conf");
        let write = |pairs: Vec<(&str, String)>| {
            std::fs::write(&path, pairs.iter().map(|(key, _)| format!("{key}={odd}\n")).collect::<String>()).unwrap();
        };
        write(settings.pairs());
        settings.clone().load(&settings.read(&path).unwrap().0).unwrap();
        let mut namesrv = NamesrvSettings::new(&Environment::default());
        write(namesrv.pairs());
        namesrv.load(&namesrv.read(&path).unwrap().0).unwrap();
        let mut controller = ControllerSettings::new(&Environment::default());
        write(controller.pairs());
        controller.load(&controller.read(&path).unwrap().0).unwrap();
        let keys = ProxyConfig::KEYS.iter().filter(|key| key.name != "proxyMode");
        let json: String = keys.map(|key| format!("{}: '{odd}',", key.name)).collect();
        read_json(format!("{{{json}}}")).unwrap();
    }
}

#[test]
fn an_existing_store_keeps_its_file_size_under_an_invalid_one() {
    let home = tempfile::tempdir().unwrap();
    make_store(&home.path().join("store"), "{}");
    file::rewrite(&home.path().join("store/commitlog/00000000000000000000"), &[1; 8192]).unwrap();
    let (settings, _) = read(home.path(), "mappedFileSizeCommitLog=4*1024").unwrap();
    assert_eq!(settings.store.mapped_file_size_commit_log, 8192);
}

#[test]
fn a_change_at_runtime_stays_strict() {
    let changes = Properties::from_pairs("the request", [("diskMaxUsedSpaceRatio", "95.0")]);
    assert!(BrokerSettings::new(&Environment::default()).update(&changes).is_err());
    assert!(StoreConfig::default().apply(&changes).is_err());
}

#[test]
fn a_proxy_adds_the_default_port_to_an_ipv6_name_server() {
    let (settings, _) = read_json(br#"{"namesrvAddr": "[fd00::1];[fd00::2]:5;fd00::3:5"}"#).unwrap();
    assert_eq!(settings.proxy.namesrv_addr, "[fd00::1]:9876;[fd00::2]:5;fd00::3:5");
}

#[test]
fn a_proxy_starts_with_what_its_json_parser_accepts_in_rocketmq() {
    let json = b"{ // \xd7\xa2\xca\xcd\n, \"traceOn\": 1,, \"grpcServerPort\": 18081.0, \"namesrvAddr\": \"a;b:1\"}";
    let (settings, warnings) = read_json(json).unwrap();
    let proxy = settings.proxy;
    assert_eq!((proxy.trace_on, proxy.grpc_server_port, &*proxy.namesrv_addr), (true, 18081, "a:9876;b:1"));
    assert_eq!(warnings.lines().filter(|line| line.contains("line 2: ")).count(), 3, "{warnings}");
}

#[test]
fn slave_read_enable_is_listed_as_a_boolean_and_unset_by_an_empty_value() {
    let home = tempfile::tempdir().unwrap();
    let key = "slaveReadEnable";
    let is_listed = |settings: &BrokerSettings, text: &str| {
        let pair = (key, (text == "true").to_string());
        settings.origin(key).is_none() == text.is_empty()
            && [settings.pairs(), settings.printed(false)].iter().all(|pairs| pairs.contains(&pair))
    };
    for written in ["", "false", "true"] {
        let (mut settings, warnings) = read(home.path(), format!("{key}={written}")).unwrap();
        assert!(is_listed(&settings, written) && warnings.is_empty(), "{written}: {warnings}");
        for changed in ["", "false", "", "true"] {
            settings.update(&Properties::from_pairs("the request", [(key, changed)])).unwrap();
            assert!(is_listed(&settings, changed), "from {written} to {changed}");
        }
    }
}
