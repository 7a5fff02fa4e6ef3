//! For RaptorMQ's own crates and tests. Any release may change this module.

use crate::Tier;
use crate::bucket::Bucket;
pub use crate::service::Wait;

/// Makes the tier read its catalog and, at a master, upload without waiting for the upload interval. The result tells
/// whether that has ended, successfully or not.
pub fn request_round(tier: &Tier) -> impl Fn() -> bool {
    tier.request_round()
}

/// Whether this broker cannot use its bucket until an operator acts. Does not block.
pub fn is_unusable(tier: &Tier) -> bool {
    tier.is_unusable()
}

/// At a master: the wait that [`end_wait`] would end, if there is one. Sends no request.
pub fn wait(tier: &Tier) -> Option<Wait> {
    tier.wait()
}

/// Accepts the loss of the present [`wait`], for one takeover in this term, if it is still this one.
pub fn end_wait(tier: &Tier, loss: &str) {
    tier.end_wait(loss);
}

/// Whether this master's store was restored from the bucket of one that has turned out to be running.
pub fn has_running_original(tier: &Tier) -> bool {
    tier.has_running_original()
}

/// Before [`Tier::start`] on a restored store: reports that its original has been found running by other means.
pub fn note_running_original(tier: &Tier) {
    tier.note_running_original();
}

/// Ends the threads of a closed bucket, and waits for the file operations that they have begun.
pub fn join_threads(bucket: &Bucket) {
    // The caller may be a task, which must not drop a runtime.
    std::thread::scope(|scope| {
        scope.spawn(|| bucket.join_threads());
    });
}
