//! A snapshot of the ACL files: the accounts and the global address whitelist.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raptormq_protocol::command::Command;

use crate::account::Account;
use crate::address::AddressRule;
use crate::error::{AclError, Denied};
use crate::file::{AccountConfig, Content, Version};
use crate::signature::ACCESS_KEY;

/// Accounts and addresses of all files.
#[derive(Debug, Default)]
pub struct Rules {
    /// Addresses from which everything is allowed, as they are written.
    pub global_white_addresses: Vec<String>,
    /// The accounts, as they are written.
    pub configs: Vec<AccountConfig>,
    /// The version of each file.
    pub versions: BTreeMap<PathBuf, Version>,
    /// Probable mistakes in the files, one sentence each.
    pub warnings: BTreeSet<String>,
    /// The last non-empty content of each file.
    pub(crate) contents: HashMap<PathBuf, Content>,
    /// The file and the reason of each invalid entry that was left out.
    pub(crate) skipped: BTreeSet<(PathBuf, String)>,
    global: Vec<AddressRule>,
    accounts: HashMap<String, AccountEntry>,
}

#[derive(Debug)]
struct AccountEntry {
    account: Arc<Account>,
    file: PathBuf,
}

impl Rules {
    /// The rules of another server, from its response to GET_BROKER_CLUSTER_ACL_CONFIG.
    ///
    /// # Errors
    /// The response cannot be parsed, or lacks the secrets.
    pub fn from_response(body: &[u8]) -> Result<Rules, AclError> {
        #[derive(Default, serde::Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        struct Response {
            global_white_addrs: Vec<String>,
            plain_access_configs: Vec<AccountConfig>,
        }
        let path = PathBuf::from("the list of accounts");
        let response: Response = serde_json::from_slice(body)
            .map_err(|error| AclError::Content { path: path.clone(), reason: error.to_string() })?;
        let content = Content {
            global_white_remote_addresses: Some(response.global_white_addrs),
            limits: vec![Vec::new(); response.plain_access_configs.len()],
            accounts: Some(response.plain_access_configs),
            ..Content::default()
        };
        let mut rules = Rules::default();
        rules.add_file(path, content, 0);
        rules.check_skipped(&Rules::default()).map(|()| rules)
    }

    /// Rejects an invalid entry that `before` did not have.
    pub(crate) fn check_skipped(&self, before: &Rules) -> Result<(), AclError> {
        match self.skipped.difference(&before.skipped).next().cloned() {
            Some((path, reason)) => Err(AclError::Content { path, reason }),
            None => Ok(()),
        }
    }

    /// Adds a file's content. Accounts defined in an earlier file are skipped, and so are invalid entries, which then grant
    /// nothing. A file without a version is dated now.
    pub(crate) fn add_file(&mut self, path: PathBuf, content: Content, now_ms: i64) {
        for address in content.global_white_remote_addresses.into_iter().flatten() {
            match AddressRule::parse(&address) {
                Ok(rule) => {
                    self.global.push(rule);
                    self.global_white_addresses.push(address);
                }
                Err(error) => self.skip(&path, error, "the address is ignored"),
            }
        }
        self.warnings.extend(content.warnings.iter().map(|warning| format!("{}: {warning}", path.display())));
        for (mut config, limits) in content.accounts.into_iter().flatten().zip(content.limits) {
            let name = config.access_key.clone().unwrap_or_else(|| "without accessKey".to_owned());
            if let Err(error) = AddressRule::parse(config.white_remote_address.as_deref().unwrap_or_default()) {
                self.skip(&path, error, &format!("account {name} must sign its requests from every address"));
                config.white_remote_address = None;
            }
            let mut account = match Account::new(&config) {
                Ok(account) => account,
                Err(error) => {
                    self.skip(&path, error, &format!("account {name} is ignored, so its requests are rejected"));
                    continue;
                }
            };
            limits.iter().for_each(|limit| account.limit(limit));
            if self.accounts.contains_key(&name) {
                self.warnings.insert(format!("{}: duplicate account {name}; the first one is used", path.display()));
                continue;
            }
            self.accounts.insert(name, AccountEntry { account: Arc::new(account), file: path.clone() });
            self.configs.push(config);
        }
        let version = content.data_version.and_then(|versions| versions.first().copied());
        self.versions.insert(path, version.unwrap_or(Version { counter: 0, timestamp: now_ms }));
    }

    fn skip(&mut self, path: &Path, error: AclError, outcome: &str) {
        let reason = match error {
            // RocketMQ's message for this error would reveal the secret.
            AclError::ShortKey { access_key, .. } => {
                format!("the keys of account {access_key} must be longer than 6 characters")
            }
            error => error.to_string().replace('\n', " "),
        };
        self.warnings.insert(format!("{}: {reason}; {outcome}", path.display()));
        self.skipped.insert((path.to_owned(), reason));
    }

    /// The account that signed the request. `None` if it comes from a whitelisted address, where everything is allowed.
    ///
    /// # Errors
    /// The request is not signed by a known account.
    pub fn authenticate(&self, request: &Command<'_>, address: IpAddr) -> Result<Option<&Account>, Denied> {
        let Some(account) = self.named_by(request, address)? else { return Ok(None) };
        match account.secret.verify(request, None) {
            Ok(_) => Ok(Some(account)),
            Err(_) => Err(Denied::Signature(account.access_key().to_owned())),
        }
    }

    /// The account of a request that has passed [`Rules::authenticate`]. The signature is not checked again.
    ///
    /// # Errors
    /// The request names no known account.
    pub fn named_by(&self, request: &Command<'_>, address: IpAddr) -> Result<Option<&Arc<Account>>, Denied> {
        self.named(request.fields.get(ACCESS_KEY), address)
    }

    pub(crate) fn named(&self, access_key: Option<&str>, address: IpAddr) -> Result<Option<&Arc<Account>>, Denied> {
        if self.trusts(address) {
            return Ok(None);
        }
        let account = self.account(access_key.ok_or(Denied::NoAccessKey)?)?;
        Ok((!account.trusts(address)).then_some(account))
    }

    /// Whether the global whitelist has this address.
    pub(crate) fn trusts(&self, address: IpAddr) -> bool {
        self.global.iter().any(|rule| rule.matches(address))
    }

    pub(crate) fn account(&self, access_key: &str) -> Result<&Arc<Account>, Denied> {
        let known = self.accounts.get(access_key);
        known.map(|known| &known.account).ok_or_else(|| Denied::Unknown(access_key.to_owned()))
    }

    /// The file that defines the account.
    pub(crate) fn file_of(&self, access_key: &str) -> Option<&PathBuf> {
        self.accounts.get(access_key).map(|known| &known.file)
    }
}
