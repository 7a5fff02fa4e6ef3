//! What each table must declare. Nothing has a default, so a new table cannot overlook a mechanism.
#![cfg_attr(not(test), expect(dead_code, reason = "only the manual's matrix reads the reasons and descriptions"))]

use std::time::Duration;

use raptormq_controller::BoxFuture;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json::JsonError;

use super::peer::{Link, Master};
use super::polling::Session;
use super::rows::RowAccess;
use super::{CopyError, State};
use crate::metadata::persister::{Intervals, Table};

/// The declaration of one table. In each field, a variant `With` names another table that is handled together with
/// this table, and a variant `No` gives the reason why the mechanism does not apply.
pub(crate) struct Declaration {
    /// The table's name in the journal and in GET_TABLE_ROWS, which must never change.
    pub(crate) name: &'static str,
    pub(crate) file: File,
    pub(crate) journal: Journal,
    pub(crate) polling: Polling,
    pub(crate) bucket: Bucket,
    pub(crate) topic_deleted: OnDeletion<str>,
    pub(crate) group_deleted: OnDeletion<DeletedGroup>,
}

/// How a table survives a restart.
pub(crate) enum File {
    /// This file contains the table's rows, and is loaded at the start. Changed rows are written when the persister is
    /// told of a change, periodically, and at the stop.
    Rows(Table),
    /// Like [`File::Rows`], for a table with many rows. The persister is told of each change, and the function writes it
    /// to the file or its change log.
    LoggedRows(Table, fn(State<'_>) -> Result<(), String>),
    /// A file in a format of its own, from which the table is built at the start.
    Custom(CustomFile),
    /// The file with this name is written together with that of another table.
    With(&'static str, &'static str),
    /// The table writes this file itself, on another thread than the persister's.
    Own(&'static str),
}

pub(crate) struct CustomFile {
    pub(crate) id: Table,
    pub(crate) write: fn(State<'_>) -> Result<(), String>,
    /// `None` if the persister is told of each change.
    pub(crate) periodic: Option<Periodic>,
    /// Whether the file is written at the stop even if the table has not changed.
    pub(crate) is_written_at_stop: bool,
}

pub(crate) struct Periodic {
    pub(crate) interval: fn(&Intervals) -> Duration,
    /// Whether the table has changed since the last call.
    pub(crate) take_dirty: fn(State<'_>) -> bool,
}

/// How a table reaches the other members of a group with elections.
pub(crate) enum Journal {
    Rows(RowAccess),
    /// The journal's second queue, which has no snapshots.
    LiteQueue,
    No(&'static str),
}

/// Copies a table once.
pub(crate) type Copier = for<'a> fn(Master<'a>, &'a mut Session) -> BoxFuture<'a, Result<(), CopyError>>;

/// How a slave copies a table from a master that writes no journal.
pub(crate) enum Polling {
    /// With GET_TABLE_ROWS, if the master supports it. Any account that may read the offsets can read these rows.
    Rows,
    /// With the table's own function, which sends this request.
    Request(RequestCode, Copier),
    /// In a loop with its own interval, which a failure to copy other tables does not hold up.
    Task(RequestCode, for<'a> fn(&'a dyn Link) -> BoxFuture<'a, ()>),
    With(&'static str),
    No(&'static str),
}

/// How a table reaches a store that is restored from the bucket.
pub(crate) enum Bucket {
    /// As the table's [`File::Rows`].
    Rows,
    /// As the table's file, with this content.
    File(fn(State<'_>) -> Result<Vec<u8>, JsonError>),
    With(&'static str),
    No(&'static str),
}

/// What happens to a table when a topic or a group is deleted.
pub(crate) enum OnDeletion<T: ?Sized> {
    /// The description of a change, and the idempotent function that makes it.
    Change(&'static str, fn(State<'_>, &T)),
    With(&'static str),
    /// The deletion itself changes the table, as described, before it visits the other tables.
    Primary(&'static str),
    /// The table keeps its rows, for this reason.
    Keep(&'static str),
    /// The table has no rows about such a name.
    Unrelated,
}

pub(crate) struct DeletedGroup {
    pub(crate) name: String,
    /// The request's `cleanOffset`.
    pub(crate) with_offsets: bool,
    /// Whether the group consumed lite topics.
    pub(crate) was_bound: bool,
}

impl Declaration {
    /// The table as rows, for a mechanism that it has declared as `Rows`.
    pub(crate) fn rows(&self) -> &RowAccess {
        let Journal::Rows(access) = &self.journal else { panic!("the table {} has no rows", self.name) };
        access
    }

    pub(crate) fn file_name(&self) -> &'static str {
        match self.file {
            File::Rows(id) | File::LoggedRows(id, _) | File::Custom(CustomFile { id, .. }) => id.file_name(),
            File::With(name, _) | File::Own(name) => name,
        }
    }
}

impl<T: ?Sized> OnDeletion<T> {
    pub(super) fn run(&self, state: State<'_>, deleted: &T) {
        if let OnDeletion::Change(_, change) = self {
            change(state, deleted);
        }
    }
}
