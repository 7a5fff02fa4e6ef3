//! Builds [`Missing`] from what the store and the broker know. Nothing here blocks.

use raptormq_controller::Missing;
use raptormq_store::Store;

use crate::{ControlledHost, ControlledOptions, Host};

/// What a store has yet to copy from its group.
pub fn missing_in(store: &Store) -> Missing {
    if !store.awaits_topics() {
        return Missing::NOTHING;
    }

    let awaited = store.awaited_topics();
    let missing = Missing::NOTHING
        .with(Missing::COMPACTED_TOPICS, !awaited.topics.is_empty())
        .with(Missing::QUEUE_ENDS, awaited.is_open)
        .with(Missing::LMQ_ENDS, awaited.lacks_lmq_ends)
        .with(Missing::LITE_BACKLOG, awaited.lacks_lite_backlog);

    // Disabled LMQs are the only other reason for a store to wait. Ask the store again, because its copy may have ended
    // just now.
    missing.with(Missing::DISABLED_LMQS, missing == Missing::NOTHING && store.awaits_topics())
}

/// What a broker lacks in any mode.
pub(crate) fn missing_at(host: &impl Host) -> Missing {
    missing_in(host.store()).with(Missing::UNREADABLE, host.lacks_archive())
}

/// What a broker lacks in addition to [`missing_at`]. Only controllers consider these parts.
pub(crate) fn missing_for_controllers(host: &impl ControlledHost, options: &ControlledOptions) -> Missing {
    let lacks_only_expired = host.store().coverage().is_some_and(|own| own.lacks_only_expired);
    let are_unneeded = options.starts_at_last_file || lacks_only_expired || host.has_deleted_only_consumed();
    Missing::NOTHING
        .with(Missing::BUCKET_URL, host.lacks_bucket_url())
        .with(Missing::MASTER_STATE, host.lacks_master_state())
        .with(Missing::UNNEEDED_FILES, are_unneeded)
}
