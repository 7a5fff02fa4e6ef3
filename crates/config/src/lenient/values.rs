//! Readings of invalid values: the safest one where safety depends on the key, otherwise the only plausible one.

use std::ops::RangeInclusive;

use crate::rate_limits::{GroupThresholds, RateLimits, valid_entries};
use crate::unit::{self, Unit};
use crate::{Key, Networks, Properties, Value, deletion, networks};

/// Java's `Integer.MAX_VALUE`, the usual way to write "no limit".
const UNLIMITED: i64 = i32::MAX as i64;

/// Keys that describe the files of a store. RocketMQ wrote them with the default, so no other reading fits.
const LAYOUT: [&str; 10] = [
    "mappedFileSizeCommitLog",
    "mappedFileSizeConsumeQueue",
    "mappedFileSizeConsumeQueueExt",
    "mapperFileSizeBatchConsumeQueue",
    "mappedFileSizeTimerLog",
    "maxHashSlotNum",
    "maxIndexNum",
    "reviveQueueNum",
    "timerPrecisionMs",
    "timerRollWindowSlot",
];

/// Keys for which a lower value deletes messages sooner, with their defaults. RocketMQ used the default, so a reading
/// below it would delete what RocketMQ has kept.
const RETENTION: [(&str, i64); 5] = [
    ("tieredStoreFileReservedTime", 72),
    ("fileReservedTime", 72),
    ("diskMaxUsedSpaceRatio", 75),
    ("diskSpaceCleanForciblyRatio", 85),
    ("diskSpaceWarningLevelRatio", 90),
];

/// Addresses to listen on. Their defaults are reachable from other machines.
const LISTENERS: [&str; 3] = ["bindAddress", "haBindAddress", "metricsPromExporterHost"];

/// Switches of access control, which are on unless their value clearly turns them off. An empty value does not: a
/// template leaves one for a variable that is not set.
const ACCESS_CONTROL: [&str; 4] = ["aclEnable", "authenticationEnabled", "authorizationEnabled", "enableACL"];

/// Like access control, these are on unless their value clearly turns them off.
const SAFEGUARDS: [&str; 3] = ["allAckInSyncStateSet", "tieredStoreReadOnly", "tls.client.authServer"];

/// Other protections, which are on unless their value is empty or clearly turns them off.
const PROTECTIONS: [&str; 5] =
    ["checkCRCOnRecover", "tls.client.verifyHostname", "tls.enable", "tls.server.authClient", "useTLS"];

/// Switches that only `true` turns on, as in RocketMQ, because they risk data or can prevent the service.
const HAZARDS: [&str; 10] = [
    "cleanFileForciblyEnable",
    "enableControllerInNamesrv",
    "enableControllerMode",
    "enableElectUncleanMaster",
    "enableTopicReserveTime",
    "ignoreUnsupportedStoreData",
    "readUnCommitted",
    "skipPreOnline",
    "tieredStoreDeleteFileEnable",
    "tieredStoreDeleteUnuploaded",
];

const YES: [&str; 9] = ["true", "ture", "t", "yes", "y", "on", "1", "enable", "enabled"];
const NO: [&str; 11] = ["false", "flase", "fasle", "f", "no", "n", "off", "0", "disable", "disabled", "none"];

/// Whether the file has a `brokerId` that only a slave can have.
pub(super) fn has_slave_id(file: &Properties) -> bool {
    file.get("brokerId").and_then(whole).is_some_and(|id| id > 0)
}

/// A value that its key does not accept.
pub(super) struct Invalid<'a> {
    pub(super) key: &'a Key,
    pub(super) text: &'a str,
    /// The key's declared range, if it has one.
    pub(super) range: Option<RangeInclusive<i64>>,
    /// The file that the value is in.
    pub(super) file: &'a Properties,
}

