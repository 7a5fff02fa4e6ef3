//! RocketMQ's logging configuration, which RaptorMQ does not use.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::Program;
use crate::role::load::SystemProperties;

/// The system properties that name a logback file.
pub(crate) const PROPERTIES: [&str; 2] = ["logback.configurationFile", "rmq.logback.configurationFile"];

/// What to do instead of editing a logback file.
pub(crate) const ADVICE: &str = "To move the logs, make ~/logs/rocketmqlogs a symbolic link, or set \
    ROCKETMQ_LOG_STDOUT=true. Set the level with ROCKETMQ_LOG_LEVEL";

/// The start of every log file's path in RocketMQ's own logback files.
const DEFAULT_DIRECTORY: &str = "${user.home}/logs/rocketmqlogs";

/// The existing files that RocketMQ 4 or 5 would read for `program`.
pub(crate) fn files(program: Program, installations: &[PathBuf], properties: &SystemProperties) -> BTreeSet<PathBuf> {
    let name = program.name();
    let mut paths: Vec<PathBuf> = PROPERTIES.iter().filter_map(|key| properties.get(*key)).map(PathBuf::from).collect();
    for directory in installations {
        paths.push(directory.join(format!("conf/logback_{name}.xml")));
        paths.push(directory.join(format!("conf/rmq.{name}.logback.xml")));
    }
    paths.iter().filter_map(|path| path.canonicalize().ok()).collect()
}

/// Describes how the locations, levels and appenders of a logback file differ from RocketMQ's defaults.
pub(crate) fn edits(xml: &str) -> BTreeSet<String> {
    let mut edits = BTreeSet::new();
    let mut rest = xml;
    while let Some((_, markup)) = rest.split_once('<') {
        let end = if markup.starts_with("!--") { "-->" } else { ">" };
        let Some((tag, following)) = markup.split_once(end) else { break };
        let content = following.split('<').next().unwrap_or_default();
        if let Some(edit) = edit(tag, content.trim()) {
            edits.insert(edit);
        }
        rest = following;
    }
    edits
}

fn edit(tag: &str, content: &str) -> Option<String> {
    match tag.split_whitespace().next()? {
        "file" => {
            let path = content.replace("${file.separator}", "/");
            let directory = path.rsplit_once('/').map_or(".", |(directory, _)| directory);
            (!path.starts_with(DEFAULT_DIRECTORY)).then(|| format!("writes to {directory}"))
        }
        "property" => Some(format!("defines {}", attribute(tag, "name")?)),
        "root" | "logger" | "level" => {
            let level = attribute(tag, "level").or(attribute(tag, "value"))?;
            (!level.eq_ignore_ascii_case("INFO")).then(|| format!("sets the level {level}"))
        }
        "appender" => {
            let class = attribute(tag, "class")?.rsplit('.').next()?;
            let is_usual =
                matches!(class, "RollingFileAppender" | "AsyncAppender" | "ConsoleAppender" | "SiftingAppender");
            (!is_usual).then(|| format!("uses a {class}"))
        }
        _ => None,
    }
}

fn attribute<'a>(tag: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = tag.split_once(&format!("{name}="))?;
    rest.split(['"', '\'']).nth(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_from_the_defaults_are_edits() {
        let usual = r#"<file> ${user.home}${file.separator}logs/rocketmqlogs/a.log</file><root level="INFO">
            <!-- <file>/old/a.log</file> -->"#;
        assert!(edits(usual).is_empty());

        let edited = edits("<file>/data/a.log</file><file>/data/b.log</file><level value='WARN'/>");
        assert_eq!(Vec::from_iter(edited), ["sets the level WARN", "writes to /data"]);
    }
}
