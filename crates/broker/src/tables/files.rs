//! Writes the tables' files on the persister thread, and loads those that consist of rows.

use std::collections::BTreeMap;

use serde_json::Value;

use super::declaration::{Declaration, File};
use super::rows::{self, Rows};
use super::{State, TABLES};
use crate::metadata::persister::{KeptError, Persister, Schedule, Table};

/// Reads the files of rows without applying them, so that a start can reject one before it has changed anything.
pub(crate) fn check<C>(persister: &Persister<C>) -> Result<(), KeptError> {
    row_files().try_for_each(|(id, _)| read(persister, id).map(drop))
}

/// Fills the tables that have a file of rows. A missing file has no rows.
pub(crate) fn load(state: State<'_>) -> Result<(), KeptError> {
    let persister = &state.core.persister;
    for (id, table) in row_files() {
        (table.rows().apply)(state, &read(persister, id)?).map_err(|error| persister.damaged(id, &error))?;
    }
    Ok(())
}

fn read<C>(persister: &Persister<C>, id: Table) -> Result<Rows, KeptError> {
    rows::encode(persister.load::<BTreeMap<String, Value>>(id)?).map_err(|error| persister.damaged(id, &error))
}

fn row_files() -> impl Iterator<Item = (Table, &'static Declaration)> {
    TABLES.iter().filter_map(|table| if let File::Rows(id) = table.file { Some((id, table)) } else { None })
}

/// The files that the persister writes, in order.
pub(crate) fn schedules() -> Vec<Schedule> {
    TABLES.iter().filter_map(schedule).collect()
}

fn schedule(table: &Declaration) -> Option<Schedule> {
    match &table.file {
        File::Rows(id) => Some(Schedule { table: *id, interval: Some(|all| all.offsets), is_written_at_stop: false }),
        File::Custom(file) => Some(Schedule {
            table: file.id,
            interval: file.periodic.as_ref().map(|periodic| periodic.interval),
            is_written_at_stop: file.is_written_at_stop,
        }),
        File::With(..) | File::Own(_) | File::No(_) => None,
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
    match find(id) {
        Declaration { file: File::Custom(file), .. } => (file.write)(state),
        table => state.core.persister.replace_if_changed(id, &text_of_rows(state, table)?),
    }
}

/// The content of a [`File::Rows`].
pub(super) fn text_of_rows(state: State<'_>, table: &Declaration) -> Result<Vec<u8>, String> {
    (table.rows().read)(state).and_then(|rows| serde_json::to_vec_pretty(&rows)).map_err(|error| error.to_string())
}
