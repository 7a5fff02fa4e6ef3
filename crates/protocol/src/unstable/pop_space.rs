//! Lets a proxy reserve memory before a broker takes messages for it.
//!
//! A pop names the size of the records that it accepts. If its messages need more, the broker takes none, and responds
//! with POLLING_TIMEOUT and a [`remark`]. RocketMQ, and RaptorMQ up to 0.4.0, ignore the field.

/// The field of a pop or a lite pop with that size.
pub const FIELD: &str = "reservedBytes";
/// Part of the wire protocol.
const REMARK_PREFIX: &str = "the messages need more space; pop again with reservedBytes=";

/// The remark that asks for more space.
pub fn remark(needed_bytes: usize) -> String {
    format!("{REMARK_PREFIX}{needed_bytes}")
}

/// The size in a [`remark`]; `None` for any other text.
pub fn needed_bytes(remark: &str) -> Option<usize> {
    remark.strip_prefix(REMARK_PREFIX)?.parse().ok()
}
