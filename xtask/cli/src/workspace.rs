//! The crates of the workspace, and which of them a set of changed files affects.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::cargo;

/// Files and directories that affect how every crate is built or checked.
const GLOBAL_INPUTS: [&str; 4] = ["Cargo.toml", ".cargo", "clippy.toml", "rustfmt.toml"];
/// The default base is the first of these that exists.
const DEFAULT_BASES: [&str; 3] = ["@{upstream}", "origin/main", "main"];

pub(crate) struct Workspace {
    pub(crate) root: PathBuf,
    pub(crate) target_directory: PathBuf,
    members: Vec<Member>,
}

struct Member {
    name: String,
    /// Relative to the root.
    directory: PathBuf,
    /// Including those of its tests and its build script.
    dependencies: Vec<String>,
}

/// A relative path in a source file, such as `../../golden/vectors/`, through which a crate reads files outside its
/// directory.
pub(crate) struct FileReference {
    source: String,
    /// The path without its leading `../`. It may end in the middle of a name that the source completes at run time.
    prefix: String,
}

impl Workspace {
    /// The workspace that contains the current directory.
    pub(crate) fn load() -> anyhow::Result<Workspace> {
        let metadata = stdout_of(cargo().args(["metadata", "--no-deps", "--format-version=1"]))?;
        Workspace::parse(&serde_json::from_str(&metadata)?).context("unexpected output from cargo metadata")
    }

    fn parse(metadata: &Value) -> Option<Workspace> {
        let root = PathBuf::from(metadata["workspace_root"].as_str()?);
        let target_directory = PathBuf::from(metadata["target_directory"].as_str()?);
        let name = |package: &Value| package["name"].as_str().map(str::to_owned);
        let member = |package: &Value| {
            let directory = Path::new(package["manifest_path"].as_str()?).parent()?.strip_prefix(&root).ok()?;
            let dependencies = package["dependencies"].as_array()?.iter().map(name).collect::<Option<_>>()?;
            Some(Member { name: name(package)?, directory: directory.to_owned(), dependencies })
        };
        let members = metadata["packages"].as_array()?.iter().map(member).collect::<Option<_>>()?;
        Some(Workspace { root, target_directory, members })
    }

    pub(crate) fn names(&self) -> BTreeSet<&str> {
        self.members.iter().map(|member| member.name.as_str()).collect()
    }

    /// The full name of the crate that has this name or directory name.
    pub(crate) fn resolve(&self, name: &str) -> anyhow::Result<&str> {
        let member = self.members.iter().find(|member| member.name == name || member.directory.ends_with(name));
        let error = || format!("unknown crate {name}; expected one of {}", Vec::from_iter(self.names()).join(", "));
        Ok(&member.with_context(error)?.name)
    }

    /// The other crates that depend on one of these, directly or indirectly.
    pub(crate) fn dependents<'a>(&'a self, selected: &BTreeSet<&'a str>) -> BTreeSet<&'a str> {
        let (mut reached, mut pending) = (selected.clone(), Vec::from_iter(selected.iter().copied()));
        while let Some(name) = pending.pop() {
            let users = self.members.iter().filter(|member| member.dependencies.iter().any(|other| other == name));
            pending.extend(users.map(|member| member.name.as_str()).filter(|user| reached.insert(user)));
        }
        &reached - selected
    }

    /// The crates that contain or read one of these files. Paths are relative to the root.
    pub(crate) fn affected_by(&self, paths: &[String], references: &[FileReference]) -> BTreeSet<&str> {
        let is_global = |path: &String| GLOBAL_INPUTS.iter().any(|input| Path::new(path).starts_with(input));
        // A lock file that changes along with a crate's manifest reflects that change. On its own it is an update.
        let is_member_manifest = |path: &String| path.ends_with("/Cargo.toml") && self.owner(path).is_some();
        let is_update = paths.iter().any(|path| path == "Cargo.lock") && !paths.iter().any(is_member_manifest);
        if is_update || paths.iter().any(is_global) {
            return self.names();
        }
        let is_changed = |reference: &&FileReference| paths.iter().any(|path| path.starts_with(&reference.prefix));
        let readers = references.iter().filter(is_changed).map(|reference| &reference.source);
        paths.iter().chain(readers).filter_map(|path| self.owner(path)).collect()
    }

    /// The innermost crate that contains a file.
    fn owner(&self, path: &str) -> Option<&str> {
        let owners = self.members.iter().filter(|member| Path::new(path).starts_with(&member.directory));
        Some(&owners.max_by_key(|member| member.directory.components().count())?.name)
    }

