//! The age of a signature. RocketMQ's remoting signatures have no time, so this applies to all others.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

/// How far the time of a signature may be from the verifier's clock. Some gRPC clients send their local time as UTC.
const DISTANCE_MAX_MS: u64 = 24 * 3600 * 1000;

/// The system's time, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> i64 {
    Timestamp::now().as_millisecond()
}

/// Rejects the time of a signature that is more than a day before or after now.
pub(crate) fn check(signed_ms: i64) -> Result<(), String> {
    if signed_ms.abs_diff(now_ms()) <= DISTANCE_MAX_MS {
        return Ok(());
    }
    Err("the signature has expired: its time is more than a day from the server's; correct the clock of the client or \
         of the server"
        .to_owned())
}

/// Reads the form `20260801T101500Z`, or that of RFC 3339, which the Rust client writes. Any other text could be the
/// content of a remoting request, whose signature would then pass for every gRPC call.
///
/// The zone is ignored, like that of the clients that do not send theirs.
pub(crate) fn parse_ms(text: &str) -> Option<i64> {
    let rest = after(text, "00000000T000000").or_else(|| after(text, "0000-00-00T00:00:00"))?;
    let zone = after(rest, ".0").map_or(rest, |rest| rest.trim_start_matches(|digit: char| digit.is_ascii_digit()));
    if !["Z", "", "+00:00", "-00:00", "+0000", "-0000"].iter().any(|pattern| after(zone, pattern) == Some("")) {
        return None;
    }

    let mut digits = text.bytes().filter(u8::is_ascii_digit).map(|digit| (digit - b'0').cast_signed());
    let mut pair = || Some(10 * digits.next()? + digits.next()?);
    let year = 100 * i16::from(pair()?) + i16::from(pair()?);
    let time = DateTime::new(year, pair()?, pair()?, pair()?, pair()?, pair()?, 0).ok()?;
    Some(Offset::UTC.to_timestamp(time).ok()?.as_millisecond())
}

/// The rest of `text` after a pattern in which `0` stands for a digit.
#[inline(always)]
fn after<'t>(text: &'t str, pattern: &str) -> Option<&'t str> {
    let (start, rest) = text.split_at_checked(pattern.len())?;
    let fits = |(byte, wanted): (u8, u8)| if wanted == b'0' { byte.is_ascii_digit() } else { byte == wanted };
    start.bytes().zip(pattern.bytes()).all(fits).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dates_of_all_official_clients_are_dates_and_nothing_longer_is() {
        for date in ["20260801T101500Z", "2026-08-01T10:15:00Z", "2026-08-01T10:15:00.123456789+08:00"] {
            assert_eq!(parse_ms(date), Some(1_785_579_300_000), "{date}");
            assert_eq!(parse_ms(&format!("{date}admin")), None, "{date}");
            assert_eq!(parse_ms(&format!("admin{date}")), None, "{date}");
        }
        for other in ["admin", "20260801", "20260801T10150€", "2026-08-01T10:15:00.Z", "99999999T999999Z"] {
            assert_eq!(parse_ms(other), None, "{other}");
        }
    }

    #[test]
    fn every_time_zone_passes_and_more_than_a_day_does_not() {
        for (hours, is_valid) in [(0, true), (14, true), (-23, true), (25, false), (-25, false)] {
            assert_eq!(check(now_ms() + hours * 3_600_000).is_ok(), is_valid, "{hours}");
        }
        assert!(check(i64::MIN).is_err());
    }
}
