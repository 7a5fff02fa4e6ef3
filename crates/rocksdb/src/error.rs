//! Why a database cannot be read.

use std::io;
use std::path::{Path, PathBuf};

/// Why a database cannot be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum Error {
    /// A file is missing, or the operating system cannot read it.
    #[error("cannot read {}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    /// A file has been changed or truncated.
    #[error("{} is damaged or truncated at offset {offset}: expected {expected}", path.display())]
    Damaged { path: PathBuf, offset: u64, expected: String },
    /// The database lacks writes that its other files refer to.
    #[error("the database {} is incomplete: {missing} is missing", path.display())]
    Incomplete { path: PathBuf, missing: String },
    /// A file uses a feature of RocksDB that RocketMQ does not use, or exceeds a limit.
    #[error("{} has {feature} at offset {offset}, which is not supported", path.display())]
    Unsupported { path: PathBuf, offset: u64, feature: String },
    /// The database has no column family of this name.
    #[error("the database {} has no column family {family}", path.display())]
    UnknownFamily { path: PathBuf, family: String },
}

impl Error {
    pub(crate) fn io(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Io { path: path.to_owned(), error }
    }

    pub(crate) fn damaged(path: &Path, offset: u64, expected: impl Into<String>) -> Self {
        Problem::expected(expected).at(path, offset)
    }
}

/// An error of a decoder, which does not know where its bytes are from.
#[derive(Debug)]
pub(crate) enum Problem {
    Expected(String),
    Unsupported(String),
}

impl Problem {
    pub(crate) fn expected(what: impl Into<String>) -> Self {
        Self::Expected(what.into())
    }

    pub(crate) fn unsupported(feature: impl Into<String>) -> Self {
        Self::Unsupported(feature.into())
    }

    pub(crate) fn at(self, path: &Path, offset: u64) -> Error {
        let path = path.to_owned();
        match self {
            Self::Expected(expected) => Error::Damaged { path, offset, expected },
            Self::Unsupported(feature) => Error::Unsupported { path, offset, feature },
        }
    }
}
