//! Where the backlogs begin that are older than a replica's commit log, as pages of GET_TABLE_ROWS.
//!
//! Consumers move on between two pages. That is harmless, because a replica repeats the comparison.

use std::collections::BTreeSet;
use std::ops::Bound;

use raptormq_store::Lack;
use serde::{Deserialize, Serialize};

use super::error::Unavailable;
use crate::core::Core;
use crate::core::backlog::{BacklogStarts, Space};

/// A page gets no further topic once it has this many queues.
const PAGE_QUEUES: usize = 16_384;

/// What a replica asks.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Question {
    /// Where its commit log begins.
    pub(crate) log_start: i64,
    /// The space that backlogs may take on its disk, if the master must consider that.
    pub(crate) space: Option<Space>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BacklogPage {
    /// The backlogs that begin before this log offset are listed. It includes the replica's first file, if it can.
    pub(crate) log_end: i64,
    pub(crate) starts: BacklogStarts,
    /// The topics of which this broker has yet to copy a part itself.
    pub(crate) awaited: BTreeSet<String>,
    /// The topics of which it had yet to copy a part when it measured `starts`.
    pub(crate) unmeasured: BTreeSet<String>,
    pub(crate) is_last: bool,
}

/// The page of topics that follows the name `after`. Reads only memory.
pub(super) fn page(core: &Core, question: Question, after: &str) -> Result<BacklogPage, Unavailable> {
    // The replicas share the bucket, so they need only the side logs from before it was turned on.
    let has_bucket = core.store.has_archive();
    let awaited = core.store.awaited_topics();
    let awaits_backlog = awaited.topics.values().any(|lack| *lack == Lack::Backlog);
    if has_bucket && !awaits_backlog && core.store.backlog_logs().is_empty() {
        return Ok(BacklogPage { is_last: true, log_end: question.log_start, ..BacklogPage::default() });
    }
    if let Some(space) = question.space {
        core.backlogs.note_member_space(space);
    }

    let wanted_end = question.log_start.saturating_add(core.store.log_file_bytes() as i64);
    if awaited.is_open {
        return Err(Unavailable::UnknownBacklogs);
    }

    let survey = core.backlogs.survey.load_full();
    let measurable_end = wanted_end.min(core.store.log_last_file_start());
    if survey.as_ref().is_none_or(|survey| survey.log_end < measurable_end || survey.unmeasured.is_none()) {
        core.backlogs.request_survey();
    }
    let Some(survey) = survey.filter(|survey| survey.is_authoritative && survey.log_end >= question.log_start) else {
        return Err(Unavailable::UnknownBacklogs);
    };
    let Some(unmeasured) = survey.unmeasured.clone() else { return Err(Unavailable::UnknownBacklogs) };

    let awaited = awaited.topics.into_iter().filter(|(_, lack)| *lack == Lack::Backlog).map(|(topic, _)| topic);
    let log_end = wanted_end.min(survey.log_end);
    let mut page =
        BacklogPage { log_end, starts: BacklogStarts::new(), awaited: awaited.collect(), unmeasured, is_last: true };
    let mut queue_count = 0;
    for (topic, starts) in survey.starts.range::<str, _>((Bound::Excluded(after), Bound::Unbounded)) {
        if queue_count >= PAGE_QUEUES {
            page.is_last = false;
            break;
        }

        let mut starts = starts.clone();
        starts.retain(|_, start| start.log_offset < log_end && (!has_bucket || start.archived_from.is_some()));
        if !starts.is_empty() {
            queue_count += starts.len();
            page.starts.insert(topic.clone(), starts);
        }
    }
    Ok(page)
}
