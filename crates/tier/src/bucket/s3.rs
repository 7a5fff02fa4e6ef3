//! Configures the S3 back end from the AWS environment variables.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum, S3ConditionalPut};
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use reqwest::tls::Certificate;

use super::failure::root_cause;
use super::location::is_name;
use super::transport::Connector;

/// Retries are few and quick, because clients wait for reads, and the callers repeat what has failed.
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig { init_backoff: Duration::from_millis(100), max_backoff: Duration::from_secs(2), base: 2.0 },
    max_retries: 4,
    retry_timeout: Duration::from_secs(15),
};

/// The variables that name the server, in the order of their precedence.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];

/// The AWS variables that are not empty, trimmed.
struct Variables(BTreeMap<String, String>);

/// Creates the back end. The error says what to correct, and repeats no variable's value.
pub(super) fn open(
    bucket: &str,
    endpoint: Option<&str>,
    variables: impl Iterator<Item = (String, String)>,
) -> Result<Arc<dyn ObjectStore>, String> {
    let variables = Variables::new(variables)?;
    variables.check_credentials()?;
    let mut builder = AmazonS3Builder::new();
    if !variables.is("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required") {
        // The server verifies either, and CRC-64 costs a fraction of the SHA-256 that signing the payload takes.
        builder = builder.with_checksum_algorithm(Checksum::CRC64NVME).with_unsigned_payload(true);
    }
    for (name, value) in &variables.0 {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let from_variable = || ENDPOINTS.into_iter().find_map(|name| Some((name, variables.get(name)?)));
    let endpoint = endpoint.filter(|url| !url.is_empty()).map(|url| ("tieredStoreEndpoint", url));
    if let Some((name, url)) = endpoint.or_else(from_variable) {
        let url = parse_endpoint(url).ok_or_else(|| format!("{name} must be http://host:port or https://host"))?;
        builder = builder.with_allow_http(url.scheme() == "http").with_config(AmazonS3ConfigKey::S3Endpoint, url);
    }
    let builder = builder.with_bucket_name(bucket).with_conditional_put(S3ConditionalPut::ETagMatch);
    let connector = Connector { authorities: variables.get("AWS_CA_BUNDLE").map(read_authorities).transpose()? };
    match builder.with_retry(RETRIES).with_http_connector(connector).build() {
        Ok(store) => Ok(Arc::new(store)),
        Err(error) => Err(format!("{}; correct the AWS environment variables", root_cause(&error))),
    }
}

impl Variables {
    /// Rejects the values that cannot be part of a request, at which `object_store` would panic.
    fn new(all: impl Iterator<Item = (String, String)>) -> Result<Variables, String> {
        let mut variables = BTreeMap::new();
        for (name, value) in all.filter(|(name, value)| name.starts_with("AWS_") && !value.trim().is_empty()) {
            let value = value.trim();
            let is_valid = match &*name {
                "AWS_REGION" | "AWS_DEFAULT_REGION" => is_name(value),
                "AWS_ACCESS_KEY_ID" | "AWS_SESSION_TOKEN" => !value.contains(char::is_control),
                _ => true,
            };
            if !is_valid {
                return Err(format!("{name} contains an invalid character; correct it"));
            }
            variables.insert(name, value.to_owned());
        }
        Ok(Variables(variables))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn is(&self, name: &str, word: &str) -> bool {
        self.get(name).is_some_and(|value| value.eq_ignore_ascii_case(word))
    }

    /// Without credentials, `object_store` queries the instance metadata address. That needs the operator's consent,
    /// because outside EC2 it turns a forgotten variable into a timeout that looks like an outage.
    fn check_credentials(&self) -> Result<(), String> {
        let sources: [&[&str]; 4] = [
            &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
            &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
            &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
            &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
        ];
        let has_source = sources.iter().any(|names| names.iter().all(|name| self.get(name).is_some()));
        if has_source || self.is("AWS_EC2_METADATA_DISABLED", "false") {
            return Ok(());
        }
        Err("there are no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment, or \
             AWS_EC2_METADATA_DISABLED=false to use the role of an EC2 instance"
            .into())
    }
}

fn parse_endpoint(text: &str) -> Option<url::Url> {
    let url = url::Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
    url.as_str().chars().all(|c| c.is_ascii_alphanumeric() || ":/.-_[]".contains(c)).then_some(url)
}

fn read_authorities(path: &str) -> Result<Vec<Certificate>, String> {
    let pem = std::fs::read(path).map_err(|error| format!("cannot read AWS_CA_BUNDLE={path}: {error}"))?;
    let authorities = Certificate::from_pem_bundle(&pem).ok().filter(|authorities| !authorities.is_empty());
    authorities.ok_or_else(|| format!("AWS_CA_BUNDLE={path} has no certificates in PEM format"))
}
