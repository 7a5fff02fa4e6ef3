//! The error of every operation. Its text is ready for an operator, and never contains credentials.

use std::io;

/// The result of an operation.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// What the caller can do about it.
    pub kind: ErrorKind,
    message: String,
    is_full: bool,
    loss: Option<Loss>,
}

/// What an operator can give up, so that a master continues despite an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The other master that holds the catalog.
    Writer,
    /// The segments from this log offset on.
    Segments { from: i64 },
    /// The archived messages of the queues that have restarted at offset 0.
    RestartedQueues,
    /// The other bucket, which the last master used.
    MastersBucket,
    /// The comparison with a catalog that cannot be read.
    Comparison,
}

/// The class of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The object does not exist.
    NotFound,
    /// A conditional write found an object.
    AlreadyExists,
    /// A timeout, a connection error or a server error. A write may have taken effect.
    Unavailable,
    /// The URL, the bucket, the credentials or the permissions are wrong.
    Misconfigured,
    /// The prefix belongs to another broker, or holds a different log.
    Foreign,
    /// Another master has taken over the catalog.
    Fenced,
    /// An object has a wrong checksum, an invalid structure or an unknown format version.
    Corrupt,
    /// The local disk failed.
    Local,
}

impl Error {
    /// An error with a complete message.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error { kind, message: message.into(), is_full: false, loss: None }
    }

    /// Marks the error of a write for which the bucket has no space.
    pub(crate) fn with_full(self, is_full: bool) -> Error {
        Error { is_full, ..self }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    pub(crate) fn with_loss(self, loss: Loss) -> Error {
        Error { loss: Some(loss), ..self }
    }

    pub(crate) fn loss(&self) -> Option<Loss> {
        self.loss
    }

    /// Whether it concerns one object, so that a retry would fail again.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self.kind, ErrorKind::Corrupt | ErrorKind::NotFound)
    }

    /// Whether it lasts until an operator acts, unlike an outage.
    pub(crate) fn needs_operator(&self) -> bool {
        matches!(self.kind, ErrorKind::Misconfigured | ErrorKind::Foreign | ErrorKind::Fenced | ErrorKind::Corrupt)
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        io::Error::other(error)
    }
}