    /// The files that differ from the merge base of `base` and `HEAD`, whether committed, uncommitted or untracked.
    pub(crate) fn changed_paths(&self, base: Option<&str>) -> anyhow::Result<Vec<String>> {
        let merge_base = |base| stdout_of(&mut self.git(&["merge-base", "--end-of-options", base, "HEAD"]));
        let commit = match base {
            Some(base) => merge_base(base)?,
            None => DEFAULT_BASES.into_iter().find_map(|base| merge_base(base).ok()).context(
                "cannot find a merge base with the upstream branch, origin/main or main; use --base, --package or --all",
            )?,
        };
        // Without rename detection, a file that moves between crates counts for both.
        let tracked = stdout_of(&mut self.git(&[
            "diff",
            "-z",
            "--name-only",
            "--relative",
            "--no-renames",
            commit.trim(),
            "--",
        ]))?;
        let untracked = stdout_of(&mut self.git(&["ls-files", "-z", "--others", "--exclude-standard"]))?;
        Ok((tracked + &untracked).split_terminator('\0').map(str::to_owned).collect())
    }

    /// Finds the references in the Rust sources, so that no list of them needs to be maintained.
    pub(crate) fn file_references(&self) -> anyhow::Result<Vec<FileReference>> {
        let pattern = r#""/?(\{\}/)?(\.\./)+[A-Za-z][A-Za-z0-9_./-]+"#;
        let mut grep =
            self.git(&["grep", "--untracked", "--no-color", "--no-line-number", "-oE", pattern, "--", "*.rs"]);
        let output = grep.stderr(Stdio::inherit()).output().context("cannot run git")?;
        // Status 1 means that nothing matched.
        ensure!(matches!(output.status.code(), Some(0 | 1)), "git grep failed: {}", output.status);
        let reference = |line: &str| {
            let (source, literal) = line.split_once(':')?;
            Some(FileReference { source: source.to_owned(), prefix: literal.rsplit("../").next()?.to_owned() })
        };
        Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(reference).collect())
    }

    fn git(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("git");
        command.args(arguments).current_dir(&self.root);
        command
    }
}

fn stdout_of(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    ensure!(
        output.status.success(),
        "{program} failed ({}): {}",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [&str; 4] = ["broker", "store", "tool", "tool-cli"];

    fn workspace() -> Workspace {
        let member = |name: &str, directory: &str, dependency: &str| Member {
            name: name.to_owned(),
            directory: directory.into(),
            dependencies: vec![dependency.to_owned()],
        };
        let members = vec![
            member("store", "crates/store", "bytes"),
            member("broker", "crates/broker", "store"),
            member("tool", "tool", "broker"),
            member("tool-cli", "tool/cli", "clap"),
        ];
        Workspace { root: PathBuf::new(), target_directory: PathBuf::new(), members }
    }

    #[test]
    fn paths_map_to_the_crates_that_contain_or_read_them() {
        let workspace = workspace();
        let references =
            [FileReference { source: "crates/broker/tests/a.rs".into(), prefix: "golden/vectors/".into() }];
        for (paths, expected) in [
            ("crates/store/src/lib.rs", &["store"][..]),
            ("crates/store/tests/a.rs crates/broker/README.md", &["broker", "store"]),
            ("crates/store-old/src/lib.rs README.md docs/a.md", &[]),
            ("tool/src/main.rs", &["tool"]),
            ("tool/cli/src/main.rs", &["tool-cli"]),
            ("golden/vectors/a.json", &["broker"]),
            ("golden/recorder/a.py", &[]),
            ("crates/store/Cargo.toml Cargo.lock", &["store"]),
            ("fuzz/Cargo.toml Cargo.lock", &ALL),
            ("Cargo.toml", &ALL),
            (".cargo/config.toml", &ALL),
        ] {
            let paths: Vec<_> = paths.split(' ').map(str::to_owned).collect();
            assert_eq!(Vec::from_iter(workspace.affected_by(&paths, &references)), expected, "{paths:?}");
        }
    }

    #[test]
    fn dependents_are_transitive_and_exclude_the_selection() {
        assert_eq!(workspace().dependents(&["store"].into()), ["broker", "tool"].into());
        assert_eq!(workspace().dependents(&["store", "broker"].into()), ["tool"].into());
    }

    #[test]
    fn a_crate_is_found_by_its_name_or_its_directory() {
        let workspace = workspace();
        assert_eq!([workspace.resolve("tool-cli").unwrap(), workspace.resolve("cli").unwrap()], ["tool-cli"; 2]);
        assert!(workspace.resolve("stor").unwrap_err().to_string().contains("broker, store, tool, tool-cli"));
    }
}