impl Invalid<'_> {
    /// The text to use instead, or `None` if the value has no reading.
    pub(super) fn reading(&self) -> Option<String> {
        match self.key.kind {
            _ if LAYOUT.contains(&self.key.name) => None,
            _ if self.key.name == "deleteWhen" => delete_when(self.text),
            <bool as Value>::TYPE => {
                let is_on = self.boolean();
                let is_guess = !is_on && !NO.contains(&&*self.folded());
                (!is_guess || deletion::find(self.key.name).is_none()).then(|| is_on.to_string())
            }
            <i64 as Value>::TYPE => self.number().map(|number| number.to_string()),
            // One mistake must not lift the limits of all other names.
            _ if self.key.name.ends_with("RateLimits") => valid_entries::<RateLimits>(self.text),
            <GroupThresholds as Value>::TYPE => valid_entries::<GroupThresholds>(self.text),
            <Networks as Value>::TYPE => networks::valid_entries(self.text),
            _ if self.key.flags.is_address => {
                let first = self.text.split([' ', '\t', '#']).next().filter(is_address);
                first.or(LISTENERS.contains(&self.key.name).then_some("127.0.0.1")).map(Into::into)
            }
            _ => self.word().map(Into::into),
        }
    }

    /// The value's letters and digits, in lower case.
    fn folded(&self) -> String {
        self.text.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
    }

    fn boolean(&self) -> bool {
        let word = self.folded();
        let is_off = NO.contains(&&*word);
        match self.key.name {
            name if ACCESS_CONTROL.contains(&name) || SAFEGUARDS.contains(&name) => !is_off,
            name if PROTECTIONS.contains(&name) => !is_off && !self.text.is_empty(),
            name if HAZARDS.contains(&name) => false,
            // Without DLedger, each member of the group would be a master.
            "enableDLegerCommitLog" => !is_off && !self.file.get("dLegerPeers").unwrap_or_default().trim().is_empty(),
            _ => YES.contains(&&*word),
        }
    }

    fn number(&self) -> Option<i64> {
        let name = self.key.name;
        let number = match name {
            "fileReservedTime" | "tieredStoreFileReservedTime" => hours(self.text)?,
            // Every value above the default leaves less room for messages.
            "replicasPerDiskPartition" => return None,
            _ if name.ends_with("Ratio") => percent(self.text)?,
            _ => whole(self.text)?,
        };
        let number = match name {
            "fileReservedTime" | "tieredStoreFileReservedTime" if !(0..=UNLIMITED).contains(&number) => UNLIMITED,
            // Netty turns an idle timeout of 0 off.
            _ if name.ends_with("MaxIdleTimeSeconds") && number <= 0 => UNLIMITED,
            // RocketMQ tests single bits.
            "brokerPermission" => number & 7,
            // A number below the range usually means "off" or "no limit", which the minimum is furthest from.
            _ => self.range.as_ref().map_or(number, |range| number.min(*range.end())),
        };
        match RETENTION.iter().find(|(key, _)| *key == name) {
            // This may be meant to turn the deletion off.
            Some(_) if number <= 0 && name.ends_with("Ratio") => None,
            Some((_, default)) => Some(number.max(*default)),
            None => Some(number),
        }
    }

    fn word(&self) -> Option<&'static str> {
        let word = self.folded();
        let has = |parts: &[&str]| parts.iter().any(|part| word.contains(part));
        let has_slave_id = || has_slave_id(self.file);
        // The rest of the line may be a remark that mentions the other role.
        let begins_with_master = ["master", "syncmaster", "asyncmaster"].iter().any(|role| word.starts_with(role));
        Some(match self.key.name {
            "brokerRole" if has(&["slav", "salve"]) && (!begins_with_master || has_slave_id()) => "SLAVE",
            "brokerRole" if word.starts_with("sy") => "SYNC_MASTER",
            // As a master, it would take the place of the real one.
            "brokerRole" if !has(&["master", "async"]) && has_slave_id() => "SLAVE",
            _ if word.is_empty() => return None,
            "tieredStorageLevel" if NO.contains(&&*word) => "DISABLE",
            "tieredStoreAddressingStyle" if word.starts_with("path") => "PATH",
            "tieredStoreAddressingStyle" if word.starts_with("virtual") => "VIRTUAL_HOSTED",
            "flushDiskType" if word.starts_with('a') => "ASYNC_FLUSH",
            "flushDiskType" => "SYNC_FLUSH",
            "tls.server.mode" | "haTlsMode" if NO.contains(&&*word) => "disabled",
            "tls.server.mode" | "haTlsMode" if word.starts_with("perm") => "permissive",
            "tls.server.mode" | "haTlsMode" => "enforcing",
            "tls.server.need.client.auth" if NO.contains(&&*word) => "none",
            "tls.server.need.client.auth" if word.starts_with("opt") => "optional",
            "tls.server.need.client.auth" => "require",
            _ => return None,
        })
    }
}

fn is_address(word: &&str) -> bool {
    !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]%".contains(c))
}

/// Reads a whole number as source code or YAML has it: `95.0`, `1e6`, `1_000`, `4096L;` or `4 * 1024`.
fn whole(text: &str) -> Option<i64> {
    let factor = |text: &str| {
        let digits = text.trim().trim_end_matches(['L', 'l']).replace('_', "");
        // The conversion saturates.
        let decimal = || f64::read(&digits).filter(|number| number.fract() == 0.0).map(|number| number as i64);
        digits.parse().ok().or_else(decimal)
    };
    let mut factors = text.trim_end_matches([';', ',']).split('*');
    factors.try_fold(1_i64, |product, text| Some(product.saturating_mul(factor(text)?)))
}

/// Reads `95%`, `95.5` or `0.95`.
fn percent(text: &str) -> Option<i64> {
    let number = f64::read(text.trim_end_matches(['%', ';', ',']).trim())?;
    let is_fraction = number <= 1.0 && text.contains('.') && !text.contains('%');
    Some(if is_fraction { (number * 100.0).round() } else { number } as i64)
}

/// Reads hours whose number [`Unit::parse`] rejects, such as `2*7d` or `-1h`.
fn hours(text: &str) -> Option<i64> {
    match unit::split(text) {
        // The dot may separate thousands.
        (number, _) if number.split_once('.').is_some_and(|(_, digits)| digits.len() == 3) => None,
        (number, "" | "l" | "L") => whole(number),
        (number, suffix) => Some(whole(number)?.saturating_mul(Unit::Hours.count_in(suffix)?)),
    }
}

/// The default of a key in hours, if the text has a suffix and means less than that.
pub(super) fn raised_to_default(key: &str, text: &str) -> Option<i64> {
    let (_, default) = RETENTION.iter().find(|(name, _)| *name == key && name.ends_with("ReservedTime"))?;
    (text.parse::<i64>().is_err() && Unit::Hours.parse(text)? < *default).then_some(*default)
}

/// Reads hours of the day such as `04:00;16点`.
fn delete_when(text: &str) -> Option<String> {
    let hour = |item| {
        let suffixes = [":00:00", ":00", ".0", "点"];
        suffixes.iter().find_map(|suffix| str::strip_suffix(item, suffix)).unwrap_or(item)
    };
    let hours: Vec<&str> = text.split(';').map(str::trim).filter(|item| !item.is_empty()).map(hour).collect();
    (!hours.contains(&"")).then(|| hours.join(";"))
}
