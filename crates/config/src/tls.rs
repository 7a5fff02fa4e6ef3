//! Keys of [`TlsConfig`]: whether connections are encrypted, and with which certificates.
//!
//! RocketMQ reads them from system properties and from `tls.config.file`. RaptorMQ also accepts them in the main
//! configuration file. Java: `remoting/…/remoting/netty/TlsSystemConfig.java`, `TlsHelper.java`.

use std::path::Path;

use crate::Environment;
use crate::error::{BadValue, ConfigError};
use crate::key::Family;
use crate::macros::config;
use crate::properties::Properties;
use crate::value::{OptionalBool, Value as _, words};

/// Keys that cannot be set in `tls.config.file`.
const NOT_IN_FILE: [&str; 3] = ["tls.server.mode", "tls.enable", "tls.config.file"];

words! {
    /// Whether a server accepts TLS, plaintext or both.
    pub enum TlsMode {
        /// Only plaintext.
        Disabled = "disabled",
        /// Both, distinguished by the first byte.
        Permissive = "permissive",
        /// Only TLS.
        Enforcing = "enforcing",
    }
}

words! {
    /// Whether a server requests client certificates.
    pub enum TlsClientAuth {
        /// No certificate is requested.
        None = "none",
        /// A certificate is requested, but clients without one are accepted.
        Optional = "optional",
        /// Clients without a certificate are rejected.
        Require = "require",
    }
}

config! {
    /// Whether connections are encrypted, and with which certificates.
    pub struct TlsConfig {
        /// Whether servers accept only plaintext (`disabled`), only TLS (`enforcing`), or both (`permissive`).
        pub server_mode: TlsMode = "tls.server.mode" => TlsMode::Permissive, fixed, hidden;
        /// Use TLS for outgoing connections. Implied by tls.server.mode=enforcing. useTLS in the configuration file
        /// overrides it.
        pub enable: bool = "tls.enable" => false, fixed, hidden;
        /// Generate a certificate at each start, for testing only: it encrypts, but does not authenticate the server.
        /// Defaults to false when tls.server.certPath is set.
        pub test_mode_enable: bool = "tls.test.mode.enable" => true, fixed, hidden;
        /// File with tls.* keys, which override those set elsewhere. The file must exist unless this is the default
        /// path.
        pub config_file: String = "tls.config.file" => "/etc/rocketmq/tls.properties", fixed, hidden;
        /// Whether servers request client certificates: `none`, `optional` or `require`. Defaults to `require` when
        /// tls.server.authClient is true.
        pub server_need_client_auth: TlsClientAuth = "tls.server.need.client.auth" => TlsClientAuth::None, fixed, hidden;
        /// PEM file with the server's private key.
        pub server_key_path: String = "tls.server.keyPath" => "", fixed, hidden;
        /// Password of the server's private key; empty when it is not encrypted.
        pub server_key_password: Secret = "tls.server.keyPassword" => "", fixed, hidden;
        /// PEM file with the server's certificate chain.
        pub server_cert_path: String = "tls.server.certPath" => "", fixed, hidden;
        /// Verify client certificates. Defaults to true when they are requested and tls.server.trustCertPath is set.
        pub server_auth_client: bool = "tls.server.authClient" => false, fixed, hidden;
        /// PEM file with the CA certificates for verifying clients.
        pub server_trust_cert_path: String = "tls.server.trustCertPath" => "", fixed, hidden;
        /// Timeout in milliseconds for a client's TLS handshake with this server.
        pub server_handshake_timeout_millis: u64 = "tls.server.handshakeTimeoutMillis" in Milliseconds [1..=2147483647] => 10_000, fixed, hidden, own;
        /// Comma-separated cipher suites, by their IANA names. If empty, all supported suites are used.
        pub ciphers: String = "tls.ciphers" => "", fixed, hidden;
        /// Comma-separated protocol versions: TLSv1.2, TLSv1.3. If empty, both are used.
        pub protocols: String = "tls.protocols" => "", fixed, hidden;
        /// PEM file with the private key for outgoing connections.
        pub client_key_path: String = "tls.client.keyPath" => "", fixed, hidden;
        /// Password of the client's private key; empty when it is not encrypted.
        pub client_key_password: Secret = "tls.client.keyPassword" => "", fixed, hidden;
        /// PEM file with the certificate chain for outgoing connections.
        pub client_cert_path: String = "tls.client.certPath" => "", fixed, hidden;
        /// Verify server certificates. If false, every server is trusted.
        pub client_auth_server: bool = "tls.client.authServer" => true, fixed, hidden;
        /// PEM file with the CA certificates for verifying servers. If empty, the system's certificates are used.
        pub client_trust_cert_path: String = "tls.client.trustCertPath" => "", fixed, hidden;
        /// Whether a server's certificate must name the host or IP address that was connected to. If empty it must,
        /// unless it has no names at all and tls.client.trustCertPath vouches for it.
        pub client_verify_hostname: OptionalBool = "tls.client.verifyHostname" => None, fixed, hidden, own;
    }
}

