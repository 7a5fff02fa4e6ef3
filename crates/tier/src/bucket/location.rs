//! Parses the URL of a bucket.

use object_store::path::Path;

use super::directory::Directory;
use crate::{Error, ErrorKind, Result};

/// Where the objects are. `prefix` precedes their names.
pub(super) enum Location {
    S3 { bucket: String, prefix: Path },
    Directory { root: Directory, prefix: Path },
}

impl Location {
    /// An error does not repeat the URL, which may contain credentials.
    pub(super) fn parse(url: &str) -> Result<Location> {
        let invalid = |reason: &str| Error::new(ErrorKind::Misconfigured, format!("invalid tieredStoreUrl: {reason}"));
        if url.contains(['@', '?', '#']) {
            return Err(invalid("it must not contain @, ? or #; credentials belong in the AWS environment variables"));
        }
        let path =
            |text: &str| Path::from_url_path(text).map_err(|_| invalid("a part of its path is empty, `.` or `..`"));
        if let Some(rest) = url.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if !is_name(bucket) {
                return Err(invalid("a bucket's name consists of letters, digits, dots and hyphens"));
            }
            Ok(Location::S3 { bucket: bucket.to_owned(), prefix: path(prefix)? })
        } else if let Some(rest) = url.strip_prefix("file:///") {
            let (root, created) = rest.split_once("//").unwrap_or((rest, ""));
            let (root, created) = (path(root)?, path(created)?);
            let prefix: Path = root.parts().chain(created.parts()).collect();
            Ok(Location::Directory { root: Directory::new(&root, &prefix), prefix })
        } else {
            Err(invalid("expected s3://bucket/prefix or file:///directory"))
        }
    }
}

/// Whether this can be the name of a bucket or a region.
pub(super) fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
}
