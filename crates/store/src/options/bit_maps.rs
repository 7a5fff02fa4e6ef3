//! The hook through which the broker's filters reach the extensions of queues.

use std::fmt::Debug;

/// Computes the bit map of filters that match a message, for its queue's extension. Called once per message, under the
/// dispatch lock.
pub trait BitMaps: Debug + Send + Sync {
    /// Fills the empty `map` for a message with this topic and these properties. Leaving it empty means no bit map.
    fn fill(&self, topic: &str, properties: &str, map: &mut Vec<u8>);
}