impl TlsConfig {
    /// Loads `tls.config.file` and enables the checks that the keys imply. `explicit` contains the keys that were set
    /// earlier. Returns warnings about unknown keys and about checks that another key disables.
    ///
    /// # Errors
    /// An explicitly configured file cannot be read.
    pub fn settle(&mut self, explicit: &Properties, environment: &Environment) -> Result<Vec<String>, ConfigError> {
        self.resolve(explicit, environment, false)
    }

    /// Like [`TlsConfig::settle`], for a process whose other settings may enable TLS. `connects_with_tls` is whether a key
    /// outside `tls.*`, such as `haTlsMode` or `useTLS`, makes it open TLS connections. If so, a configured
    /// `tls.config.file` must exist, and there is no advice to set `tls.enable`.
    ///
    /// # Errors
    /// As for [`TlsConfig::settle`].
    pub fn resolve(
        &mut self,
        explicit: &Properties,
        environment: &Environment,
        connects_with_tls: bool,
    ) -> Result<Vec<String>, ConfigError> {
        let (mut file, mut warnings) =
            self.read_file(explicit, connects_with_tls)?.normalize_or_keep(Self::KEYS, environment);
        warnings.extend(file.repair(self));
        warnings.extend(self.enforce_if_wanted(&file, explicit));
        warnings.extend(self.ignored_lines(&file)?);
        if explicit.get("tls.config.file").is_some() && file.entries.is_empty() {
            warnings.push(format!("tls.config.file={} is missing or empty", self.config_file));
        }
        file.entries.retain(|entry| !NOT_IN_FILE.contains(&entry.key.as_str()));
        self.apply(&file)?;
        self.derive_defaults(|key| explicit.get(key).or(file.get(key)).is_none());
        warnings.extend(self.ineffective_checks(connects_with_tls).map(str::to_owned));
        Ok(warnings)
    }

    fn read_file(&self, explicit: &Properties, connects_with_tls: bool) -> Result<Properties, ConfigError> {
        let (key, default) = ("tls.config.file", TlsConfig::default().config_file);
        let path = Path::new(&self.config_file);
        let is_used = self.server_mode != TlsMode::Disabled || self.enable || connects_with_tls;
        let is_needed = is_used && (explicit.get(key).is_some() || self.config_file != default);
        if self.config_file.is_empty() || !is_needed && !path.is_file() {
            return Ok(Properties::default());
        }
        Properties::load(path).map_err(|error| match error {
            ConfigError::Read { reason, .. } => {
                let expected = format!("a file that this process can read ({reason})");
                let value = BadValue { key: key.to_owned(), value: self.config_file.clone(), expected };
                ConfigError::Value { origin: "TLS".to_owned(), value, default }
            }
            error => error,
        })
    }

    /// RocketMQ ignores the mode in the file. Doing so for `enforcing` would accept plaintext against the operator's wish.
    fn enforce_if_wanted(&mut self, file: &Properties, explicit: &Properties) -> Option<String> {
        let entry = file.entries.iter().find(|entry| entry.key == "tls.server.mode")?;
        let is_wanted = TlsMode::read(entry.value.trim()) == Some(TlsMode::Enforcing);
        (is_wanted && self.server_mode != TlsMode::Enforcing && explicit.get(&entry.key).is_none()).then(|| {
            self.server_mode = TlsMode::Enforcing;
            format!(
                "{}: tls.server.mode=enforcing is applied, so plaintext is rejected, although RocketMQ ignores the key in \
                 this file; start with -Dtls.server.mode=enforcing, or remove the line",
                file.origin(entry)
            )
        })
    }

    /// Returns a warning for each line of the file that is ignored.
    fn ignored_lines(&self, file: &Properties) -> Result<Vec<String>, ConfigError> {
        let mut wanted = self.clone();
        wanted.apply(file)?;
        let mut warnings = Vec::new();
        for entry in &file.entries {
            let (key, origin) = (entry.key.as_str(), file.origin(entry));
            if self.get(key).is_none() {
                let nearest = crate::text::nearest(key, Self::KEYS.iter().map(|known| known.name));
                let hint = nearest.map(|name| format!(" (did you mean {name}?)")).unwrap_or_default();
                warnings.push(format!("{origin}: unknown key, ignored: {key}{hint}"));
            } else if NOT_IN_FILE.contains(&key) && wanted.get(key) != self.get(key) {
                warnings
                    .push(format!("{origin}: {key} has no effect in this file; start with -D{key}={}", entry.value));
            }
        }
        Ok(warnings)
    }

