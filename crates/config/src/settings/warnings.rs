//! Warnings about unknown keys, keys without effect and suspicious paths.

use std::fmt::Write as _;
use std::ops::Range;

use crate::key::AnyFamily;
use crate::{Entry, Environment, Properties};

/// Old spellings that still appear in files, and their current names. As in RocketMQ, the old spellings have no effect.
const RENAMED: &[(&str, &str)] = &[
    ("mapedFileSizeCommitLog", "mappedFileSizeCommitLog"),
    ("mapedFileSizeConsumeQueue", "mappedFileSizeConsumeQueue"),
];

/// Keys that guides mention for paths that are always under `storePathRootDir`, and those paths.
const FIXED_PATHS: &[(&str, &str)] = &[
    ("storePathConsumeQueue", "consumequeue"),
    ("storePathIndex", "index"),
    ("storeCheckpoint", "checkpoint"),
    ("abortFile", "abort"),
];

/// Keys that guides mention but RocketMQ ignores, and the explanation.
const IGNORED_BY_ROCKETMQ: &[(&str, &str)] =
    &[("checkTransactionMessageEnable", "not a RocketMQ key; open transactions are always checked")];

/// A list of keys continues in another warning if it would be longer than this.
const LIST_BYTES_MAX: usize = 120;

/// Warnings about a file that was loaded successfully. Each line of a field is one warning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadWarnings {
    /// Lists the unknown keys, each with the most similar valid key.
    pub unknown: String,
    /// Lists the keys that differ from their defaults but have no effect.
    pub no_effect: String,
    /// Lists the sizes that were adopted from existing store files. For servers other than the broker, lists the
    /// values that were replaced because of a limit.
    pub taken: String,
    /// Lists the keys whose values are Windows paths.
    pub foreign_paths: String,
}

impl LoadWarnings {
    /// The warnings that are not empty.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        let lines = [&self.unknown, &self.no_effect, &self.taken, &self.foreign_paths];
        lines.into_iter().flat_map(|text| text.lines())
    }

    /// Adds a key to the list of those without effect.
    pub(super) fn add_no_effect(&mut self, properties: &Properties, key: &str) {
        let heading = format!("{}: accepted, has no effect here:", properties.source.display());
        add_to_list(&mut self.no_effect, &heading, key);
    }
}

/// Appends an item to a list in which each line begins with `heading`.
fn add_to_list(list: &mut String, heading: &str, item: &str) {
    let _ = match list.lines().next_back().map(str::len) {
        None => write!(list, "{heading} {item}"),
        Some(length) if length + item.len() > heading.len() + LIST_BYTES_MAX => write!(list, "\n{heading} {item}"),
        Some(_) => write!(list, ", {item}"),
    }; // writing to a String cannot fail
}

/// Collects the warnings about a loaded file.
pub(crate) fn collect_warnings(
    families: &[&mut dyn AnyFamily],
    properties: &Properties,
    unknown: &[&Entry],
    environment: &Environment,
) -> LoadWarnings {
    let source = properties.source.display();
    let mut warnings = LoadWarnings::default();
    let mut foreign: Vec<&str> = Vec::new();
    for key in properties.entries.iter().map(|entry| entry.key.as_str()) {
        if is_without_effect(families, key, environment) {
            warnings.add_no_effect(properties, &crate::no_effect::describe(key));
        }
        let value = families.iter().find_map(|family| family.text_of(key));
        if cfg!(not(windows)) && key.contains("Path") && value.is_some_and(|path| is_windows_path(&path)) {
            foreign.push(key);
        }
    }
    let comment = markup_comment(properties);
    let unknown: Vec<&Entry> = unknown.iter().copied().filter(|entry| !comment.contains(&entry.line)).collect();
    LoadWarnings {
        unknown: describe_unknown(&unknown, families, properties),
        foreign_paths: match foreign.as_slice() {
            [] => String::new(),
            keys => format!(
                "{source}: Windows paths are treated as relative to the working directory on this system: {}",
                keys.join(", ")
            ),
        },
        ..warnings
    }
}

/// The lines from `<!--` to `-->`. Some of RocketMQ's sample files have their license there, which reads as keys.
fn markup_comment(properties: &Properties) -> Range<usize> {
    let line = |mark: &str| properties.entries.iter().find(|entry| entry.key == mark).map(|entry| entry.line);
    line("<!--").zip(line("-->")).map_or(0..0, |(first, last)| first..last + 1)
}

/// Whether a path starts with a drive letter, like `C:\rocketmq` or `C:/rocketmq`. The separator is not checked,
/// because the properties syntax drops a single backslash.
fn is_windows_path(path: &str) -> bool {
    matches!(path.as_bytes(), [drive, b':', ..] if drive.is_ascii_alphabetic())
}

/// Whether a key has no effect in any family and differs from its default, so that the operator should be warned.
fn is_without_effect(families: &[&mut dyn AnyFamily], key: &str, environment: &Environment) -> bool {
    let mut declared = families.iter().flat_map(|family| family.keys()).filter(|known| known.name == key);
    declared.all(|known| known.flags.is_no_effect)
        && families.iter().any(|family| family.text_of(key) != family.default_of(key, environment))
}

fn describe_unknown(unknown: &[&Entry], families: &[&mut dyn AnyFamily], properties: &Properties) -> String {
    let heading = format!("{}: unknown keys, ignored:", properties.source.display());
    let mut list = String::new();
    for entry in unknown {
        let mut text = entry.key.clone();
        if entry.line > 0 {
            let _ = write!(text, " in line {}", entry.line); // writing to a String cannot fail
        }
        let current_value = |key: &str| match families.iter().find_map(|family| family.text_of(key)).unwrap_or_default()
        {
            value if crate::reveals_secret(key, &value) => "******".to_owned(),
            value if value.is_empty() => "empty".to_owned(),
            value => value,
        };
        if let Some((_, name)) = FIXED_PATHS.iter().find(|(key, _)| *key == entry.key) {
            let _ = write!(
                text,
                " (the path is always {name} under storePathRootDir, which is {})",
                current_value("storePathRootDir")
            );
        } else if let Some((_, why)) = IGNORED_BY_ROCKETMQ.iter().find(|(key, _)| *key == entry.key) {
            let _ = write!(text, " ({why})");
        } else if let Some((_, new)) = RENAMED.iter().find(|(old, _)| *old == entry.key) {
            let _ = write!(text, " (renamed to {new}, which is {})", current_value(new));
        } else if let Some(nearest) =
            crate::text::nearest(&entry.key, families.iter().flat_map(|family| family.keys()).map(|key| key.name))
        {
            let _ = write!(text, " (did you mean {nearest}? It is {})", current_value(nearest));
        }
        add_to_list(&mut list, &heading, &text);
    }
    list
}
