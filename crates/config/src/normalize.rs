//! Normalizes hand-written values. Unambiguous variations are accepted, and ambiguous ones are reported.
//!
//! Java's syntax has no quotes, trailing comments or variables. [`crate::literal`] ensures that a broker that ran with
//! the literal interpretation of such a value keeps its store.

use std::path::Path;

use crate::text::{is_blank, normalize_whitespace, without_comment};
use crate::{ConfigError, Entry, Environment, Flags, Key, Properties, Value};

/// Straight and typographic quotes.
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// Keys for which an empty value is useless, so that the default applies instead.
const NEVER_EMPTY: [&str; 6] =
    ["brokerName", "brokerClusterName", "brokerIP1", "brokerIP2", "storePathRootDir", "kvConfigPath"];

impl Properties {
    /// Normalizes the values of `keys`: removes surrounding quotes and trailing comments, and expands `~`, `$HOME` and
    /// `$ROCKETMQ_HOME` in paths. Secrets are left unchanged. Returns the result with warnings.
    ///
    /// # Errors
    /// An ambiguous value, with its file and line.
    pub fn normalize(&self, keys: &[Key], environment: &Environment) -> Result<(Properties, Vec<String>), ConfigError> {
        let (mut entries, mut warnings) = (Vec::new(), Vec::new());
        for entry in &self.entries {
            entries.extend(self.normalize_entry(entry, keys, environment, &mut warnings)?);
        }
        Ok((Properties { source: self.source.clone(), entries }, warnings))
    }

    /// Like [`Properties::normalize`], but keeps an ambiguous value as it is written, as RocketMQ does, with a warning.
    pub(crate) fn normalize_or_keep(&self, keys: &[Key], environment: &Environment) -> (Properties, Vec<String>) {
        let (mut entries, mut warnings) = (Vec::new(), Vec::new());
        for entry in &self.entries {
            entries.extend(self.normalize_entry(entry, keys, environment, &mut warnings).unwrap_or_else(|rejection| {
                warnings.push(format!("{rejection}. The line is read literally"));
                Some(entry.clone())
            }));
        }
        (Properties { source: self.source.clone(), entries }, warnings)
    }

    /// Normalizes a file whose keys are declared elsewhere, such as the console's, by the rules of a server's file.
    /// `is_path` selects the keys that name files. Returns the result with warnings.
    pub fn normalize_undeclared(
        &self,
        is_path: impl Fn(&str) -> bool,
        environment: &Environment,
    ) -> (Properties, Vec<String>) {
        let (mut normalized, mut warnings) = (self.clone(), Vec::new());
        for entry in normalized.entries.iter_mut().filter(|entry| !crate::may_be_secret(&entry.key)) {
            let name = if is_path(&entry.key) { "anyPath" } else { "anyText" };
            let key = Key { name, field: "", kind: String::TYPE, doc: "", default_from: "", flags: Flags::NONE };
            match self.normalize_as(entry, &key, environment, &mut warnings) {
                Ok(Some(read)) => *entry = read,
                Ok(None) => {}
                Err(rejection) => warnings.push(format!("{rejection}. The line is read literally")),
            }
        }
        (normalized, warnings)
    }

    /// Normalizes one entry. Returns `None` if the entry should be ignored.
    fn normalize_entry(
        &self,
        entry: &Entry,
        keys: &[Key],
        environment: &Environment,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Entry>, ConfigError> {
        match keys.iter().find(|key| key.name == entry.key && !key.is_secret()) {
            Some(key) => self.normalize_as(entry, key, environment, warnings),
            None => Ok(Some(entry.clone())),
        }
    }

    fn normalize_as(
        &self,
        entry: &Entry,
        key: &Key,
        environment: &Environment,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Entry>, ConfigError> {
        let written = entry.value.trim_matches(is_blank);
        let shown = if crate::reveals_secret(key.name, written) { "******" } else { written };
        let line = format!("{}: {}={shown}", self.origin(entry), entry.key);
        let normalized = value(key, written, environment);
        if key.is_path() && normalized.as_deref() != Ok(written) && Path::new(written).exists() {
            warnings.push(format!("{line} is read literally, because a file or directory with that name exists"));
            return Ok(Some(entry.clone()));
        }
        match normalized {
            Ok(value) if value.is_empty() && NEVER_EMPTY.contains(&key.name) => {
                warnings.push(format!("{line} has no value and is ignored; set a value, or remove the line"));
                Ok(None)
            }
            Ok(value) => Ok(Some(Entry { value, ..entry.clone() })),
            Err(_) if key.flags.is_no_effect => Ok(Some(entry.clone())),
            Err(reason) => Err(ConfigError::Refused { key: line, reason }),
        }
    }
}

fn value(key: &Key, written: &str, environment: &Environment) -> Result<String, &'static str> {
    let separator = match key.name {
        "namesrvAddr" | "controllerAddr" | "controllerDLegerPeers" | "deleteWhen" => Some(";"),
        "jRaftInitConf" | "jRaftControllerRPCAddr" => Some(","),
        "messageDelayLevel" => Some(" "),
        _ => None,
    };
    let is_list = separator.is_some();
    let bare = match QUOTES.iter().find_map(|(open, close)| Some(written.strip_prefix(*open)?.split_once(*close))) {
        Some(Some((inner, rest))) if without_comment(rest).trim().is_empty() => inner,
        Some(_) => return Err("the quotes do not enclose the whole value; remove them"),
        // Inside a word of a name or path, `#` is an ordinary character.
        None if key.kind == <String as Value>::TYPE && !key.flags.is_address && !is_list => without_comment(written),
        None => written.split('#').next().unwrap_or_default(),
    };
    let bare = normalize_whitespace(bare);
    let bare = bare.split(" // ").next().unwrap_or_default().trim();
    match separator {
        Some(separator) => Ok(list(bare, separator)),
        None if key.is_path() => {
            let paths: Result<Vec<_>, _> = bare.split(',').map(|one| path(one, environment)).collect();
            Ok(paths?.join(","))
        }
        None => Ok(bare.to_owned()),
    }
}

/// Splits a list at commas, semicolons and spaces, and joins it with `separator`.
pub(crate) fn list(written: &str, separator: &str) -> String {
    let items = written.split(|c| is_blank(c) || matches!(c, ',' | ';' | '，' | '；' | '"' | '\''));
    items.filter(|item| !item.is_empty()).collect::<Vec<_>>().join(separator)
}

fn path(written: &str, environment: &Environment) -> Result<String, &'static str> {
    let trimmed = written.trim_start();
    let (first, rest) = trimmed.split_at(trimmed.find('/').unwrap_or(trimmed.len()));
    let unknown = "only ~, $HOME, ${user.home} and $ROCKETMQ_HOME are expanded, and only at the start of a path; write the full path";
    let directory = match first {
        _ if rest.contains("${") || rest.contains("/$") => return Err(unknown),
        "~" | "$HOME" | "${HOME}" | "${user.home}" => &environment.home,
        "$ROCKETMQ_HOME" | "${ROCKETMQ_HOME}" | "${rocketmq.home.dir}" => &environment.rocketmq_home,
        _ if first.starts_with(['~', '$', '%']) || first.contains("${") => return Err(unknown),
        _ => return Ok(written.to_owned()),
    };
    if directory.is_empty() {
        Err("the variable is not set; write the full path")
    } else {
        Ok(format!("{directory}{rest}"))
    }
}