    /// Derives unset keys from the keys that would be meaningless without them.
    fn derive_defaults(&mut self, is_unset: impl Fn(&str) -> bool) {
        if is_unset("tls.test.mode.enable") && !self.server_cert_path.is_empty() && !self.server_key_path.is_empty() {
            self.test_mode_enable = false;
        }
        let requests_certificates = self.server_need_client_auth != TlsClientAuth::None;
        if is_unset("tls.server.need.client.auth") && self.server_auth_client && !requests_certificates {
            self.server_need_client_auth = TlsClientAuth::Require;
        }
        self.server_auth_client |=
            is_unset("tls.server.authClient") && requests_certificates && !self.server_trust_cert_path.is_empty();
    }

    /// Whether every client must present a certificate that the server verifies.
    pub fn authenticates_clients(&self) -> bool {
        self.server_mode == TlsMode::Enforcing
            && self.server_need_client_auth == TlsClientAuth::Require
            && self.server_auth_client
    }

    fn names_certificate(&self) -> bool {
        !self.server_cert_path.is_empty() || !self.server_key_path.is_empty()
    }

    /// Warnings for settings that appear to enable a check but do not.
    fn ineffective_checks(&self, connects_with_tls: bool) -> impl Iterator<Item = &'static str> {
        let requests_certificates = self.server_need_client_auth != TlsClientAuth::None;
        let is_enforcing = self.server_mode == TlsMode::Enforcing;
        let has_trust_file = !self.client_trust_cert_path.is_empty();
        let cases = [
            (
                self.test_mode_enable && self.names_certificate(),
                "tls.server.certPath and tls.server.keyPath are not used; set tls.test.mode.enable=false",
            ),
            (
                !requests_certificates && (self.server_auth_client || !self.server_trust_cert_path.is_empty()),
                "client certificates are not requested; to verify clients, set tls.server.need.client.auth=require",
            ),
            (
                requests_certificates && !self.server_auth_client,
                "client certificates are not verified; set tls.server.trustCertPath and tls.server.authClient=true",
            ),
            (
                self.server_need_client_auth == TlsClientAuth::Require && !is_enforcing,
                "plaintext clients can connect without a certificate; set tls.server.mode=enforcing",
            ),
            (
                !self.client_auth_server && has_trust_file,
                "tls.client.trustCertPath is not used and every server is trusted; set tls.client.authServer=true",
            ),
            (
                self.client_auth_server && has_trust_file && !self.enable && !is_enforcing && !connects_with_tls,
                "server certificates are verified only on TLS connections; set tls.enable=true",
            ),
        ];
        cases.into_iter().filter_map(|(applies, warning)| applies.then_some(warning))
    }

    /// Loads `tls.config.file` if it exists. [`TlsConfig::settle`] also validates the result.
    ///
    /// # Errors
    /// The file exists but cannot be read, or has an invalid value.
    pub fn load_file(&mut self) -> Result<(), ConfigError> {
        let path = Path::new(&self.config_file);
        if !path.is_file() {
            return Ok(());
        }
        let mut properties = Properties::load(path)?;
        properties.entries.retain(|entry| !NOT_IN_FILE.contains(&entry.key.as_str()));
        self.apply(&properties)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENFORCING: &str = "tls.server.mode=enforcing";

    /// The settings and warnings for these `-D` properties and this file. Spaces separate the lines of both.
    fn settled(explicit: &str, file: &str) -> Result<(TlsConfig, String), String> {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        std::fs::write(&path, file.replace(' ', "\n")).unwrap();
        let explicit = Properties::from_pairs("-D", explicit.split(' ').filter_map(|pair| pair.split_once('=')));
        let mut config = TlsConfig { config_file: path.to_string_lossy().into_owned(), ..TlsConfig::default() };
        config.apply(&explicit).unwrap();
        let warnings = config.settle(&explicit, &Environment::default()).map_err(|error| error.to_string())?;
        Ok((config, warnings.join("\n")))
    }

    #[test]
    fn a_misspelt_switch_is_named_and_turns_no_check_off() {
        let whole = "tls.test.mode.enable=false tls.server.need.client.auth=require tls.server.authClient=true \
                     tls.client.authServer=true tls.server.certPath=c tls.server.keyPath=k tls.server.trustCertPath=t \
                     tls.client.trustCertPath=t";
        assert_eq!(settled(ENFORCING, whole).unwrap().1, "");
        for (key, _) in whole.split(' ').take(4).filter_map(|pair| pair.split_once('=')) {
            let (config, warnings) = settled(ENFORCING, &whole.replace(key, &format!("{key}d"))).unwrap();
            assert!(warnings.ends_with(&format!("{key}d (did you mean {key}?)")), "{warnings}");
            assert!(!config.test_mode_enable && config.server_auth_client && config.client_auth_server, "{key}");
            assert_eq!(config.server_need_client_auth, TlsClientAuth::Require);
        }
    }

    #[test]
    fn a_disabled_check_stays_disabled_with_a_warning() {
        assert_eq!(settled("", "").unwrap().1, "");
        for (file, advice) in [
            ("tls.test.mode.enable=true tls.server.certPath=c", "tls.test.mode.enable=false"),
            ("tls.server.authClient=true tls.server.need.client.auth=none", "auth=require"),
            ("tls.server.need.client.auth=optional", "tls.server.authClient=true"),
            ("tls.server.certPath=c", "tls.test.mode.enable=false"),
            ("tls.server.authClient=true", ENFORCING),
            ("tls.client.authServer=false tls.client.trustCertPath=t", "tls.client.authServer=true"),
            ("tls.client.trustCertPath=t", "set tls.enable=true"),
            ("tls.enable=true", "-Dtls.enable=true"),
        ] {
            let (_, warnings) = settled("", file).unwrap();
            assert!(warnings.ends_with(advice), "{file}: {warnings}");
        }
    }

    #[test]
    fn a_missing_file_is_rejected_and_enforcing_in_the_file_is_applied() {
        assert!(settled("tls.config.file=/no/such", "").unwrap_err().contains("tls.config.file=/no/such: expected"));
        assert!(settled("tls.config.file=/no/such tls.server.mode=disabled", "").unwrap().1.contains("/no/such"));
        let (config, warnings) = settled("", ENFORCING).unwrap();
        assert!(config.server_mode == TlsMode::Enforcing && warnings.contains("enforcing is applied"), "{warnings}");
        let (config, warnings) = settled("", "tls.server.need.client.auth=required").unwrap();
        assert_eq!(config.server_need_client_auth, TlsClientAuth::Require);
        assert!(warnings.contains("line 1: tls.server.need.client.auth=required is read as require"), "{warnings}");
        assert_eq!(settled(ENFORCING, ENFORCING).unwrap().1, "");
    }

    #[test]
    fn tls_that_another_key_enables_needs_its_file_but_not_tls_enable() {
        let resolve = |pairs: &[(&str, &str)], connects_with_tls| {
            let explicit = Properties::from_pairs("-D", pairs.iter().copied());
            let mut config =
                TlsConfig { config_file: String::new(), server_mode: TlsMode::Disabled, ..TlsConfig::default() };
            config.apply(&explicit).unwrap();
            config.resolve(&explicit, &Environment::default(), connects_with_tls)
        };
        let trusted = [("tls.client.trustCertPath", "t")];
        assert!(resolve(&trusted, false).unwrap().concat().ends_with("set tls.enable=true"));
        assert_eq!(resolve(&trusted, true).unwrap(), [""; 0]);

        let missing = [("tls.config.file", "/no/such")];
        assert_eq!(resolve(&missing, false).unwrap(), ["tls.config.file=/no/such is missing or empty"]);
        let error = resolve(&missing, true).unwrap_err().to_string();
        assert!(error.contains("tls.config.file=/no/such: expected a file"), "{error}");
    }

    #[test]
    fn the_file_overrides_all_but_the_mode() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tls.properties");
        std::fs::write(&path, "tls.server.mode=disabled\ntls.test.mode.enable=false\ntls.server.certPath=/c\n")
            .unwrap();
        let mut config = TlsConfig { config_file: path.to_string_lossy().into_owned(), ..TlsConfig::default() };
        config.load_file().unwrap();
        assert_eq!(config.server_mode, TlsMode::Permissive);
        assert_eq!((config.test_mode_enable, config.server_cert_path.as_str()), (false, "/c"));
        std::fs::write(&path, "tls.server.authClient=perhaps\n").unwrap();
        assert!(config.load_file().unwrap_err().to_string().contains("expected true or false"));
        config.config_file = "/no/such/file".to_owned();
        config.load_file().unwrap();
    }
}
