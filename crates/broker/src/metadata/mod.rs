//! The tables that the broker persists in `store/config`: [`topics`], [`groups`], [`offsets`] and their [`history`],
//! [`lite_offsets`], [`claims`], [`queue_mappings`], [`request_modes`], [`topic_deletions`] and [`users`]. [`names`], [`retry_topics`], [`attributes`] and [`policy`]
//! define what they may contain, and the [`persister`] reads and writes the files, the history through
//! [`history_files`]. Topics and groups can be many, so they are read through a [`change_feed`] or in [`listings`].
//!
//! Layer: above `base`.

pub(crate) mod attributes;
pub(crate) mod change_feed;
pub(crate) mod claims;
pub(crate) mod file_modes;
pub(crate) mod groups;
pub(crate) mod history;
pub(crate) mod history_files;
pub(crate) mod lineage;
pub(crate) mod listings;
pub(crate) mod lite_offsets;
pub(crate) mod master_state;
pub(crate) mod names;
pub(crate) mod offsets;
mod pair_index;
pub(crate) mod persister;
pub(crate) mod policy;
pub(crate) mod queue_mappings;
pub(crate) mod request_modes;
pub(crate) mod restarted_topics;
pub(crate) mod retry_topics;
pub(crate) mod row_table;
pub(crate) mod standby;
pub(crate) mod topic_deletions;
pub(crate) mod topics;
pub(crate) mod users;
