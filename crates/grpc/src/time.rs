//! Conversions between milliseconds and protobuf's times.

use prost_types::{Duration, Timestamp};

const NANOS_PER_MS: i32 = 1_000_000;

/// Converts milliseconds to a protobuf duration.
pub fn duration(ms: i64) -> Duration {
    Duration { seconds: ms / 1000, nanos: (ms % 1000) as i32 * NANOS_PER_MS }
}

/// Converts milliseconds since the Unix epoch to a protobuf timestamp.
pub fn timestamp(ms: i64) -> Timestamp {
    Timestamp { seconds: ms.div_euclid(1000), nanos: ms.rem_euclid(1000) as i32 * NANOS_PER_MS }
}

/// Converts a protobuf duration to whole milliseconds, saturating on overflow.
pub fn duration_ms(duration: Duration) -> i64 {
    duration.seconds.saturating_mul(1000).saturating_add((duration.nanos / NANOS_PER_MS).into())
}

/// Converts a protobuf timestamp to whole milliseconds since the Unix epoch, saturating on overflow.
pub fn timestamp_ms(Timestamp { seconds, nanos }: Timestamp) -> i64 {
    duration_ms(Duration { seconds, nanos })
}
