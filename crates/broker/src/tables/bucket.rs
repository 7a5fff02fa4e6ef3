//! The files that a master uploads to its bucket, and that a restore puts back into `config/`.

use std::sync::Arc;

use raptormq_tier::metadata::Metadata;
use raptormq_tier::{Error, ErrorKind};

use super::declaration::{Bucket, Declaration};
use super::{State, TABLES, files};
use crate::lite::Lite;
use crate::tiering::MetadataSource;

pub(crate) fn source(lite: Arc<Lite>) -> MetadataSource {
    Box::new(move || metadata(State::new(&lite)))
}

fn metadata(state: State<'_>) -> Result<Metadata, Error> {
    let term = state.pops.current.get();
    if let Err(error) = state.pops.find_earlier() {
        return Err(Error::new(ErrorKind::Unavailable, format!("cannot find the unacknowledged pops: {error}")));
    }

    let mut metadata = Metadata::default();
    // The tables are read backwards, so that the topics and groups are not older than the offsets that refer to them.
    for table in TABLES.iter().rev() {
        let text = match table.bucket {
            Bucket::Rows => files::text_of_rows(state, table).map_err(|error| cannot_encode(table, &error))?,
            Bucket::File(encode) => encode(state).map_err(|error| cannot_encode(table, &error))?,
            Bucket::With(_) | Bucket::No(_) => continue,
        };
        metadata.files.insert(table.file_name().to_owned(), text.into());
    }

    // The cursors that hold back the offsets are dropped with their term.
    if let Some(term) = term
        && state.pops.current.get().is_none_or(|current| !Arc::ptr_eq(&term, &current))
    {
        return Err(Error::new(ErrorKind::Unavailable, "the broker's role changed while its offsets were read"));
    }
    Ok(metadata)
}

fn cannot_encode(table: &Declaration, error: &dyn std::error::Error) -> Error {
    Error::new(ErrorKind::Local, format!("cannot encode {}: {error}", table.file_name()))
}
