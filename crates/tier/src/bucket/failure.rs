//! Classifies failed requests, and words them for an operator.
//!
//! The errors of `object_store` are never displayed, because they can quote a response that has credentials.

use std::error::Error as StdError;
use std::io;
use std::time::Duration;

use object_store::client::HttpError;

use super::transport::Rejection;
use super::{Operation, trust};
use crate::{Error, ErrorKind};

const FULL_REMEDY: &str = "the bucket is full; enlarge it or its quota, delete topics, or shorten their retention";

/// Why a request failed.
#[derive(Debug)]
pub(super) enum Failure {
    NotFound,
    AlreadyExists,
    TooLong {
        bytes: u64,
        bytes_max: u64,
    },
    TooShort,
    InvalidName,
    Rejected(Rejection),
    /// A mistake of the operator, with its remedy.
    Misconfigured(String),
    /// An error of the network or the file system.
    Io(String),
    /// The file system has no space.
    Full(String),
    Timeout(Duration),
    Closed,
    Injected(ErrorKind),
    Unexplained,
}

impl Failure {
    pub(super) fn of_file(error: &io::Error) -> Failure {
        use io::ErrorKind::{NotADirectory, PermissionDenied, ReadOnlyFilesystem, Unsupported};
        match error.kind() {
            PermissionDenied | ReadOnlyFilesystem | NotADirectory | Unsupported => Failure::Misconfigured(format!(
                "{error}; the broker's user must be able to read, write and create hard links there"
            )),
            _ if is_full(error) => Failure::Full(error.to_string()),
            _ => Failure::Io(error.to_string()),
        }
    }

    pub(super) fn into_error(self, operation: Operation, url: &str, name: &str) -> Error {
        let is_full = matches!(&self, Failure::Full(_)) || matches!(&self, Failure::Rejected(cause) if cause.is_full());
        let (kind, reason) = match self {
            Failure::NotFound => (ErrorKind::NotFound, "the object does not exist".into()),
            Failure::AlreadyExists => (ErrorKind::AlreadyExists, "the object exists already".into()),
            Failure::TooLong { bytes, bytes_max } => {
                (ErrorKind::Corrupt, format!("the object has {bytes} bytes, but at most {bytes_max} are expected"))
            }
            Failure::TooShort => (ErrorKind::Corrupt, "the object is shorter than expected".into()),
            Failure::InvalidName => (ErrorKind::Corrupt, "this is not a valid name".into()),
            Failure::Rejected(rejection) => {
                let (kind, remedy) = remedy(&rejection, operation);
                (kind, format!("{rejection}; {remedy}"))
            }
            Failure::Misconfigured(reason) => (ErrorKind::Misconfigured, reason),
            Failure::Io(reason) => (ErrorKind::Unavailable, reason),
            Failure::Full(reason) => (ErrorKind::Unavailable, format!("{reason}; {FULL_REMEDY}")),
            Failure::Timeout(limit) => (ErrorKind::Unavailable, format!("timed out after {} s", limit.as_secs())),
            Failure::Closed => (ErrorKind::Unavailable, "tiered storage is shutting down".into()),
            Failure::Injected(kind) => (kind, "injected fault".into()),
            Failure::Unexplained => (ErrorKind::Unavailable, "the response is invalid or incomplete".into()),
        };
        let verb = match operation {
            Operation::Get | Operation::Head => "read",
            Operation::Put | Operation::Create => "write",
            Operation::Delete | Operation::List => operation.name(),
        };
        Error::new(kind, format!("cannot {verb} {}/{name}: {reason}", url.trim_end_matches('/'))).with_full(is_full)
    }
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Failure {
        match error {
            object_store::Error::NotFound { .. } => return Failure::NotFound,
            object_store::Error::AlreadyExists { .. } => return Failure::AlreadyExists,
            _ => {}
        }
        if let Some(rejection) = cause::<Rejection>(&error) {
            if rejection.is_forbidden_overwrite() {
                Failure::AlreadyExists
            } else {
                Failure::Rejected(rejection.clone())
            }
        } else if let Some(http) = cause::<HttpError>(&error) {
            match root_cause(http) {
                reason if reason.contains("certificate") => {
                    Failure::Misconfigured(format!("{reason}; {}", trust::remedy(&reason)))
                }
                reason => Failure::Io(reason),
            }
        } else if root_cause(&error).ends_with("(code: AccessDenied)") {
            // A deletion has status 200 and a result for each object, whose type is private.
            Failure::Rejected(Rejection {
                status: 403,
                code: "AccessDenied".into(),
                region: None,
                is_of_credentials: false,
            })
        } else {
            cause::<io::Error>(&error).map_or(Failure::Unexplained, Failure::of_file)
        }
    }
}

