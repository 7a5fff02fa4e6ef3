//! The accounts of a broker: loaded from its files, reloaded when they change, and edited by administrators.
//! Java: `acl/plain/PlainPermissionManager.java`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::SystemTime;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use raptormq_protocol::collections::DynSort;

use crate::account::Account;
use crate::address::AddressRule;
use crate::error::AclError;
use crate::file::{self, AccountConfig, Content, Edit, Version};
use crate::permission;
use crate::rules::Rules;

/// Deeper directories are not searched, because symbolic links may form a cycle.
const DIRECTORY_DEPTH_MAX: usize = 8;

/// For how many consecutive calls [`PlainAcl::follow`] waits for a missing file to return.
const MISSES_MAX: u32 = 5;

/// The warning for a file that had content and is now empty.
const EMPTIED: &str = "the file is empty, so its previous accounts still apply; write `accounts: []` to remove them";

/// The accounts and their files.
pub struct PlainAcl {
    /// Every `.yml` and `.yaml` below is read.
    directory: PathBuf,
    /// The file for new accounts.
    default_file: PathBuf,
    rules: ArcSwap<Rules>,
    /// The stamps of the files when they were loaded. The lock is held while files are read or changed.
    seen: Mutex<Vec<FileStamp>>,
    /// The number of consecutive scans in which a file was missing.
    misses: AtomicU32,
}

/// A file's path, modification time and size.
type FileStamp = (PathBuf, Option<SystemTime>, u64);

impl PlainAcl {
    /// Reads the files of the home directory: `conf/acl` and what is below, then `default_file`, which need not exist.
    /// An invalid account or address is left out with a warning.
    ///
    /// # Errors
    /// A file is unreadable, or is not YAML of the expected structure.
    pub fn open(home: &Path, default_file: &Path, now_ms: i64) -> Result<PlainAcl, AclError> {
        let acl = PlainAcl {
            directory: home.join("conf").join("acl"),
            default_file: home.join(default_file),
            rules: ArcSwap::default(),
            seen: Mutex::default(),
            misses: AtomicU32::new(0),
        };
        let mut seen = acl.seen.lock();
        *seen = acl.scan();
        let rules = acl.read(&seen, now_ms)?;
        drop(seen);
        acl.install(rules);
        Ok(acl)
    }

    /// The current rules.
    pub fn rules(&self) -> Guard<Arc<Rules>> {
        self.rules.load()
    }

    /// The version of the file for new accounts.
    pub fn version(&self) -> Version {
        self.rules.load().versions.get(&self.default_file).copied().unwrap_or_default()
    }

    /// Reloads the files if one of them has changed, and returns whether it did. While a file is invalid, the previous
    /// rules stay in force. A file that has become empty keeps its previous content, as it is probably being written.
    ///
    /// # Errors
    /// A file is unreadable or invalid. The error is not repeated until the file changes.
    pub fn reload(&self, now_ms: i64) -> Result<bool, AclError> {
        self.reload_after(0, now_ms)
    }

    /// As [`PlainAcl::reload`], to be called periodically: five calls pass before a file counts as removed, because
    /// some editors remove the old file before they write the new one.
    ///
    /// # Errors
    /// As [`PlainAcl::reload`].
    pub fn follow(&self, now_ms: i64) -> Result<bool, AclError> {
        self.reload_after(MISSES_MAX, now_ms)
    }

    fn reload_after(&self, misses_max: u32, now_ms: i64) -> Result<bool, AclError> {
        let mut seen = self.seen.lock();
        let now = self.scan();
        let is_one_gone = now != *seen && seen.iter().any(|(path, ..)| now.iter().all(|(other, ..)| other != path));
        if is_one_gone && self.misses.fetch_add(1, Ordering::Relaxed) < misses_max {
            return Ok(false);
        }
        self.misses.store(0, Ordering::Relaxed);
        if now == *seen {
            return Ok(false);
        }
        *seen = now;
        self.replace_rules(&seen, now_ms)?;
        Ok(true)
    }

    /// Creates or updates an account.
    ///
    /// # Errors
    /// The account is invalid, or the file cannot be written. Nothing is changed.
    pub fn put(&self, account: &AccountConfig, now_ms: i64) -> Result<(), AclError> {
        Account::new(&AccountConfig { topic_perms: None, group_perms: None, ..account.clone() })?;
        let mut resources = account.topic_perms.iter().chain(&account.group_perms).flatten();
        resources.try_for_each(|resource| permission::check(resource))?;
        let access_key = account.access_key.as_deref().unwrap_or_default();
        let file = self.rules.load().file_of(access_key).unwrap_or(&self.default_file).clone();
        self.edit(&file, &Edit::Put(account), now_ms).map(drop)
    }

