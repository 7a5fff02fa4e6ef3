//! Lets a slave copy only the topics or groups that have changed. The master's response to each change waits for the
//! slave's copy, so that copy must be quick.
//!
//! The slave adds fields to the requests for the whole tables (21, 201), so the same permissions apply. RocketMQ ignores
//! these fields.

use raptormq_protocol::body::DataVersion;
use raptormq_protocol::change_log::Delta;
use raptormq_protocol::command::Command;
use raptormq_protocol::header::FieldValue;
use raptormq_remoting::{Request, Response};

use super::peer::{Malformed, TIMEOUT};
use crate::base::failure::Failure;
use crate::core::Core;
use crate::metadata::change_feed::{Revision, Tracked};

/// In a response: names the master's process and the table's revision. The next request repeats it.
const CURSOR_FIELD: &str = "changeCursor";
/// In a response that has only the changes: the names of the removed entries.
const REMOVED_FIELD: &str = "removedNames";
/// The maximum number of changes in a response. If there are more, the whole table is sent, in pages.
const COUNT_MAX: u64 = 200;

/// At a slave: the master's cursor and version of the last copy.
#[derive(Default)]
pub(super) struct Cursor(Option<(String, DataVersion)>);

impl Cursor {
    /// Makes a request ask for the changes since the last copy. If the table has changed at this slave, its `version`
    /// differs from the copied version, and the request asks for the whole table.
    pub(super) fn add_to(&self, request: Request, version: DataVersion) -> Request {
        let cursor = match &self.0 {
            Some((cursor, copied)) if *copied == version => cursor.as_str(),
            _ => "none",
        };
        request.field(CURSOR_FIELD, cursor)
    }

    /// Stores the cursor of a response. Returns the removed names if the response has only the changes.
    pub(super) fn advance(
        &mut self,
        response: &Response,
        version: DataVersion,
    ) -> Result<Option<Vec<String>>, Malformed> {
        let removed = response.fields.get(REMOVED_FIELD).map(serde_json::from_str).transpose();
        let removed = removed.map_err(|error| Malformed::JsonField { field: REMOVED_FIELD, error })?;

        self.0 = response.fields.get(CURSOR_FIELD).map(|cursor| (cursor.to_owned(), version));
        Ok(removed)
    }
}

/// At a master: the changes after the request's cursor; `None` if the whole table must be sent.
pub(crate) fn requested<T: Tracked>(
    core: &Core,
    request: &Command<'_>,
    table: &T,
) -> Option<(Delta<T::Content>, Revision)> {
    let cursor = request.fields.get(CURSOR_FIELD)?;
    let (process, old): (u64, Revision) = serde_json::from_str(cursor).ok()?;
    if process != core.members.copy_requests.first {
        return None;
    }

    let (delta, new) = table.changes_since(old)?;
    if new.change_count - old.change_count > COUNT_MAX {
        return None;
    }
    Some((delta, new))
}

/// Makes a slave's request wait for a running deletion, so that the slave lacks no topic whose data is still here. The
/// wait ends with the slave's own timeout, which frees the thread.
pub(crate) fn settle_topics(core: &Core, request: &Command<'_>) -> Result<(), Failure> {
    let is_from_slave = request.fields.get(CURSOR_FIELD).is_some();
    if is_from_slave && !core.topics.deletion_ends_within(TIMEOUT) {
        return Err(Failure::topic_being_deleted());
    }
    Ok(())
}

/// The part of a table that a response contains.
pub(crate) enum Extent {
    /// A page, with the name and value of the field for the table's size.
    Page(&'static str, usize),
    /// The changes, with the removed names.
    Changes(Vec<String>),
}

impl Extent {
    pub(crate) fn write(
        &self,
        core: &Core,
        request: &Command<'_>,
        revision: Revision,
        field: &mut dyn FnMut(&str, FieldValue<'_>),
    ) {
        match self {
            Extent::Page(name, total) => field(name, FieldValue::Integer(*total as i64)),
            Extent::Changes(removed) => field(REMOVED_FIELD, FieldValue::Text(&serde_json::json!(removed).to_string())),
        }

        if request.fields.get(CURSOR_FIELD).is_some() {
            let cursor = serde_json::json!([core.members.copy_requests.first, revision]);
            field(CURSOR_FIELD, FieldValue::Text(&cursor.to_string()));
        }
    }
}
