//! Counts requests by their kind.

use parking_lot::Mutex;

use crate::ErrorKind;

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Reads an object or a range of it.
    Get,
    /// Reads an object's length and time.
    Head,
    /// Writes an object.
    Put,
    /// Writes an object unless it exists.
    Create,
    /// Deletes an object.
    Delete,
    /// Lists a directory.
    List,
}

impl Operation {
    pub(super) const ALL: [Operation; 6] =
        [Operation::Get, Operation::Head, Operation::Put, Operation::Create, Operation::Delete, Operation::List];

    /// The name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Operation::Get => "get",
            Operation::Head => "head",
            Operation::Put => "put",
            Operation::Create => "create",
            Operation::Delete => "delete",
            Operation::List => "list",
        }
    }
}

/// The statistics of one kind of request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Finished requests. Retries and the further pages of a listing are not counted.
    pub requests: u64,
    /// Bytes of objects that were read or written.
    pub bytes: u64,
    /// Failed requests. Finding that an object is missing, or exists already, is not a failure.
    pub errors: u64,
}

#[derive(Default)]
pub(super) struct Counters(Mutex<[Counts; Operation::ALL.len()]>);

impl Counters {
    pub(super) fn get(&self, operation: Operation) -> Counts {
        self.0.lock()[operation as usize]
    }

    pub(super) fn add_request(&self, operation: Operation, error: Option<ErrorKind>) {
        let counts = &mut self.0.lock()[operation as usize];
        counts.requests += 1;
        counts.errors += u64::from(!matches!(error, None | Some(ErrorKind::NotFound | ErrorKind::AlreadyExists)));
    }

    pub(super) fn add_bytes(&self, operation: Operation, bytes: u64) {
        self.0.lock()[operation as usize].bytes += bytes;
    }
}
