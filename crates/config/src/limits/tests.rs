//! Every key of every server, with values at and beyond its limits.

use std::collections::BTreeSet;

use super::Limit;
use crate::key::AnyFamily;
use crate::lenient::repair;
use crate::{
    BrokerSettings, ControllerSettings, Environment, Key, NamesrvSettings, Properties, ProxySettings,
    adjustment_notices,
};

#[derive(Clone)]
enum Server {
    Broker(Box<BrokerSettings>),
    Namesrv(Box<NamesrvSettings>),
    Controller(Box<ControllerSettings>),
    Proxy(Box<ProxySettings>),
}

impl Server {
    fn families(&mut self) -> Vec<&mut dyn AnyFamily> {
        match self {
            Server::Broker(settings) => settings.families_mut().into(),
            Server::Namesrv(settings) => settings.families_mut().into(),
            Server::Controller(settings) => settings.families_mut().into(),
            Server::Proxy(settings) => settings.families_mut().into(),
        }
    }

    /// The effective value and the warnings of a start with one key.
    fn start_with(mut self, key: &str, value: &str) -> (String, String) {
        let mut file = Properties::from_pairs("file", [(key, value)]);
        let mut warnings = repair(&mut file, &mut self.clone().families());
        let loaded = match &mut self {
            Server::Broker(settings) => settings.load(&file),
            Server::Namesrv(settings) => settings.load(&file),
            Server::Controller(settings) => settings.load(&file),
            Server::Proxy(settings) => settings.load(&file),
        };
        warnings.extend(loaded.unwrap().lines().map(str::to_owned));
        if let Server::Broker(settings) = &mut self {
            settings.apply_limits();
            warnings.extend(settings.adjustment_warnings());
        }

        let effective = self.families().iter().find_map(|family| family.text_of(key)).unwrap();
        (effective, warnings.join("\n"))
    }
}

/// Values at and beyond the bounds of a key's type, range and limit.
fn values_to_try(family: &dyn AnyFamily, key: &Key) -> BTreeSet<String> {
    let words: &[&str] = match key.kind {
        "number" => &["many"],
        "boolean" => &["true", "false", "perhaps"],
        "decimal" => &["-1.0", "0.0", "1.0", "2.0", "inf"],
        _ => &["x"],
    };
    let mut values: BTreeSet<String> = words.iter().map(|word| (*word).to_owned()).collect();
    if key.kind != "number" {
        return values;
    }

    let mut bounds: Vec<i128> =
        vec![0, u16::MAX.into(), i32::MAX.into(), u32::MAX.into(), i64::MAX.into(), u64::MAX.into()];
    if let Some(range) = family.range_of(key.name) {
        bounds.extend([*range.start(), *range.end()].map(i128::from));
    }
    for (_, limit) in family.limits().iter().filter(|(name, _)| *name == key.name) {
        match *limit {
            Limit::AtLeast(bound) | Limit::AtMost(bound) | Limit::MultipleOf(bound) => bounds.push(bound.into()),
            Limit::Between(min, max) | Limit::BetweenOrMax(min, max) => bounds.extend([min, max].map(i128::from)),
            Limit::Steps(steps) => bounds.extend(steps.iter().copied().map(i128::from)),
            Limit::Words(_) | Limit::LengthAtLeast(_) => panic!("{} is a number", key.name),
        }
    }
    for bound in bounds {
        values.extend((bound - 1..=bound + 1).map(|number| number.to_string()));
    }
    values
}

fn check_key(server: &Server, family: &dyn AnyFamily, key: &Key) {
    let name = key.name;
    for written in values_to_try(family, key) {
        let (effective, warnings) = server.clone().start_with(name, &written);
        let case = format!("{name}={written} became {effective}: {warnings}");
        if effective == written {
            assert!(!warnings.contains(&format!(" {name}={written} is ")), "{case}");
        } else {
            let shown = if effective.is_empty() && warnings.contains("read as empty") { "empty" } else { &effective };
            let names_outcome = warnings.contains(&format!(" {shown}; expected")) || warnings.contains("is suspended");
            assert!(warnings.contains(&format!("{name}={written} is ")) && names_outcome, "{case}");
        }

        if let Some(range) = family.range_of(name) {
            assert!(effective.parse().is_ok_and(|number: i64| range.contains(&number)), "{case}");
        }
        for (_, limit) in family.limits().iter().filter(|(limited, _)| *limited == name) {
            assert_eq!(limit.effective(&effective), effective, "{case}");
        }
    }
}

