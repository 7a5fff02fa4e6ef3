//! `cargo xtask check` in a small Git repository.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

/// A workspace with the crates `a`, `b` and `c`, on a branch that has just left `main`. `c` reads `data/`.
struct Repository(TempDir);

impl Repository {
    fn new() -> Repository {
        let repository = Repository(tempfile::tempdir().unwrap());
        let wrapper = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.cargo/incremental-rustc");
        repository.shell(&format!("mkdir .cargo; cp '{wrapper}' .cargo"));
        repository.shell(
            r#"printf '[workspace]\nresolver = "3"\nmembers = ["a", "b", "c", "xtask-features"]\n' > Cargo.toml
            printf 'target\nCargo.lock\n' > .gitignore
            for name in a b c xtask-features; do
                mkdir -p $name/src
                printf '[package]\nname = "%s"\nedition = "2024"\n' $name > $name/Cargo.toml
                echo "//! Crate $name." > $name/src/lib.rs
            done
            echo 'pub const INPUT: &str = "../data/";' >> c/src/lib.rs
            git init -qb main; git add -A; git commit -qm base; git checkout -qb topic"#,
        );
        repository
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.0).env("CARGO_TARGET_DIR", "target").env("GIT_CONFIG_GLOBAL", "/dev/null");
        // A Git hook that runs the tests has these set to the real repository.
        command.env_remove("GIT_DIR").env_remove("GIT_INDEX_FILE").env_remove("GIT_WORK_TREE");
        command.env_remove("RUSTC_WRAPPER").env_remove("CARGO_INCREMENTAL");
        command
    }

    fn shell(&self, script: &str) {
        let script =
            format!("git() {{ command git -c user.name=test -c user.email=test@localhost \"$@\"; }}; {script}");
        assert!(self.command("sh").args(["-ec", &script]).status().unwrap().success(), "{script}");
    }

    /// The exit code and the standard output.
    fn check(&self, options: &[&str]) -> (Option<i32>, String) {
        let output = self.command(env!("CARGO_BIN_EXE_xtask-cli")).arg("check").args(options).output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    }
}

#[test]
fn committed_uncommitted_and_untracked_changes_select_crates() {
    let repository = Repository::new();
    assert_eq!(repository.check(&["--list"]), (Some(0), String::new()));
    repository.shell("echo >> a/src/lib.rs; git commit -qam a; echo >> b/src/lib.rs; mkdir data; touch data/new");
    assert_eq!(repository.check(&["--list"]).1, "a\nb\nc\n");
    assert_eq!(repository.check(&["--list", "--base", "HEAD"]).1, "b\nc\n");
    assert_eq!(repository.check(&["--base", "no-such-branch"]).0, Some(1));
}

#[test]
fn each_step_decides_the_exit_status() {
    let repository = Repository::new();
    for (source, status, summary) in [
        (r"pub fn f() {}\n", 0, "test    passed"),
        (r"pub fn  f() {}\n", 1, "format  FAILED"),
        (r"fn unused() {}\n", 1, "clippy  FAILED"),
        (r"#[test]\nfn t() {\n    panic!()\n}\n", 1, "test    FAILED"),
    ] {
        repository.shell(&format!("printf '{source}' > a/src/lib.rs"));
        let (code, stdout) = repository.check(&[]);
        assert!(code == Some(status) && stdout.contains(summary), "{source}: {code:?}, {stdout}");
    }
}

#[test]
fn the_build_of_the_workspace_is_reused_and_an_edit_compiles_incrementally() {
    let repository = Repository::new();
    // The crate a uses c without the feature that the whole workspace enables.
    repository.shell(
        r#"printf '[profile.dev]\nincremental = false\n' >> Cargo.toml
        printf '[features]\nextra = []\n' >> c/Cargo.toml
        printf '[dependencies]\nc.path = "../c"\n' >> a/Cargo.toml
        printf '[dev-dependencies]\nc = { path = "../c", features = ["extra"] }\n' >> xtask-features/Cargo.toml
        cargo test --quiet --workspace --no-run
        echo 'pub fn edited() {}' >> a/src/lib.rs"#,
    );

    let (code, stdout) = repository.check(&["-p", "a", "--", "--lib"]);
    assert!(code == Some(0) && !stdout.contains("clippy"), "{code:?}, {stdout}");

    // Each crate that was compiled has left a directory, whose name begins with the crate's.
    let directories = std::fs::read_dir(repository.0.path().join("target/debug/incremental")).unwrap();
    let names: Vec<String> = directories.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    assert!(!names.is_empty() && names.iter().all(|name| name.starts_with("a-")), "{names:?}");
}

#[test]
fn the_features_package_enables_every_feature_of_the_real_workspace() {
    let output = xtask_cli::cargo().args(["metadata", "--no-deps", "--format-version=1"]).output().unwrap();
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();

    let mut enabled = BTreeSet::new();
    let mut used = BTreeSet::new();
    for package in metadata["packages"].as_array().unwrap() {
        let features = if package["name"] == "xtask-features" { &mut enabled } else { &mut used };
        let dependencies = package["dependencies"].as_array().unwrap();
        for dependency in dependencies.iter().filter(|dependency| dependency["path"].is_null()) {
            let name = dependency["name"].as_str().unwrap();
            features.insert(name.to_owned());
            for feature in dependency["features"].as_array().unwrap() {
                features.insert(format!("{name}/{}", feature.as_str().unwrap()));
            }
        }
    }

    let differences = Vec::from_iter(used.symmetric_difference(&enabled));
    assert!(!used.is_empty() && differences.is_empty(), "add or remove {differences:?} in xtask/features/Cargo.toml");
}
