//! The keys under `rocketmq.config.oidc`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use url::{Host, Url};

use crate::files::users::Role;
use crate::login::AGE_MAX;

pub(super) const PREFIX: &str = "rocketmq.config.oidc.";

/// An empty string is a key that is not set. The type has no `Debug`, because it contains the client secret.
#[derive(Clone)]
pub(crate) struct OidcOptions {
    pub(super) issuer: String,
    pub(super) client_id: String,
    pub(super) client_secret: String,
    pub(super) redirect_uri: String,
    /// Requested besides `openid`.
    pub(super) scopes: Vec<String>,
    pub(super) username_claim: String,
    pub(super) groups_claim: String,
    pub(super) groups: BTreeMap<Role, Vec<String>>,
    pub(super) ca_file: Option<PathBuf>,
    pub(super) session_lifetime: Duration,
}

impl Default for OidcOptions {
    fn default() -> OidcOptions {
        OidcOptions {
            issuer: String::new(),
            client_id: String::new(),
            client_secret: String::new(),
            redirect_uri: String::new(),
            scopes: vec!["profile".into(), "email".into()],
            username_claim: "preferred_username".into(),
            groups_claim: "groups".into(),
            groups: BTreeMap::new(),
            ca_file: None,
            session_lifetime: Duration::from_secs(8 * 3600),
        }
    }
}

impl OidcOptions {
    /// Applies a key. `name` is its last part in lower case, and `index` is its position in a list, or empty.
    pub(crate) fn set(&mut self, key: &str, name: &str, index: &str, value: &str) -> anyhow::Result<()> {
        let list = |list: &mut Vec<String>, separators: &[char]| {
            list.retain(|_| !matches!(index, "" | "0"));
            list.extend(value.split(separators).map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned));
        };
        // An item of a list is not split, because the name of an LDAP group contains commas.
        let commas: &[char] = if index.is_empty() { &[',', '，'] } else { &[] };
        match name {
            "issuer" => {
                check_url(value).with_context(|| key.to_owned())?;
                self.issuer = value.into();
            }
            "clientid" => self.client_id = value.into(),
            "clientsecret" => self.client_secret = value.into(),
            "redirecturi" => self.redirect_uri = value.into(),
            "scopes" => list(&mut self.scopes, &[',', ' ']),
            "usernameclaim" => self.username_claim = value.into(),
            "groupsclaim" => self.groups_claim = value.into(),
            "admingroups" => list(self.groups.entry(Role::Admin).or_default(), commas),
            "operatorgroups" => list(self.groups.entry(Role::Operator).or_default(), commas),
            "viewergroups" => list(self.groups.entry(Role::Viewer).or_default(), commas),
            "cafile" => self.ca_file = Some(value.into()),
            "sessionseconds" => {
                let max = AGE_MAX.as_secs();
                let seconds = value.parse().ok().filter(|seconds| (1..=max).contains(seconds));
                let seconds = seconds.with_context(|| format!("{key}={value}: expected 1 to {max} seconds"))?;
                self.session_lifetime = Duration::from_secs(seconds);
            }
            _ => bail!(
                "{}: unknown key; expected {PREFIX} followed by issuer, clientId, clientSecret, redirectUri, \
                 adminGroups, operatorGroups, viewerGroups, groupsClaim, usernameClaim, scopes, caFile or sessionSeconds",
                // After a mistyped separator, the key includes the value, which may be the secret.
                key.split_inclusive([':', '：', '＝', ' ', '\u{a0}']).next().unwrap_or_default()
            ),
        }
        Ok(())
    }

    /// Checks that the keys are complete, for a console under this path.
    pub(super) fn check(&self, base_path: &str) -> anyhow::Result<()> {
        let required = [
            ("issuer", self.issuer.is_empty()),
            ("clientId", self.client_id.is_empty()),
            ("clientSecret", self.client_secret.is_empty()),
            ("redirectUri", self.redirect_uri.is_empty()),
            ("adminGroups, operatorGroups or viewerGroups", self.groups.values().all(Vec::is_empty)),
        ];
        let missing: Vec<_> =
            required.iter().filter(|(_, is_missing)| *is_missing).map(|(name, _)| format!("{PREFIX}{name}")).collect();
        ensure!(missing.is_empty(), "single sign-on also needs {}", missing.join("; "));
        let is_start_page = Url::parse(&self.redirect_uri).is_ok_and(|url| {
            matches!(url.scheme(), "http" | "https")
                && url.path().ends_with(&format!("{base_path}/"))
                && (url.query(), url.fragment()) == (None, None)
        });
        ensure!(
            is_start_page,
            "{PREFIX}redirectUri={}: expected the URL at which users open the console, such as \
             https://mq.example.com{base_path}/",
            self.redirect_uri
        );
        Ok(())
    }

    /// Explains why browsers at `redirectUri` would not return the cookies of a console under this path. It is no
    /// error, because a reverse proxy can rewrite their path.
    pub(super) fn cookie_problem(&self, base_path: &str) -> Option<String> {
        let url = Url::parse(&self.redirect_uri).ok()?;
        let path = url.path();
        (!path.starts_with(&format!("{base_path}/"))).then(|| {
            format!(
                "the console's cookies have the path {base_path}/, so browsers do not send them to {path} of \
                 {PREFIX}redirectUri; use --base-path {path}, or have the reverse proxy rewrite the cookies' path"
            )
        })
    }

    /// Whether email addresses take the place of groups.
    pub(super) fn maps_addresses(&self) -> bool {
        self.groups_claim == "email"
    }

    /// The highest role that one of these groups has.
    pub(super) fn role_of(&self, groups: &[&str]) -> Option<Role> {
        // Only ASCII is folded, because Unicode's rules make different addresses equal.
        let is_member = |mapped: &String| match self.maps_addresses() {
            true => groups.iter().any(|address| address.eq_ignore_ascii_case(mapped)),
            false => groups.contains(&mapped.as_str()),
        };
        let mut roles = self.groups.iter();
        roles.rfind(|(_, mapped)| mapped.iter().any(is_member)).map(|(role, _)| *role)
    }
}

/// Parses a URL of the provider. The client secret and the tokens must not cross a network in plain text.
pub(super) fn check_url(text: &str) -> anyhow::Result<Url> {
    let url = Url::parse(text).ok().filter(|url| url.scheme() == "https" || url.scheme() == "http" && is_loopback(url));
    let url = url.context("expected a URL that begins with https://, or with http:// for a loopback address")?;
    ensure!(url.password().is_none(), "expected a URL without a password");
    Ok(url)
}

pub(super) fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    }
}
