//! The file with the drained broker groups, next to the KV configuration.
//!
//! A name server works without a writable directory, so a failure here is reported but fails no start and no request.

use std::io;
use std::path::{Path, PathBuf};

use raptormq_config::file::rewrite_secret;
use raptormq_config::{NamesrvSettings, TERMINAL};

use crate::file;
use crate::routes::Drains;

pub(crate) fn load(settings: &NamesrvSettings) -> Drains {
    let path = path(settings);
    let parse = |text: Vec<u8>| Ok(serde_json::from_slice(&text)?);
    file::read(&path).and_then(|text| text.map_or(Ok(Drains::new()), parse)).unwrap_or_else(|error| {
        tracing::warn!(target: TERMINAL, "cannot read {}: {error}; run wipeWritePerm again for each drained broker", path.display());
        Drains::new()
    })
}

pub(crate) fn save(settings: &NamesrvSettings, text: serde_json::Result<Vec<u8>>) {
    let path = path(settings);
    if let Err(error) = text.map_err(io::Error::from).and_then(|text| rewrite_secret(&path, &text)) {
        tracing::warn!(
            target: TERMINAL,
            "cannot save {}: {error}; repeat wipeWritePerm or addWritePerm after this name server restarts",
            path.display()
        );
    }
}

fn path(settings: &NamesrvSettings) -> PathBuf {
    file::sibling(Path::new(&settings.namesrv.kv_config_path), ".drained")
}
