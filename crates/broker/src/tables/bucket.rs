//! The files that a master uploads to its bucket, and that a restore puts back into `config/`.

use std::sync::Arc;

use raptormq_tier::metadata::Metadata;
use raptormq_tier::{Error, ErrorKind};

use super::declaration::Bucket;
use super::{State, TABLES, files};
use crate::lite::Lite;
use crate::tiering::MetadataSource;

pub(crate) fn source(lite: Arc<Lite>) -> MetadataSource {
    Box::new(move || metadata(State::new(&lite)))
}

fn metadata(state: State<'_>) -> Result<Metadata, Error> {
    let unknown = |error| Error::new(ErrorKind::Unavailable, format!("cannot find the unacknowledged pops: {error}"));
    let term = state.pops.current.get();
    state.pops.find_earlier().map_err(unknown)?;
    let mut metadata = Metadata::default();
    // Backwards, so that the topics and groups are not older than the offsets that refer to them.
    for table in TABLES.iter().rev() {
        let text = match table.bucket {
            Bucket::Rows => files::text_of_rows(state, table),
            Bucket::File(encode) => encode(state).map_err(|error| error.to_string()),
            Bucket::With(_) | Bucket::No(_) => continue,
        };
        let name = table.file_name().expect("a table in the bucket has a file");
        let text = text.map_err(|error| Error::new(ErrorKind::Local, format!("cannot encode {name}: {error}")))?;
        metadata.files.insert(name.to_owned(), text.into());
    }
    // The cursors that hold back the offsets are dropped with their term.
    if term.is_some_and(|old| state.pops.current.get().is_none_or(|new| !Arc::ptr_eq(&old, &new))) {
        return Err(Error::new(ErrorKind::Unavailable, "the broker's role changed while its offsets were read"));
    }
    Ok(metadata)
}
