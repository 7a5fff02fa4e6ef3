//! Writes the tables' files on the persister thread, and loads those that consist of rows.

use serde_json::Value;

use super::declaration::{CustomFile, Declaration, File};
use super::rows::{self, Rows};
use super::{State, TABLES, consumers};
use crate::metadata::persister::{KeptError, Persister, Schedule, Table};
use crate::metadata::row_table::RowFile;

/// Reads the files of rows without applying them, so that a damaged file stops the start before anything changes.
pub(crate) fn check<C>(persister: &Persister<C>) -> Result<(), KeptError> {
    for (id, _) in row_files() {
        read(persister, id)?;
    }
    Ok(())
}

/// Fills the tables that have a file of rows. A missing file has no rows.
pub(crate) fn load(state: State<'_>) -> Result<(), KeptError> {
    let persister = &state.core.persister;
    for (id, table) in row_files() {
        let rows = read(persister, id)?;
        (table.rows().apply)(state, &rows).map_err(|error| persister.damaged(id, &error))?;
    }

    consumers::load_locks(state);
    state.consumers.clients.await_recorded_members();
    Ok(())
}

fn read<C>(persister: &Persister<C>, id: Table) -> Result<Rows, KeptError> {
    let RowFile(values) = persister.load_logged::<RowFile<Value>>(id)?;
    rows::encode(values).map_err(|error| persister.damaged(id, &error))
}

fn row_files() -> impl Iterator<Item = (Table, &'static Declaration)> {
    TABLES.iter().filter_map(|table| match table.file {
        File::Rows(id) | File::LoggedRows(id, _) => Some((id, table)),
        _ => None,
    })
}

/// The files that the persister writes, in order.
pub(crate) fn schedules() -> Vec<Schedule> {
    TABLES.iter().filter_map(schedule).collect()
}

fn schedule(table: &Declaration) -> Option<Schedule> {
    match &table.file {
        File::Rows(id) => Some(Schedule { table: *id, interval: Some(|all| all.offsets), is_written_at_stop: false }),
        File::LoggedRows(id, _) => Some(Schedule { table: *id, interval: None, is_written_at_stop: false }),
        File::Custom(file) => Some(Schedule {
            table: file.id,
            interval: file.periodic.as_ref().map(|periodic| periodic.interval),
            is_written_at_stop: file.is_written_at_stop,
        }),
        File::With(..) | File::Own(_) => None,
    }
}

fn find(id: Table) -> &'static Declaration {
    let table = TABLES.iter().find(|table| schedule(table).is_some_and(|schedule| schedule.table == id));
    table.unwrap_or_else(|| panic!("no table declares the file {}", id.file_name()))
}

/// Whether a periodic file may have to be written.
pub(crate) fn take_dirty(state: State<'_>, id: Table) -> bool {
    match &find(id).file {
        File::Custom(file) => file.periodic.as_ref().is_some_and(|periodic| (periodic.take_dirty)(state)),
        _ => true,
    }
}

pub(crate) fn write(state: State<'_>, id: Table) -> Result<(), String> {
    let table = find(id);
    if let File::Custom(CustomFile { write, .. }) | File::LoggedRows(_, write) = &table.file {
        return write(state);
    }

    let text = text_of_rows(state, table).map_err(|error| error.to_string())?;
    state.core.persister.replace_if_changed(id, &text)
}

/// The content of a [`File::Rows`].
pub(super) fn text_of_rows(state: State<'_>, table: &Declaration) -> serde_json::Result<Vec<u8>> {
    let rows = (table.rows().read)(state)?;
    serde_json::to_vec_pretty(&rows)
}
