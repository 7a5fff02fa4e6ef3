//! Checks the scripts, plugins and logging configuration of an installation.

use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use super::servers::Server;
use super::{Installation, Release, edit, entries};
use crate::jvm::script::{NOT_PLAIN, Script};
use crate::jvm::{self, Program, logback};
use crate::tool::doctor::report::{Finding, Report};
use crate::tool::shell::quoted;

/// RocketMQ's scripts that may have options, and the program that each starts.
const SCRIPTS: [(&str, Program); 8] = [
    ("runbroker.sh", Program::Broker),
    ("runserver.sh", Program::Namesrv),
    ("tools.sh", Program::Tools),
    ("mqbroker", Program::Broker),
    ("mqnamesrv", Program::Namesrv),
    ("mqcontroller", Program::Controller),
    ("mqproxy", Program::Proxy),
    ("mqadmin", Program::Tools),
];

/// The start of the name of a file that registers a plugin. The name of the plugin's interface follows.
const SERVICE_PREFIX: &str = "META-INF/service/org.apache.rocketmq.";
/// The interface that the broker's own archive registers, for `plain_acl.yml`.
const BUILT_IN_SERVICE: &str = "acl.AccessValidator";
/// An archive lists its files at its end. This is enough for about 30,000 files.
const ARCHIVE_TAIL_BYTES: u64 = 4 << 20;
const PLUGIN_ADVICE: &str = "RaptorMQ loads no Java code, so replace its function before the move";

/// The release in the name of the broker's archive.
pub(super) fn release(directory: &Path) -> Option<Release> {
    entries(&directory.join("lib")).iter().find_map(|path| broker_archive_release(path))
}

fn broker_archive_release(path: &Path) -> Option<Release> {
    let version = path.file_name()?.to_str()?.strip_prefix("rocketmq-broker-")?;
    let mut numbers = version.split(['.', '-']).map_while(|number| number.parse().ok());
    Some([numbers.next()?, numbers.next()?, numbers.next()?])
}

pub(super) fn examine(report: &mut Report, installation: &Installation) {
    let directory = &installation.directory;
    let finding = match installation.release {
        Some([major, minor, patch]) => {
            Finding::Ok(format!("RocketMQ {major}.{minor}.{patch} in {}", directory.display()))
        }
        None => Finding::Warning(
            "lib has no rocketmq-broker-VERSION.jar, so the steps that depend on the release are not listed".to_owned(),
            "mqadmin clusterList  # shows the release; its steps are in docs/reference/migration.md".to_owned(),
        ),
    };
    report.add("installation", finding);

    for (name, program) in SCRIPTS {
        script(report, directory, &directory.join("bin").join(name), program);
    }
    plugins(report, directory);
}

/// Lists the options of a script. Values other than its own paths are omitted, because they may be secrets.
fn script(report: &mut Report, installation: &Path, path: &Path, program: Program) {
    let script = Script::read(path);
    let own_script = format!("{}  # in RaptorMQ's directory", edit(program.script()));

    for problem in script.problems {
        report.add("option", Finding::Warning(problem, edit(path)));
    }
    for (name, option) in &script.options {
        if logback::PROPERTIES.contains(&name.as_str()) {
            continue;
        }
        let text = match &option.value {
            // In RaptorMQ's script, $BASE_DIR and $ROCKETMQ_HOME name another directory.
            Some(value) if Path::new(value).starts_with(installation) => format!(
                "{} sets -D{name}={value}; add that option to RaptorMQ's script with this full path, and keep those files",
                option.origin
            ),
            Some(_) => format!("{} sets -D{name}; add that option to RaptorMQ's script", option.origin),
            None => format!("{}: RaptorMQ cannot read -D{name}, because {NOT_PLAIN}", option.origin),
        };
        report.add("option", Finding::Warning(text, own_script.clone()));
    }

    // An unreadable script is among the problems above.
    let text = jvm::read_text(path).unwrap_or_default();
    for (index, line) in text.lines().enumerate() {
        if line.contains("-javaagent:") && !line.trim_start().starts_with('#') {
            let text = format!("{} line {} loads a Java agent; {PLUGIN_ADVICE}", path.display(), index + 1);
            report.add("plugin", Finding::Warning(text, format!("grep -n javaagent {}", quoted(path.display()))));
        }
    }
}

/// Finds the plugins that RocketMQ loads from its class path. Those that a key names are reported with that key.
fn plugins(report: &mut Report, directory: &Path) {
    for path in entries(&directory.join("conf/META-INF/service")) {
        let text = format!("{} registers a plugin; {PLUGIN_ADVICE}", path.display());
        report.add("plugin", Finding::Failure(text, format!("cat {}  # names its classes", quoted(path.display()))));
    }

    for path in entries(&directory.join("lib")).iter().filter(|path| path.is_file()) {
        let command = format!("unzip -p {} 'META-INF/service/*'  # names its classes", quoted(path.display()));
        match registers_plugin(path) {
            Ok(false) => {}
            Ok(true) => {
                let text = format!("{} registers a plugin; {PLUGIN_ADVICE}", path.display());
                report.add("plugin", Finding::Failure(text, command));
            }
            Err(error) => {
                let text = format!("cannot search {} for plugins: {error}", path.display());
                report.add("plugin", Finding::Warning(text, command));
            }
        }
    }
}

/// Searches the list of an archive's files, which is never compressed.
fn registers_plugin(archive: &Path) -> io::Result<bool> {
    let mut file = std::fs::File::open(archive)?;
    let start = file.metadata()?.len().saturating_sub(ARCHIVE_TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut tail = Vec::new();
    file.take(ARCHIVE_TAIL_BYTES).read_to_end(&mut tail)?;

    let is_broker = broker_archive_release(archive).is_some();
    let text = String::from_utf8_lossy(&tail);
    let mut services = text.split(SERVICE_PREFIX).skip(1);
    Ok(services.any(|service| !(is_broker && service.starts_with(BUILT_IN_SERVICE))))
}

/// Reports the edits in a server's logback files.
pub(super) fn logging(report: &mut Report, installation: &Installation, server: &Server) {
    let directories = std::slice::from_ref(&installation.directory);
    for path in logback::files(server.program, directories, &server.invocation.system_properties) {
        let edits = match jvm::read_text(&path) {
            Ok(xml) => Vec::from_iter(logback::edits(&xml)).join(", "),
            Err(error) => format!("cannot be read ({error})"),
        };
        if !edits.is_empty() {
            let text = format!("{} {edits}, but RaptorMQ does not use it. {}", path.display(), logback::ADVICE);
            let command = "ln -sT DIRECTORY ~/logs/rocketmqlogs  # or export ROCKETMQ_LOG_LEVEL=LEVEL";
            report.add("logging", Finding::Warning(text, command.to_owned()));
        }
    }
}
