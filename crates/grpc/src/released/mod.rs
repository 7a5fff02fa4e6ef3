//! The types that 0.2.0 exported. They are exhaustive, so `generated.rs` is never generated again.

#[allow(clippy::duplicate_mod, reason = "the same shorthands, for other types")]
#[path = "../fields.rs"]
mod fields;

#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
mod generated {
    include!("generated.rs");
}

pub use self::fields::*;
pub use self::generated::*;
