//! Configures the S3 back end from the AWS environment variables.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum, S3ConditionalPut};
use object_store::{BackoffConfig, ClientOptions, ObjectStore, RetryConfig};
use raptormq_config::AddressingStyle;

use super::conditions::Conditions;
use super::failure::root_cause;
use super::location::is_name;
use super::server::{Server, Vendor, in_china};
use super::transport::Connector;
use super::trust;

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
    style: AddressingStyle,
    variables: impl Iterator<Item = (String, String)>,
) -> Result<(Arc<dyn ObjectStore>, Conditions), String> {
    let variables = Variables::new(variables)?;
    variables.check_credentials()?;
    let (builder, options, vendor) = configure(bucket, endpoint, style, &variables)?;
    let connector = Connector {
        tls: trust::config(variables.get("AWS_CA_BUNDLE"))?,
        signs: !variables.is_on("AWS_SKIP_SIGNATURE"),
        has_versions: Arc::default(),
    };
    let builder = builder.with_client_options(options.clone()).with_http_connector(connector.clone());
    let store = builder.clone().build();
    let store = store.map_err(|error| format!("{}; correct the AWS environment variables", root_cause(&error)))?;
    let builder = builder.with_credentials(store.credentials().clone());
    let store: Arc<dyn ObjectStore> = Arc::new(store);
    let conditions = Conditions::new(vendor, store.clone(), builder, options, connector);
    Ok((store, conditions.map_err(|error| error.to_string())?))
}

