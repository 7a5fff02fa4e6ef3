//! Runs tiered storage for one broker.

/// The settings.
pub struct TierOptions {}
/// What the tier needs to know of its broker.
pub trait Host: Send + Sync {}
/// The state, for metrics and health checks.
pub struct Status {}
/// The tiered storage of one broker.
pub struct Tier {}
