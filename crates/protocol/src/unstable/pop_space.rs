//! Lets a proxy reserve memory before a broker takes messages for it.
//!
//! A pop names the size of the records that it accepts. If its messages need more, the broker takes none, and responds
//! with POLLING_TIMEOUT and [`NEEDED_FIELD`]. RocketMQ, and RaptorMQ up to 0.4.0, ignore the size.

/// The field of a pop or a lite pop with that size.
pub const FIELD: &str = "reservedBytes";
/// The field of the response with the size that the next pop should name.
pub const NEEDED_FIELD: &str = "neededBytes";
