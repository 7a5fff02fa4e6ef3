//! Tools that run without a broker.

pub mod check;
pub mod import;
pub mod restore;
mod target;

pub use target::Target;