fn configure(
    bucket: &str,
    endpoint: Option<&str>,
    style: AddressingStyle,
    variables: &Variables,
) -> Result<(AmazonS3Builder, ClientOptions, Vendor), String> {
    let mut builder = AmazonS3Builder::new();
    for (name, value) in &variables.0 {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let region = builder.get_config_value(&AmazonS3ConfigKey::Region).unwrap_or_default();
    if let (None, Some(url)) = (builder.get_config_value(&AmazonS3ConfigKey::StsEndpoint), in_china("sts", &region)) {
        builder = builder.with_config(AmazonS3ConfigKey::StsEndpoint, url);
    }
    let from_variable = || ENDPOINTS.into_iter().find_map(|name| Some((name, variables.get(name)?)));
    let endpoint = endpoint.filter(|url| !url.is_empty()).map(|url| ("tieredStoreEndpoint", url));
    let china = in_china("s3", &region);
    // With this variable of `object_store`, a given endpoint names the bucket already.
    let is_by_variable = style == AddressingStyle::Auto && variables.is_on("AWS_VIRTUAL_HOSTED_STYLE_REQUEST");
    // COS requires a content type.
    let mut options = ClientOptions::new().with_default_content_type("application/octet-stream");
    let (mut vendor, mut is_virtual_hosted) = (Vendor::Other, style == AddressingStyle::VirtualHosted);
    let given = endpoint.or_else(from_variable);
    if let Some((name, url)) = given.or(china.as_deref().map(|url| ("AWS_REGION", url))) {
        let url = parse_endpoint(url).ok_or_else(|| format!("{name} must be http://host:port or https://host"))?;
        let style = match (is_by_variable, given) {
            (true, Some(_)) => AddressingStyle::Path,
            (true, None) => AddressingStyle::VirtualHosted,
            (false, _) => style,
        };
        let server = Server::new(url, bucket, style)?;
        (vendor, is_virtual_hosted) = (server.vendor, server.is_virtual_hosted);
        options = options.with_allow_http(server.url.scheme() == "http");
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, server.url.as_str().trim_end_matches('/'));
    }
    if vendor == Vendor::Other && !variables.is("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required") {
        // The server verifies either, and CRC-64 costs a fraction of the SHA-256 that signing the payload takes.
        if variables.get("AWS_CHECKSUM_ALGORITHM").is_none() {
            builder = builder.with_checksum_algorithm(Checksum::CRC64NVME);
        }
        if variables.get("AWS_UNSIGNED_PAYLOAD").is_none() {
            builder = builder.with_unsigned_payload(true);
        }
    }
    let builder =
        builder.with_bucket_name(bucket).with_virtual_hosted_style_request(is_virtual_hosted || is_by_variable);
    Ok((builder.with_conditional_put(S3ConditionalPut::ETagMatch).with_retry(RETRIES), options, vendor))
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

    /// Whether a variable has one of the values that `object_store` takes for true.
    fn is_on(&self, name: &str) -> bool {
        ["true", "1", "on", "yes", "y"].iter().any(|word| self.is(name, word))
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

#[cfg(test)]
mod tests {
    use AddressingStyle::{Auto, Path, VirtualHosted};

    use super::*;

    /// Builds no client, so nothing can be sent to the hosts that these tests name.
    fn configured(
        endpoint: &str,
        style: AddressingStyle,
        variables: &[(&str, &str)],
    ) -> Result<(AmazonS3Builder, Vendor), String> {
        let variables = Variables::new(variables.iter().map(|(name, value)| ((*name).into(), (*value).into())))?;
        configure("cold", Some(endpoint), style, &variables).map(|(builder, _, vendor)| (builder, vendor))
    }

    fn address(builder: &AmazonS3Builder) -> (String, bool) {
        let value = |key| builder.get_config_value(&key).unwrap_or_default();
        (value(AmazonS3ConfigKey::S3Endpoint), value(AmazonS3ConfigKey::VirtualHostedStyleRequest) == "true")
    }

    #[test]
    fn the_style_follows_the_key_or_else_the_vendor() {
        use Vendor::{Alibaba, Other, Tencent};
        for (host, style, expected, is_virtual_hosted, vendor) in [
            ("minio:9000", Auto, "minio:9000", false, Other),
            ("cold.example:9000", VirtualHosted, "cold.cold.example:9000", true, Other),
            ("s3.oss-cn-hangzhou.aliyuncs.com", Auto, "cold.s3.oss-cn-hangzhou.aliyuncs.com", true, Alibaba),
            ("cold.oss-cn-hangzhou.aliyuncs.com", Auto, "cold.oss-cn-hangzhou.aliyuncs.com", true, Alibaba),
            ("cos.ap-beijing.myqcloud.com", Auto, "cold.cos.ap-beijing.myqcloud.com", true, Tencent),
            ("cos.ap-beijing.myqcloud.com", Path, "cos.ap-beijing.myqcloud.com", false, Tencent),
        ] {
            let (builder, found) = configured(&format!("https://{host}"), style, &[]).unwrap();
            assert_eq!((address(&builder), found), ((format!("https://{expected}"), is_virtual_hosted), vendor));
        }
        assert_eq!(address(&configured("", VirtualHosted, &[]).unwrap().0), (String::new(), true));
        let (builder, _) = configured("http://cold.s3", Auto, &[("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true")]).unwrap();
        assert_eq!(address(&builder), ("http://cold.s3".into(), true));
        assert!(configured("http://127.0.0.1:1", VirtualHosted, &[]).unwrap_err().contains("not an IP address"));
    }

    #[test]
    fn the_regions_in_china_have_their_own_endpoints() {
        let sts = |builder: &AmazonS3Builder| builder.get_config_value(&AmazonS3ConfigKey::StsEndpoint);
        let (builder, _) = configured("", Auto, &[("AWS_REGION", "cn-north-1")]).unwrap();
        assert_eq!(address(&builder), ("https://s3.cn-north-1.amazonaws.com.cn".into(), false));
        assert_eq!(sts(&builder).unwrap(), "https://sts.cn-north-1.amazonaws.com.cn");
        let variables = [("AWS_REGION", "cn-north-1"), ("AWS_ENDPOINT_URL_STS", "https://sts")];
        let (builder, _) = configured("https://s3", Auto, &variables).unwrap();
        assert_eq!((address(&builder).0, sts(&builder).unwrap()), ("https://s3".into(), "https://sts".into()));
    }
}
