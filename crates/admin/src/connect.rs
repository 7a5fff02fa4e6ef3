//! Configures the client of a command-line tool from the system properties (`-Dkey=value`) that RocketMQ's tools read.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;

use raptormq_client::{Client, ClientBuilder, ClientTls, Error, ErrorKind, TlsConfig, TlsMode};
use raptormq_config::{Environment, Family as _, Properties};

/// Returns the access key and secret key from `conf/tools.yml` in `ROCKETMQ_HOME`, or else in the installation of the
/// binary, if the file exists and has both.
///
/// # Errors
/// The file cannot be read.
pub fn account(properties: &BTreeMap<String, String>) -> Result<Option<(String, String)>, String> {
    crate::cli::credentials::find(properties).map_err(|failure| failure.to_string())
}

/// Whether the file that [`account`] reads has the read permission for all users.
pub fn is_account_world_readable(properties: &BTreeMap<String, String>) -> bool {
    let metadata = crate::cli::credentials::file(properties).and_then(|path| path.metadata().ok());
    metadata.is_some_and(|metadata| metadata.permissions().mode() & 0o004 != 0)
}

/// Whether access control rejected the request. A read-only topic or a fixed key has the same response code.
pub fn is_rejected_account(error: &Error) -> bool {
    const MARKS: [&str; 5] = ["username", "user:", "accesskey", "signature", "aclexception"];
    let remark = error.remark().unwrap_or_default().to_lowercase();
    error.kind() == ErrorKind::NotPermitted && MARKS.iter().any(|mark| remark.contains(mark))
}

/// Returns a client builder for the first available source of name servers: `given`, `-Drocketmq.namesrv.addr`,
/// `NAMESRV_ADDR`, the address server in `-Drocketmq.namesrv.domain`, or `default`.
pub fn builder(given: Option<&str>, properties: &BTreeMap<String, String>, default: &str) -> ClientBuilder {
    let property = |name: &str| properties.get(name).map(String::as_str);
    let variable = std::env::var("NAMESRV_ADDR").ok();
    let named = given.or(property("rocketmq.namesrv.addr")).or(variable.as_deref());
    let builder = Client::builder().bind_signatures().await_lookups();
    match (named.filter(|named| !named.trim().is_empty()), property("rocketmq.namesrv.domain")) {
        (None, Some(domain)) => {
            let group = property("rocketmq.namesrv.domain.subgroup").unwrap_or("nsaddr");
            builder.address_server(raptormq_config::address_server_url(domain, group))
        }
        (named, _) => builder.namesrv(named.unwrap_or(default)),
    }
}

/// With `-Dtls.enable=true`, enables TLS according to the `tls.client.*` keys, which may also be set in the file named
/// by `tls.config.file`.
///
/// # Errors
/// A value, a certificate or a key cannot be used, or a key of the client is misspelt.
pub fn secure(builder: ClientBuilder, properties: &BTreeMap<String, String>) -> Result<ClientBuilder, String> {
    if !properties.get("tls.enable").is_some_and(|word| word.eq_ignore_ascii_case("true")) {
        return Ok(builder);
    }
    let given = Properties::from_pairs("-D", properties);
    // The file is often shared with a server, whose TLS mode is irrelevant here.
    let mut config = TlsConfig { server_mode: TlsMode::Enforcing, ..TlsConfig::default() };
    let [home, rocketmq_home] = ["HOME", "ROCKETMQ_HOME"].map(|name| std::env::var(name).unwrap_or_default());
    let environment = Environment { home, rocketmq_home, ..Environment::default() };
    config.apply(&given).and_then(|()| config.settle(&given, &environment)).map_err(|error| error.to_string())?;
    let file = Properties::load(config.config_file.as_ref()).unwrap_or_default();
    for source in [&given, &file] {
        // A misspelt key could be the one that enables server verification.
        let mut own = source.entries.iter().filter(|entry| entry.key.starts_with("tls.client."));
        if let Some(entry) = own.find(|entry| TlsConfig::key(&entry.key).is_none()) {
            return Err(format!("{}: unknown key {}; correct or remove it", source.origin(entry), entry.key));
        }
    }
    Ok(builder.tls(ClientTls::new(&config).map_err(|error| error.to_string())?))
}
