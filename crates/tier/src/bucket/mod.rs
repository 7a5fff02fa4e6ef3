//! The object store, below one prefix.
//!
//! [`Bucket`] counts and limits the requests to an `object_store` back end: [`s3`], a [`directory`] or memory. Their
//! errors pass through [`failure`], which never repeats what a server sent. [`Faults`] makes requests fail in tests.

mod conditions;
mod counters;
mod directory;
mod failure;
mod faults;
mod location;
mod probe;
mod runtime;
mod s3;
mod server;
#[cfg(test)]
mod tests;
mod transport;
mod trust;

use std::future::Future;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, StreamExt as _, TryStreamExt as _, stream};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{GetOptions, GetResult, GetResultPayload, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode};
use raptormq_config::{AddressingStyle, TierConfig};
use tokio::sync::watch;

use self::conditions::{Conditions, Creator};
use self::counters::Counters;
pub use self::counters::{Counts, Operation};
use self::directory::Directory;
use self::failure::Failure;
pub use self::faults::{Fault, Faults};
use self::location::Location;
use self::runtime::Runtime;
use crate::{Error, ErrorKind, Result};

/// Time limit for a request with all its retries, and for a pause in a response. Large transfers get more.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The slowest transfer that does not time out. A segment of 256 MiB may take 17 minutes.
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// The most objects that S3 deletes in one request.
const DELETE_COUNT_MAX: usize = 1000;

/// Where the bucket is. Credentials come from the environment.
#[derive(Clone, Debug, Default)]
pub struct BucketOptions {
    /// `s3://bucket/prefix` or `file:///directory`. The directory must exist, except for a part that follows `//`.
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
pub struct Bucket {
    backend: Arc<Backend>,
    counters: Arc<Counters>,
    is_closed: watch::Sender<bool>,
    faults: Option<Faults>,
}

struct Backend {
    url: String,
    prefix: Path,
    /// The error says what is wrong with the environment.
    store: std::result::Result<Arc<dyn ObjectStore>, String>,
    /// Only S3 has several.
    conditions: Option<Conditions>,
    directory: Option<Arc<Directory>>,
    runtime: Runtime,
}

impl Bucket {
    /// Validates the options. Sends no request. Missing credentials fail the requests instead, so that a broker starts.
    pub fn open(options: &BucketOptions) -> Result<Bucket> {
        Bucket::open_with(options, AddressingStyle::Auto, environment())
    }

    /// Like [`Bucket::open`], with the endpoint and the addressing style of a broker's configuration.
    pub fn open_configured(url: String, config: &TierConfig) -> Result<Bucket> {
        let endpoint = Some(config.endpoint.clone()).filter(|endpoint| !endpoint.is_empty());
        Bucket::open_with(&BucketOptions { url, endpoint }, config.addressing_style, environment())
    }