#[test]
fn every_value_takes_effect_as_written_or_the_start_says_what_applies() {
    let environment = Environment::default();
    for server in [
        Server::Broker(BrokerSettings::new(&environment).into()),
        Server::Namesrv(NamesrvSettings::new(&environment).into()),
        Server::Controller(ControllerSettings::new(&environment).into()),
        Server::Proxy(ProxySettings::new(&environment).into()),
    ] {
        for family in server.clone().families() {
            for key in family.keys() {
                check_key(&server, family, key);
            }
        }
    }
}

fn broker(text: &str) -> BrokerSettings {
    let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    let mut settings = BrokerSettings::new(&Environment::default());
    settings.load(&Properties::from_pairs("file", pairs)).unwrap();
    settings.settle().unwrap();
    settings
}

#[test]
fn no_default_is_adjusted() {
    assert_eq!(broker("").adjustments.0, []);
}

#[test]
fn the_effective_value_is_listed() {
    let controlled = "enableControllerMode=true controllerAddr=a:1 controllerHeartBeatTimeoutMills=3000";
    for (others, key, written, effective) in [
        ("diskSpaceCleanForciblyRatio=85", "diskSpaceWarningLevelRatio", "98", "98"),
        ("diskSpaceCleanForciblyRatio=85", "diskSpaceWarningLevelRatio", "99", "98"),
        ("diskSpaceWarningLevelRatio=98", "diskSpaceCleanForciblyRatio", "85", "85"),
        ("", "diskSpaceCleanForciblyRatio", "100", "89"),
        ("diskSpaceWarningLevelRatio=98", "diskSpaceCleanForciblyRatio", "95", "95"),
        ("diskSpaceWarningLevelRatio=60", "diskSpaceCleanForciblyRatio", "80", "60"),
        ("diskSpaceWarningLevelRatio=60 storePathCommitLog=/a,/b", "diskSpaceCleanForciblyRatio", "80", "80"),
        ("", "timerPrecisionMs", "499", "200"),
        ("", "timerRollWindowSlot", "1", "604740"),
        ("", "mappedFileSizeConsumeQueue", "41", "60"),
        ("", "defaultMessageRequestMode", "PUSH", "PULL"),
        ("", "popCkStayBufferTime", "6000", "5000"),
        ("enableDLegerCommitLog=true", "haSendHeartbeatInterval", "1000", "100"),
        ("fetchNameSrvAddrByDnsLookup=true", "updateNameServerAddrPeriod", "60000", "10000"),
        (controlled, "brokerHeartbeatInterval", "2000", "1000"),
    ] {
        let settings = broker(&format!("{others} {key}={written}"));
        assert!(settings.pairs().contains(&(key, effective.to_owned())), "{key}={written}");
        assert_eq!(settings.adjustment_warnings().len(), usize::from(written != effective), "{key}={written}");
    }
}

#[test]
fn no_disk_limits_delete_earlier_than_those_of_rocketmq_5() {
    let defaults = broker("");
    for rejection in 1..=100_u32 {
        for deletion in 1..=100_u32 {
            let mut settings = defaults.clone();
            settings.store.disk_space_warning_level_ratio = rejection;
            settings.store.disk_space_clean_forcibly_ratio = deletion;
            settings.apply_limits();

            let earliest = deletion.clamp(30, 85).min(rejection.clamp(35, 90));
            let allowed = earliest..=settings.store.disk_space_warning_level_ratio;
            assert!(allowed.contains(&settings.store.disk_space_clean_forcibly_ratio), "{rejection} {deletion}");
        }
    }
}

#[test]
fn an_unset_limit_of_forced_deletion_follows_the_limit_for_sends() {
    let mut settings = broker("");
    for (rejection, deletion, warning_count) in [("98", 93, 1), ("91", 86, 1), ("90", 85, 0), ("88", 85, 0)] {
        settings.update(&Properties::from_pairs("the request", [("diskSpaceWarningLevelRatio", rejection)])).unwrap();
        settings.settle().unwrap();

        assert_eq!(settings.store.disk_space_clean_forcibly_ratio, deletion, "{rejection}");
        assert_eq!(settings.adjustment_warnings().len(), warning_count, "{rejection}");
    }
}

#[test]
fn a_written_value_returns_when_its_limit_is_raised() {
    let mut settings = broker("diskSpaceCleanForciblyRatio=95");
    for (rejection, deletion, notice_count) in [("50", 50, 1), ("98", 95, 0)] {
        let before = settings.clone();
        let changes = Properties::from_pairs("the request", [("diskSpaceWarningLevelRatio", rejection)]);
        settings.update(&changes).unwrap();
        settings.settle().unwrap();
        assert_eq!(settings.store.disk_space_clean_forcibly_ratio, deletion);
        assert_eq!(adjustment_notices(&before, &settings, &changes).len(), notice_count);
    }
}