/// Whether a file system has no space left, or none for this user.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

fn cause<E: StdError + 'static>(error: &object_store::Error) -> Option<&E> {
    causes(error).find_map(|error| error.downcast_ref())
}

/// The text of the innermost cause, which names no URL.
pub(super) fn root_cause(error: &(dyn StdError + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn remedy(rejection: &Rejection, operation: Operation) -> (ErrorKind, String) {
    let remedy = match (rejection.status, rejection.code.as_str()) {
        _ if rejection.is_transient() && rejection.is_of_credentials => {
            let reason = "the service that issues the credentials, such as STS, is overloaded or failing";
            return (ErrorKind::Unavailable, reason.into());
        }
        _ if rejection.is_transient() => return (ErrorKind::Unavailable, "the server is overloaded or failing".into()),
        _ if rejection.is_of_credentials => {
            "that is the service that issues the credentials, such as STS; check AWS_ROLE_ARN, the role's trust policy \
             and the token file"
        }
        _ if rejection.is_full() => return (ErrorKind::Unavailable, FULL_REMEDY.into()),
        (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden") => {
            "the server rejects path-style requests; set tieredStoreAddressingStyle=VIRTUAL_HOSTED"
        }
        (416, _) => return (ErrorKind::Corrupt, "the object is shorter than expected".into()),
        (_, "NoSuchBucket" | "InvalidBucketName") => "create the bucket, or correct tieredStoreUrl",
        (301 | 307, _)
        | (_, "AuthorizationHeaderMalformed" | "InvalidRegion" | "IllegalLocationConstraintException") => {
            match &rejection.region {
                Some(region) => return (ErrorKind::Misconfigured, format!("set AWS_REGION={region}")),
                None => "check AWS_REGION and tieredStoreEndpoint",
            }
        }
        (_, "InvalidAccessKeyId") => "correct AWS_ACCESS_KEY_ID",
        (_, "SignatureDoesNotMatch") => "correct AWS_SECRET_ACCESS_KEY",
        (_, "ExpiredToken" | "InvalidToken" | "InvalidTokenId") => "renew AWS_SESSION_TOKEN and restart the broker",
        (_, "RequestTimeTooSkewed") => "correct the clock of this machine or of the server",
        (_, "InvalidObjectState") => "restore the object, and remove the lifecycle rule that archived it",
        (_, code) if code.starts_with("KMS.") => {
            "check that the bucket's KMS key is enabled, and that this user may use it"
        }
        (402 | 451, _) | (_, "UserDisable" | "AccountProblem" | "AllAccessDisabled") => {
            "the provider has suspended the account or the bucket; check the account's balance"
        }
        (401 | 403, _) => match operation {
            Operation::Get | Operation::Head => {
                "grant s3:GetObject (at COS also cos:HeadObject), and s3:ListBucket, without which a missing object is \
                 reported as forbidden"
            }
            Operation::Put | Operation::Create => "grant s3:PutObject",
            Operation::Delete => "grant s3:DeleteObject",
            Operation::List => "grant s3:ListBucket",
        },
        (400 | 501, _) if matches!(operation, Operation::Put | Operation::Create) => {
            "the server must support conditional writes; if it lacks CRC-64 checksums, set \
             AWS_REQUEST_CHECKSUM_CALCULATION=when_required"
        }
        _ => "check that tieredStoreEndpoint is the S3 port of the server, and check AWS_REGION",
    };
    (ErrorKind::Misconfigured, remedy.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_of_the_credential_service_is_not_blamed_on_the_bucket() {
        let rejection = Rejection { status: 503, code: String::new(), region: None, is_of_credentials: true };
        let (kind, reason) = remedy(&rejection, Operation::Get);
        assert!(matches!(kind, ErrorKind::Unavailable) && reason.contains("STS"), "{reason}");
    }
}