    fn open_with(
        options: &BucketOptions,
        style: AddressingStyle,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<Bucket> {
        let (prefix, store, conditions, directory) = match Location::parse(&options.url)? {
            Location::S3 { bucket, prefix } => match s3::open(&bucket, options.endpoint.as_deref(), style, variables) {
                Ok((store, conditions)) => (prefix, Ok(store), Some(conditions), None),
                Err(reason) => (prefix, Err(reason), None, None),
            },
            Location::Directory { root, prefix } => (prefix, Ok(directory::store()), None, Some(Arc::new(root))),
        };
        let runtime = Runtime::start().map_err(|error| {
            Error::new(ErrorKind::Local, format!("cannot start the threads of tiered storage: {error}"))
        })?;
        Ok(Bucket::new(
            Arc::new(Backend { url: options.url.clone(), prefix, store, conditions, directory, runtime }),
            None,
        ))
    }

    /// An empty bucket in memory, for tests.
    pub fn in_memory() -> Bucket {
        let (store, runtime) = (Arc::new(InMemory::new()), Runtime::start().expect("a test can start threads"));
        let url = "memory://bucket".into();
        Bucket::new(
            Arc::new(Backend {
                url,
                prefix: Path::default(),
                store: Ok(store),
                conditions: None,
                directory: None,
                runtime,
            }),
            None,
        )
    }

    /// An empty bucket in memory whose requests can be made to fail, for tests.
    pub fn faulty() -> (Bucket, Faults) {
        Bucket::in_memory().with_faults()
    }

    /// Another handle to the same objects, as another process would have, for tests. It has its own faults and counters,
    /// and is closed separately.
    pub fn with_faults(&self) -> (Bucket, Faults) {
        let faults = Faults::default();
        (Bucket::new(self.backend.clone(), Some(faults.clone())), faults)
    }

    fn new(backend: Arc<Backend>, faults: Option<Faults>) -> Bucket {
        Bucket { backend, counters: Arc::default(), is_closed: watch::Sender::new(false), faults }
    }

    /// The URL, for messages.
    pub fn url(&self) -> &str {
        &self.backend.url
    }

    /// The statistics of one kind of request.
    pub fn counts(&self, operation: Operation) -> Counts {
        self.counters.get(operation)
    }

    /// The statistics of all kinds of request.
    pub fn counters(&self) -> Vec<(Operation, Counts)> {
        Operation::ALL.map(|operation| (operation, self.counts(operation))).into()
    }

    /// Runs requests to completion. Must not be called on a runtime's thread.
    pub fn block_on<T>(&self, requests: impl Future<Output = T>) -> T {
        // Through `dyn`, the code that blocks is compiled once for each type of result.
        self.backend.runtime.handle().block_on::<Pin<&mut dyn Future<Output = T>>>(pin!(requests))
    }

    /// Runs requests in the background.
    pub fn spawn(&self, requests: impl Future<Output = ()> + Send + 'static) {
        self.backend.runtime.handle().spawn(requests.boxed());
    }

    /// Fails all requests in flight, and all later ones.
    pub fn close(&self) {
        self.is_closed.send_replace(true);
    }

    /// Ends the threads of a closed bucket, and waits for the file operations that they have begun.
    pub fn join_threads(&self) {
        // The caller may be a task, which must not drop a runtime.
        std::thread::scope(|scope| {
            scope.spawn(|| self.backend.runtime.join());
        });
    }

    /// Reads a whole object of at most `bytes_max`.
    pub async fn get(&self, name: &str, bytes_max: u64) -> Result<Bytes> {
        self.request(Operation::Get, name, |store, path| async move {
            let response = within(0, store.get(&path)).await?;
            match response.meta.size {
                bytes if bytes > bytes_max => Err(Failure::TooLong { bytes, bytes_max }),
                _ => self.receive(response).await,
            }
        })
        .await
    }

    /// Reads exactly this range of an object.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        self.request(Operation::Get, name, |store, path| async move {
            let options = GetOptions::new().with_range(Some(range.clone()));
            match within(0, store.get_opts(&path, options)).await {
                Ok(response) if response.range == range => self.receive(response).await,
                Ok(_) => Err(Failure::TooShort),
                // Each back end has its own private error for a range that begins after the end.
                Err(Failure::Unexplained) => match within(0, store.head(&path)).await {
                    Ok(object) if object.size < range.end => Err(Failure::TooShort),
                    _ => Err(Failure::Unexplained),
                },
                Err(failure) => Err(failure),
            }
        })
        .await
    }

    /// The length and time of an object.
    pub async fn head(&self, name: &str) -> Result<Object> {
        self.request(Operation::Head, name, |store, path| async move {
            match within(0, store.head(&path)).await {
                // A response to HEAD has no body that would tell a missing object from a missing bucket.
                Err(Failure::NotFound) => Ok(self.object(&within(0, store.get(&path)).await?.meta)),
                result => Ok(self.object(&result?)),
            }
        })
        .await
    }

    /// Durably writes an object, replacing any other of that name.
    pub async fn put(&self, name: &str, parts: Vec<Bytes>) -> Result<()> {
        self.write(Operation::Put, name, parts, None).await
    }

    /// Durably writes an object unless it exists. After a retry, the one that exists may be the caller's own.
    pub async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<()> {
        let conditions = self.backend.conditions.as_ref();
        if conditions.is_some_and(Conditions::is_in_doubt) {
            self.find_condition().await?;
        }
        self.write(Operation::Create, name, parts, conditions.map(Conditions::current)).await
    }

    /// Deletes an object if it exists.
    pub async fn delete(&self, name: &str) -> Result<()> {
        self.delete_all(vec![name.to_owned()]).await
    }

    /// Deletes the objects that exist, with one request for each thousand. After an error, any of them may be left.
    pub async fn delete_all(&self, names: Vec<String>) -> Result<()> {
        for names in names.chunks(DELETE_COUNT_MAX) {
            self.request(Operation::Delete, &names[0], |store, _| async move {
                let paths: std::result::Result<Vec<_>, _> = names.iter().map(|name| self.path(name)).collect();
                let mut results = store.delete_stream(stream::iter(paths?).map(Ok).boxed());
                loop {
                    match within(0, results.try_next()).await {
                        Ok(Some(_)) | Err(Failure::NotFound) => {}
                        result => return result.map(drop),
                    }
                }
            })
            .await?;
        }
        Ok(())
    }

    /// Calls `visit` with each object in a directory and its subdirectories, in any order.
    pub async fn list(&self, directory: &str, visit: &mut (dyn FnMut(Object) + Send)) -> Result<()> {
        self.request(Operation::List, directory, |store, path| async move {
            let mut objects = store.list(Some(&path));
            while let Some(object) = within(0, objects.try_next()).await? {
                visit(self.object(&object));
            }
            Ok(())
        })
        .await
    }

    async fn write(&self, operation: Operation, name: &str, parts: Vec<Bytes>, creator: Option<Creator>) -> Result<()> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        let mode = if operation == Operation::Create { PutMode::Create } else { PutMode::Overwrite };
        self.request(operation, name, |store, path| async move {
            let (store, mode) = creator.map_or((store, mode), |creator| (creator.store, creator.mode));
            match &self.backend.directory {
                Some(directory) => directory.write(self.backend.runtime.handle(), operation, name, parts).await?,
                None => drop(within(bytes, store.put_opts(&path, parts.into_iter().collect(), mode.into())).await?),
            }
            self.counters.add_bytes(operation, bytes);
            Ok(())
        })
        .await
    }

    /// Reads the body of a response, whose length the caller has checked.
    async fn receive(&self, response: GetResult) -> std::result::Result<Bytes, Failure> {
        let length = response.range.end - response.range.start;
        let body = match response.payload {
            GetResultPayload::File(..) => within(length, response.bytes()).await?,
            GetResultPayload::Stream(mut chunks) => {
                let mut body = BytesMut::with_capacity(length as usize);
                let all = async {
                    while body.len() as u64 <= length
                        && let Some(chunk) = within(0, chunks.try_next()).await?
                    {
                        body.extend_from_slice(&chunk);
                    }
                    Ok::<_, Failure>(())
                };
                within(length, all).await?;
                body.freeze()
            }
        };
        self.counters.add_bytes(Operation::Get, body.len() as u64);
        if body.len() as u64 == length { Ok(body) } else { Err(Failure::Unexplained) }
    }

    fn path(&self, name: &str) -> std::result::Result<Path, Failure> {
        Path::parse(format!("{}/{name}", self.backend.prefix)).map_err(|_| Failure::InvalidName)
    }

    fn object(&self, object: &ObjectMeta) -> Object {
        let path = object.location.as_ref();
        let name = path.strip_prefix(self.backend.prefix.as_ref()).unwrap_or(path).trim_start_matches('/');
        Object { name: name.to_owned(), bytes: object.size, modified_ms: object.last_modified.timestamp_millis() }
    }

    /// Runs and counts one request, and words its error.
    async fn request<T, F>(
        &self,
        operation: Operation,
        name: &str,
        send: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> Result<T>
    where
        F: Future<Output = std::result::Result<T, Failure>>,
    {
        let backend = &*self.backend;
        let request = async {
            let store = backend.store.clone().map_err(Failure::Misconfigured)?;
            let path = self.path(name)?;
            match &backend.directory {
                Some(directory) => directory.guard(backend.runtime.handle(), operation, send(store, path)).await,
                None => send(store, path).await,
            }
        };
        let request = async {
            match &self.faults {
                Some(faults) => faults.apply(operation, name, request).await,
                None => request.await,
            }
        };
        let mut is_closed = self.is_closed.subscribe();
        let result = tokio::select! {
            biased;
            _ = is_closed.wait_for(|is_closed| *is_closed) => Err(Failure::Closed),
            // Boxed, so that the futures of the callers stay small.
            result = Box::pin(request) => result,
        };
        let result = result.map_err(|failure| failure.into_error(operation, &backend.url, name));
        self.counters.add_request(operation, result.as_ref().err().map(|error| error.kind));
        result
    }
}

fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
}

/// The time that a transfer may take on the slowest supported link.
fn transfer_time(bytes: u64) -> Duration {
    Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
}

/// Limits the time of a step that transfers this many bytes.
async fn within<T, E: Into<Failure>>(
    bytes: u64,
    step: impl Future<Output = std::result::Result<T, E>>,
) -> std::result::Result<T, Failure> {
    let limit = TIMEOUT + transfer_time(bytes);
    tokio::time::timeout(limit, step).await.map_err(|_| Failure::Timeout(limit))?.map_err(Into::into)
}
