//! The HTTP client below `object_store`. It limits the time of each attempt, decides which errors are retried, and
//! drops their bodies, in which servers repeat access keys, signatures and tokens.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use std::{fmt, io};

use futures_util::TryStreamExt as _;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use super::conditions::FORBID_OVERWRITE;
use super::failure::root_cause;
use super::location::is_name;
use super::transfer_time;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for the header of a response, in addition to the time for sending the request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection is kept unused. AWS closes it after about 20 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The body of an error is read until it is this long.
const ERROR_BYTES_MAX: usize = 16 << 10;
/// Maximum length of an error code or a region.
const WORD_BYTES_MAX: usize = 48;
/// The headers with which a bucket with versioning responds to a write.
const VERSION_HEADERS: [&str; 3] = ["x-amz-version-id", "x-oss-version-id", "x-cos-version-id"];

/// What is kept of an error response.
#[derive(Clone, Debug)]
pub(super) struct Rejection {
    pub(super) status: u16,
    /// S3's name of the error, or empty.
    pub(super) code: String,
    /// The bucket's region, if the server named it.
    pub(super) region: Option<String>,
    /// The response is from the service that issues credentials, not from the bucket.
    pub(super) is_of_credentials: bool,
}

impl Rejection {
    /// Whether the same request may succeed in a moment. Other than for a forbidden overwrite, 409 means that another
    /// write to the object was in progress, and says nothing about its outcome.
    pub(super) fn is_transient(&self) -> bool {
        (matches!(self.status, 408 | 409 | 429 | 500 | 502..) && !self.is_forbidden_overwrite() && !self.is_full())
            || matches!(
                &*self.code,
                "RequestTimeout"
                    | "UserNetworkTooSlow"
                    | "IncompleteBody"
                    | "BadDigest"
                    | "KMS.ThrottlingException"
                    | "XAmzContentChecksumMismatch"
            )
    }

    /// Whether OSS or COS has found the object that a conditional write was to create.
    pub(super) fn is_forbidden_overwrite(&self) -> bool {
        self.status == 409 && self.code == "FileAlreadyExists"
    }

    /// Whether the bucket is out of space or over its quota. Servers have different statuses for the latter.
    pub(super) fn is_full(&self) -> bool {
        self.status == 507 || self.code.ends_with("QuotaExceeded")
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let space = if self.code.is_empty() { "" } else { " " };
        write!(f, "the server responded with {}{space}{}", self.status, self.code)
    }
}

impl std::error::Error for Rejection {}

/// Creates the clients for the bucket and for its credentials.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    pub(super) tls: rustls::ClientConfig,
    /// Whether requests to the bucket are signed, which those for credentials never are.
    pub(super) signs: bool,
    /// Set when a write that forbids overwriting has created a version.
    pub(super) has_versions: Arc<AtomicBool>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
        let builder = reqwest::Client::builder().user_agent(concat!("raptormq/", env!("CARGO_PKG_VERSION")));
        let builder = builder.redirect(reqwest::redirect::Policy::none()).https_only(!allows_http).http1_only();
        // Tests stay on loopback, whatever the environment and the name service say.
        #[cfg(test)]
        let builder = builder.no_proxy().resolve("b.s3.localhost", ([127, 0, 0, 1], 0).into());
        let builder =
            builder.dns_resolver(SharedResolver).connect_timeout(CONNECT_TIMEOUT).pool_idle_timeout(IDLE_TIMEOUT);
        let client = builder.tls_backend_preconfigured(self.tls.clone()).build();
        let client = client.map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?;
        Ok(HttpClient::new(Transport { client, signs: self.signs, has_versions: self.has_versions.clone() }))
    }
}

/// Makes reqwest use the process's resolver, whose lookups outlive a timeout.
struct SharedResolver;

impl Resolve for SharedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move { Ok(Box::new(raptormq_remoting::look_up(name.as_str()).await?.into_iter()) as Addrs) })
    }
}

#[derive(Debug)]
struct Transport {
    client: reqwest::Client,
    signs: bool,
    has_versions: Arc<AtomicBool>,
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let limit = RESPONSE_TIMEOUT + transfer_time(request.body().content_length() as u64);
        tokio::time::timeout(limit, self.attempt(request)).await.unwrap_or_else(|_| {
            Err(retried(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {} s", limit.as_secs()))))
        })
    }
}

impl Transport {
    async fn attempt(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_head = request.method() == reqwest::Method::HEAD;
        let is_of_credentials = self.signs && !request.headers().contains_key("x-amz-date");
        let forbids_overwrite = FORBID_OVERWRITE.iter().any(|(_, name)| request.headers().contains_key(*name));
        // Only the host and port: the rest of a URL may have credentials.
        let port = request.uri().port().map(|port| format!(":{port}")).unwrap_or_default();
        let endpoint = format!("{}{port}", request.uri().host().unwrap_or_default());
        let failed = |error| retried(io::Error::other(format!("request to {endpoint} failed: {}", root_cause(&error))));
        let response = self.client.call(request).await.map_err(failed)?;
        if response.status().is_success() {
            let has_version = |name: &&str| response.headers().contains_key(*name);
            self.has_versions.fetch_or(forbids_overwrite && VERSION_HEADERS.iter().any(has_version), Relaxed);
            return Ok(response);
        }
        let (header, body) = response.into_parts();
        let text = error_text(body).await.map_err(retried)?;
        let is_code = |code: &&str| {
            code.starts_with(char::is_uppercase) && code.chars().all(|c| c.is_ascii_alphabetic() || c == '.')
        };
        let region = header.headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        let region = region.or(element(&text, "Region")).filter(|name| name.len() <= WORD_BYTES_MAX && is_name(name));
        let rejection = Rejection {
            status: header.status.as_u16(),
            code: element(&text, "Code").filter(is_code).unwrap_or_default().to_owned(),
            region: region.map(str::to_owned),
            is_of_credentials,
        };
        match rejection.status {
            // Any other 404 is about the bucket, or comes from a server that is not S3.
            404 if is_head || rejection.code == "NoSuchKey" => {}
            304 | 412 => {}
            _ if rejection.is_transient() => return Err(retried(rejection)),
            _ => return Err(HttpError::new(HttpErrorKind::Unknown, rejection)),
        }
        Ok(HttpResponse::from_parts(header, Vec::new().into()))
    }
}

/// An error that `object_store` retries for every request. A repeated conditional write at worst finds its own object.
fn retried(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Request, error)
}

async fn error_text(body: HttpResponseBody) -> Result<String, HttpError> {
    let (mut chunks, mut text) = (body.bytes_stream(), Vec::new());
    while text.len() < ERROR_BYTES_MAX
        && let Some(chunk) = chunks.try_next().await?
    {
        text.extend_from_slice(&chunk);
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// The content of an XML element, if it is short.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (content, _) = xml.split_once(&format!("<{name}>"))?.1.split_once('<')?;
    (content.len() <= WORD_BYTES_MAX).then_some(content)
}
