//! The times at which a message may have been sent, according to its id.

use std::ops::RangeInclusive;

use raptormq_protocol::collections::DynSort;

/// The start of 2021, from which the ids of gRPC clients count seconds.
const GRPC_EPOCH_MS: i64 = 1_609_459_200_000;
/// Time zones differ from UTC by these multiples of half an hour, with few exceptions.
const ZONES: RangeInclusive<i64> = -24..=28;
const ZONE_STEP_MS: i64 = 30 * 60 * 1000;
const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// The possible times within about `range_ms`, in ascending order; none if `key` is not a message id.
///
/// The id of a remoting client has the milliseconds since the start of the month, but neither the month nor the
/// client's time zone.
pub(super) fn send_times(key: &str, range_ms: RangeInclusive<i64>) -> Vec<i64> {
    if !key.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Vec::new();
    }
    let number_at = |at: usize| i64::from_str_radix(&key[at..at + 8], 16).expect("these are eight hexadecimal digits");
    match key.len() {
        34 => vec![GRPC_EPOCH_MS + number_at(18) * 1000],
        32 | 56 => {
            let since_month_ms = number_at(key.len() - 12);
            let in_zones = |month_ms| ZONES.map(move |zone| month_ms - zone * ZONE_STEP_MS + since_month_ms);
            let mut times: Vec<i64> = month_starts(range_ms).flat_map(in_zones).collect();
            times.dyn_sort();
            times
        }
        _ => Vec::new(),
    }
}

/// The starts of the months in UTC that overlap the range in some time zone. Until 2100, every fourth year is a leap year.
fn month_starts(range_ms: RangeInclusive<i64>) -> impl Iterator<Item = i64> {
    let days =
        (1970..2100).flat_map(|year| [31, 28 + i64::from(year % 4 == 0), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]);
    let starts = days.scan(0, |start_ms, days| Some(std::mem::replace(start_ms, *start_ms + days * DAY_MS)));
    starts.filter(move |start_ms| start_ms + 32 * DAY_MS >= *range_ms.start() && start_ms - DAY_MS <= *range_ms.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-03-01 in UTC.
    const MARCH_MS: i64 = 1_772_323_200_000;

    #[test]
    fn a_remoting_id_is_dated_in_any_time_zone() {
        for (zone_minutes, since_month_ms) in [(8 * 60, 1000), (330, 15 * DAY_MS), (-8 * 60, 31 * DAY_MS - 1)] {
            let sent_ms = MARCH_MS - zone_minutes * 60_000 + since_month_ms;
            let id = format!("C0000202330030946E09{since_month_ms:08X}0002");
            assert!(send_times(&id, sent_ms..=sent_ms).contains(&sent_ms), "{id}");
        }
    }

    #[test]
    fn a_grpc_id_has_one_time_and_other_keys_have_none() {
        assert_eq!(send_times("0156F7E71C361B21BC00015180000000FF", 0..=0), [GRPC_EPOCH_MS + DAY_MS]);
        assert!(send_times("order-17", 0..=0).is_empty() && send_times(&"Ä".repeat(16), 0..=0).is_empty());
    }
}
