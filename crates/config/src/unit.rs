//! The parser for durations and sizes, such as `30d`, `365 days` or `10MiB`, in keys and attributes.

const SECOND_MS: i64 = 1000;
const MINUTE_MS: i64 = 60 * SECOND_MS;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;

/// Suffixes of durations, in milliseconds. There is no month, because it has no fixed length.
const DURATIONS: &[(&[&str], i64)] = &[
    (&["ms", "millis", "millisecond", "milliseconds"], 1),
    (&["s", "sec", "secs", "second", "seconds"], SECOND_MS),
    (&["m", "min", "mins", "minute", "minutes"], MINUTE_MS),
    (&["h", "hr", "hrs", "hour", "hours", "小时"], HOUR_MS),
    (&["d", "day", "days", "天"], DAY_MS),
    (&["w", "week", "weeks"], 7 * DAY_MS),
    (&["y", "year", "years"], 365 * DAY_MS),
];

/// Suffixes of sizes, in bytes. All are powers of 1024, as in the JVM's options and RocketMQ's "4 MB" per message.
const SIZES: &[(&[&str], i64)] = &[
    (&["b", "byte", "bytes"], 1),
    (&["k", "kb", "ki", "kib"], 1 << 10),
    (&["m", "mb", "mi", "mib"], 1 << 20),
    (&["g", "gb", "gi", "gib"], 1 << 30),
    (&["t", "tb", "ti", "tib"], 1 << 40),
];

/// What a plain number counts in a key or an attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A duration in milliseconds.
    Milliseconds,
    /// A duration in seconds.
    Seconds,
    /// A duration in minutes.
    Minutes,
    /// A duration in hours.
    Hours,
    /// A size in bytes.
    Bytes,
}

impl Unit {
    /// Parses a plain number of this unit, or a number with a suffix. Returns `None` unless the text is a whole number
    /// of this unit: nothing is rounded.
    pub fn parse(self, text: &str) -> Option<i64> {
        let (number, suffix) = split(text);
        if suffix.is_empty() {
            return number.parse().ok();
        }
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits = format!("{whole}{fraction}");
        // Much of the world reads `1.000` as a thousand.
        if whole.is_empty() || fraction.len() > 2 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let amount = digits.parse::<i128>().ok()?.checked_mul(self.scale_of(suffix)?.into())?;
        let divisor = i128::from(self.scale()) * 10_i128.pow(fraction.len() as u32);
        (amount % divisor == 0).then(|| i64::try_from(amount / divisor).ok())?
    }

    /// How many of this unit a suffix stands for, if that is a whole number.
    pub(crate) fn count_in(self, suffix: &str) -> Option<i64> {
        self.scale_of(suffix).filter(|scale| scale % self.scale() == 0).map(|scale| scale / self.scale())
    }

    /// The unit's name and an example with a suffix, to follow the description of a number in an error message.
    pub(crate) fn expected(self) -> &'static str {
        match self {
            Unit::Milliseconds => "(milliseconds), or a duration such as 30s",
            Unit::Seconds => "(seconds), or a duration such as 5min",
            Unit::Minutes => "(minutes), or a duration such as 12h",
            Unit::Hours => "(hours), or a duration such as 30d",
            Unit::Bytes => "(bytes), or a size such as 4MiB",
        }
    }

    /// This unit in milliseconds or bytes.
    fn scale(self) -> i64 {
        match self {
            Unit::Milliseconds | Unit::Bytes => 1,
            Unit::Seconds => SECOND_MS,
            Unit::Minutes => MINUTE_MS,
            Unit::Hours => HOUR_MS,
        }
    }

    /// A suffix in milliseconds or bytes.
    fn scale_of(self, suffix: &str) -> Option<i64> {
        let suffixes = match (self, suffix) {
            (Unit::Bytes, _) => SIZES,
            // These may mean months.
            (_, "M") | (Unit::Hours, "m") => return None,
            _ => DURATIONS,
        };
        let suffix = suffix.to_lowercase();
        suffixes.iter().find(|(names, _)| names.contains(&&*suffix)).map(|(_, scale)| *scale)
    }
}

/// Splits off the letters at the end of a value.
pub(crate) fn split(text: &str) -> (&str, &str) {
    let (number, suffix) = text.split_at(text.trim_end_matches(char::is_alphabetic).len());
    (number.trim_end(), suffix)
}

/// Rewrites the levels of `messageDelayLevel` that have another suffix than RocketMQ's four in seconds.
pub(crate) fn plain_delay_levels(text: &str) -> String {
    let plain = |level: &str| {
        let (number, suffix) = split(level);
        let is_plain = matches!(suffix, "" | "s" | "m" | "h" | "d") && !number.contains('.');
        Unit::Seconds.parse(level).filter(|_| !is_plain).map_or_else(|| level.to_owned(), |count| format!("{count}s"))
    };
    text.split(' ').map(plain).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suffix_is_converted_exactly_or_not_at_all() {
        for (unit, text, count) in [
            (Unit::Hours, "-1", -1),
            (Unit::Hours, "2y", 17_520),
            (Unit::Hours, "52W", 8736),
            (Unit::Hours, "365 day", 8760),
            (Unit::Hours, "1.5d", 36),
            (Unit::Hours, "120min", 2),
            (Unit::Minutes, "90m", 90),
            (Unit::Milliseconds, "0.25s", 250),
            (Unit::Bytes, "4M", 4 << 20),
            (Unit::Bytes, "10 MiB", 10 << 20),
        ] {
            assert_eq!(unit.parse(text), Some(count), "{text}");
        }
        for text in ["", "d", "90min", "60m", "6M", "1.5", "1.000d", "17,520", "-1d", "1MiB", "9999999999999999999y"] {
            assert_eq!(Unit::Hours.parse(text), None, "{text}");
        }
        assert_eq!((Unit::Bytes.parse("1h"), Unit::Milliseconds.parse("1M")), (None, None));
    }

    #[test]
    fn delay_levels_keep_the_form_that_rocketmq_reads() {
        assert_eq!(plain_delay_levels("1s 2m 5min 1.5h 1w 7 x"), "1s 2m 300s 5400s 604800s 7 x");
    }
}
