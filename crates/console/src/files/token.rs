//! The file `token`, with which other accounts of this machine can use a console without a login.

use std::path::Path;

use crate::login;

const BYTES_MAX: u64 = 256;

/// The saved token, or else a new one. If that cannot be saved, it lasts until the console stops.
pub(crate) fn load_or_create(directory: &Path) -> String {
    let path = directory.join("token");
    let saved = String::from_utf8(super::read(&path, BYTES_MAX).unwrap_or_default()).unwrap_or_default();
    if login::is_token(saved.trim()) {
        return saved.trim().to_owned();
    }

    let token = login::token();
    if let Err(error) = super::replace(&path, format!("{token}\n").as_bytes()) {
        tracing::warn!("{error}; the console's link changes at its next start");
    }
    token
}
