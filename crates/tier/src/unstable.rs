//! For RaptorMQ's own crates and tests. Any release may change this module.

use crate::Tier;
use crate::bucket::Bucket;

/// Makes the tier read its catalog and, at a master, upload without waiting for the upload interval. The result tells
/// whether that has ended, successfully or not.
pub fn request_round(tier: &Tier) -> impl Fn() -> bool {
    tier.request_round()
}

/// Whether this broker cannot use its bucket until an operator acts. Does not block.
pub fn is_unusable(tier: &Tier) -> bool {
    tier.is_unusable()
}

/// Ends the threads of a closed bucket, and waits for the file operations that they have begun.
pub fn join_threads(bucket: &Bucket) {
    // The caller may be a task, which must not drop a runtime.
    std::thread::scope(|scope| {
        scope.spawn(|| bucket.join_threads());
    });
}
