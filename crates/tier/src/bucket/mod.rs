//! The object store, below one prefix.

use std::future::Future;
use std::ops::Range;

use bytes::Bytes;

use crate::Result;

/// Where the bucket is. Credentials come from the environment.
#[derive(Clone, Debug, Default)]
pub struct BucketOptions {
    /// `s3://bucket/prefix` or `file:///directory`.
    pub url: String,
    /// The address of a server other than AWS.
    pub endpoint: Option<String>,
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The name below the prefix.
    pub name: String,
    /// Its length.
    pub bytes: u64,
    /// When it was written, by the server's clock.
    pub modified_ms: i64,
}

/// A handle to the objects below one prefix. Clones share one connection pool and runtime.
#[derive(Clone)]
pub struct Bucket {}

impl Bucket {
    /// Validates the options. Sends no request.
    pub fn open(_options: &BucketOptions) -> Result<Bucket> { todo!() }
    /// An empty bucket in memory, for tests.
    pub fn in_memory() -> Bucket { todo!() }
    /// The URL, for messages.
    pub fn url(&self) -> &str { todo!() }
    /// Runs requests to completion. Must not be called on a runtime's thread.
    pub fn block_on<T>(&self, _requests: impl Future<Output = T>) -> T { todo!() }
    /// Runs requests in the background.
    pub fn spawn(&self, _requests: impl Future<Output = ()> + Send + 'static) { todo!() }
    /// Fails all requests in flight, and all later ones.
    pub fn close(&self) { todo!() }
    /// Reads a whole object of at most `bytes_max`.
    pub async fn get(&self, _name: &str, _bytes_max: u64) -> Result<Bytes> { todo!() }
    /// Reads exactly this range of an object.
    pub async fn get_range(&self, _name: &str, _range: Range<u64>) -> Result<Bytes> { todo!() }
    /// The length and time of an object.
    pub async fn head(&self, _name: &str) -> Result<Object> { todo!() }
    /// Durably writes an object, replacing any other of that name.
    pub async fn put(&self, _name: &str, _parts: Vec<Bytes>) -> Result<()> { todo!() }
    /// Durably writes an object unless it exists. After a retry, the one that exists may be the caller's own.
    pub async fn create(&self, _name: &str, _parts: Vec<Bytes>) -> Result<()> { todo!() }
    /// Deletes an object if it exists.
    pub async fn delete(&self, _name: &str) -> Result<()> { todo!() }
    /// Calls `visit` with each object in a directory, in any order.
    pub async fn list(&self, _directory: &str, _visit: &mut (dyn FnMut(Object) + Send)) -> Result<()> { todo!() }
}
