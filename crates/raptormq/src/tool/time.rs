//! The one syntax of times on the command line.

use std::time::SystemTime;

use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, Zoned, civil};
use raptormq_client::ConsumeFrom;

/// Parses a position in a topic: `first`, `last`, a time or an age.
pub(super) fn position(text: &str) -> Result<ConsumeFrom, String> {
    match text {
        "first" => return Ok(ConsumeFrom::First),
        "last" => return Ok(ConsumeFrom::Last),
        _ => {}
    }
    let moment = text
        .parse::<Timestamp>()
        .or_else(|_| text.parse::<Zoned>().map(|zoned| zoned.timestamp()))
        .or_else(|_| text.parse::<civil::DateTime>()?.to_zoned(TimeZone::system()).map(|zoned| zoned.timestamp()))
        .or_else(|_| Zoned::now().checked_sub(text.parse::<Span>()?.abs()).map(|zoned| zoned.timestamp()));
    let moment =
        moment.map_err(|_| "expected first, last, a time such as 2026-01-31T12:00:00, or an age such as 10m")?;
    Ok(ConsumeFrom::Time(SystemTime::from(moment)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_positions_are_keywords_times_or_ages() {
        assert_eq!(position("first"), Ok(ConsumeFrom::First));
        assert_eq!(position("last"), Ok(ConsumeFrom::Last));
        for text in ["2026-01-31T12:00:00Z", "2026-01-31T12:00:00", "2026-01-31 12:00:00", "10m", "2h 30m", "-1h"] {
            let Ok(ConsumeFrom::Time(time)) = position(text) else { panic!("{text}") };
            assert!(time != SystemTime::UNIX_EPOCH, "{text}");
        }
        assert!(position("yesterday").is_err());
    }
}
