//! `cargo xtask check`: rustfmt, clippy and tests for the crates that a change affects.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use clap::Args;

use crate::cargo;
use crate::workspace::Workspace;

/// The package that enables the features of the whole workspace, so that a few crates reuse its build.
const FEATURES_PACKAGE: &str = "xtask-features";
/// The script that compiles the workspace's own crates incrementally, relative to the root.
const INCREMENTAL_WRAPPER: &str = ".cargo/incremental-rustc";

/// Selects the crates to check. By default, those with committed, uncommitted or untracked changes since the base.
#[derive(Debug, Args)]
pub struct Options {
    /// Check every crate of the workspace
    #[arg(long, conflicts_with_all = ["base", "packages", "dependents"])]
    all: bool,
    /// Check what has changed since the merge base with REV [default: the upstream branch, origin/main or main]
    #[arg(long, value_name = "REV", conflicts_with = "packages")]
    base: Option<String>,
    /// Check this crate, whether it has changed or not; `store` stands for `raptormq-store`
    #[arg(short, long = "package", value_name = "CRATE")]
    packages: Vec<String>,
    /// Also check the crates that depend on the selected ones
    #[arg(long)]
    dependents: bool,
    /// Print the selected crates and exit
    #[arg(long)]
    list: bool,
    /// Only run the tests, and pass these arguments to `cargo test`, as in `-- --test broker slave_reads`
    #[arg(last = true, value_name = "TEST_ARGS")]
    test_arguments: Vec<String>,
}

/// Runs the checks in the workspace of the current directory, and prints a summary.
///
/// # Errors
/// A check failed, or the crates could not be selected.
pub fn run(options: &Options) -> anyhow::Result<()> {
    let workspace = Workspace::load()?;
    let mut selected = select(&workspace, options)?;
    let mut unchecked = workspace.dependents(&selected);
    if options.dependents {
        selected.append(&mut unchecked);
    }
    if options.list {
        selected.iter().for_each(|name| println!("{name}"));
        return Ok(());
    }
    if selected.is_empty() {
        println!("check: no crate has changed; select crates with --base, --package or --all");
        return Ok(());
    }
    println!("check: {}", join(&selected));
    let (mut summary, mut failed) = (String::new(), Vec::new());
    for (name, mut command) in steps(&workspace, &selected, &options.test_arguments) {
        // Most failures of clippy are compile errors, which building the tests would only print again.
        if failed.contains(&"clippy") {
            summary += &format!("  {name:<7} not run\n");
            continue;
        }
        let arguments: Vec<_> = command.get_args().map(|argument| argument.to_string_lossy()).collect();
        println!("== cargo {}", arguments.join(" "));
        let started = Instant::now();
        let has_passed = command.current_dir(&workspace.root).status().context("cannot run cargo")?.success();
        let result = if has_passed { "passed" } else { "FAILED" };
        summary += &format!("  {name:<7} {result} in {} s\n", started.elapsed().as_secs());
        failed.extend((!has_passed).then_some(name));
    }
    print!("\ncheck: {}\n{summary}", join(&selected));
    if !unchecked.is_empty() {
        println!("  not checked without --dependents: {}", join(&unchecked));
    }
    ensure!(failed.is_empty(), "{} failed", failed.join(" and "));
    Ok(())
}

fn select<'a>(workspace: &'a Workspace, options: &Options) -> anyhow::Result<BTreeSet<&'a str>> {
    if options.all {
        Ok(workspace.names())
    } else if options.packages.is_empty() {
        let paths = workspace.changed_paths(options.base.as_deref())?;
        Ok(workspace.affected_by(&paths, &workspace.file_references()?))
    } else {
        options.packages.iter().map(|name| workspace.resolve(name)).collect()
    }
}

fn steps(workspace: &Workspace, packages: &BTreeSet<&str>, test_arguments: &[String]) -> Vec<(&'static str, Command)> {
    let mut test = compiling_command(workspace, "test", packages);
    // The controllers are tested in the simulation of broker groups.
    if packages.contains("raptormq-controller-server") && !packages.contains("raptormq-controller") {
        test.args(["-p", "raptormq-controller"]);
    }
    test.arg("--no-fail-fast").args(test_arguments);
    // With CI=true, which hosted runners set, a test that needs root or a missing tool fails instead of printing SKIPPED.
    test.env_remove("CI");
    if !test_arguments.is_empty() {
        return vec![("test", test)];
    }

    let mut format = command("fmt", packages);
    format.arg("--check");

    let mut clippy = compiling_command(workspace, "clippy", packages);
    clippy.args(["--all-targets", "--", "-D", "warnings"]);

    vec![("format", format), ("clippy", clippy), ("test", test)]
}

fn command(subcommand: &str, packages: &BTreeSet<&str>) -> Command {
    let mut command = cargo();
    command.arg(subcommand).args(packages.iter().flat_map(|name| ["-p", name]));
    command
}

/// A command that reuses the build of the whole workspace, and compiles the changed crates incrementally.
fn compiling_command(workspace: &Workspace, subcommand: &str, packages: &BTreeSet<&str>) -> Command {
    let mut command = command(subcommand, packages);
    command.args(["-p", FEATURES_PACKAGE]);

    // A developer's own choice, such as sccache or CARGO_INCREMENTAL=0, has priority.
    let has_own_choice = ["RUSTC_WRAPPER", "CARGO_INCREMENTAL"].iter().any(|key| std::env::var_os(key).is_some());
    if !has_own_choice {
        command.env("RUSTC_WRAPPER", workspace.root.join(INCREMENTAL_WRAPPER));
        command.env("RAPTORMQ_INCREMENTAL_DIR", workspace.target_directory.join("debug/incremental"));
    }
    command
}

fn join(names: &BTreeSet<&str>) -> String {
    Vec::from_iter(names.iter().copied()).join(", ")
}