    /// Removes an account; `false` if it does not exist.
    ///
    /// # Errors
    /// The file cannot be changed.
    pub fn delete(&self, access_key: &str, now_ms: i64) -> Result<bool, AclError> {
        match self.rules.load().file_of(access_key).cloned() {
            Some(file) => self.edit(&file, &Edit::Delete(access_key), now_ms),
            None => Ok(false),
        }
    }

    /// Sets the global address whitelist of a file, by default of the file for new accounts. Returns `false`, and
    /// changes nothing, if `file` is not one of the loaded files.
    ///
    /// # Errors
    /// An address is invalid, or the file cannot be changed.
    pub fn set_global_addresses(
        &self,
        addresses: &[String],
        file: Option<&Path>,
        now_ms: i64,
    ) -> Result<bool, AclError> {
        addresses.iter().try_for_each(|address| AddressRule::parse(address).map(drop))?;
        let file = file.unwrap_or(&self.default_file);
        if file != self.default_file && !self.rules.load().versions.contains_key(file) {
            return Ok(false);
        }
        self.edit(file, &Edit::GlobalAddresses(addresses), now_ms)
    }

    fn edit(&self, path: &Path, edit: &Edit<'_>, now_ms: i64) -> Result<bool, AclError> {
        let mut seen = self.seen.lock();
        // Editing an emptied file would replace all its accounts with this one change.
        if self.rules.load().contents.contains_key(path) && Content::read(path)?.is_none() {
            return Err(AclError::Content { path: path.into(), reason: EMPTIED.into() });
        }
        let is_changed = file::edit(path, edit, now_ms)?;
        *seen = self.scan();
        self.replace_rules(&seen, now_ms)?;
        Ok(is_changed)
    }

    /// Unlike at the start, there are rules to keep, so a new mistake must not lock an account out.
    fn replace_rules(&self, files: &[FileStamp], now_ms: i64) -> Result<(), AclError> {
        let rules = self.read(files, now_ms)?;
        rules.check_skipped(&self.rules.load())?;
        self.install(rules);
        Ok(())
    }

    fn install(&self, rules: Rules) {
        for warning in rules.warnings.difference(&self.rules.load().warnings) {
            tracing::warn!(target: "terminal", "{warning}");
        }
        self.rules.store(Arc::new(rules));
    }

    fn read(&self, files: &[FileStamp], now_ms: i64) -> Result<Rules, AclError> {
        let (before, mut rules) = (self.rules.load(), Rules::default());
        for (path, ..) in files {
            let earlier = |content: &Content| Content { warnings: vec![EMPTIED.into()], ..content.clone() };
            // A file that has only comments is not being written: its accounts were commented out.
            let is_blank = |_: &&Content| std::fs::read(path).map_or(true, |text| text.trim_ascii().is_empty());
            let content = Content::read(path)?.or_else(|| before.contents.get(path).filter(is_blank).map(earlier));
            rules.add_file(path.clone(), content.clone().unwrap_or_default(), now_ms);
            rules.contents.extend(content.map(|content| (path.clone(), content)));
        }
        Ok(rules)
    }

    /// Lists the files in order of precedence.
    fn scan(&self) -> Vec<FileStamp> {
        let mut files = Vec::new();
        collect(&self.directory, DIRECTORY_DEPTH_MAX, &mut files);
        files.dyn_sort();
        if self.default_file.is_file() && !files.contains(&self.default_file) {
            files.push(self.default_file.clone());
        }
        let stamp = |path: PathBuf| match std::fs::metadata(&path) {
            Ok(metadata) => (path, metadata.modified().ok(), metadata.len()),
            Err(_) => (path, None, 0),
        };
        files.into_iter().map(stamp).collect()
    }
}

fn collect(directory: &Path, depth: usize, files: &mut Vec<PathBuf>) {
    // A missing directory has no files.
    let Ok(entries) = std::fs::read_dir(directory) else { return };
    // Kubernetes keeps the files of a ConfigMap or Secret in `..data` and `..TIMESTAMP`, and links to them from above.
    let entries = entries.flatten().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".."));
    for path in entries.map(|entry| entry.path()) {
        if path.is_dir() {
            if depth > 0 {
                collect(&path, depth - 1, files);
            }
        } else if path.extension().is_some_and(|end| end == "yml" || end == "yaml") {
            files.push(path);
        }
    }
}
