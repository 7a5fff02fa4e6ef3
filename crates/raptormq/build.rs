//! Tells the compiler which commit is being built. With musl, it also links faster comparisons and copies.

use std::path::PathBuf;
use std::process::Command;

/// Fixed, so that the same commit is reported in the same way by every clone.
const COMMIT_DIGITS: usize = 12;

include!("musl/flags.rs");

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=RAPTORMQ_COMMIT");
    let commit = std::env::var("RAPTORMQ_COMMIT").ok().filter(|commit| !commit.is_empty()).or_else(checked_out_commit);
    println!("cargo::rustc-env=BUILD_COMMIT={}", commit.as_deref().unwrap_or("unknown"));

    let is_set = |name: &str, value: &str| std::env::var(name).is_ok_and(|actual| actual == value);
    if is_set("CARGO_CFG_TARGET_ENV", "musl") && is_set("CARGO_CFG_TARGET_ENDIAN", "little") {
        wrap_memory_functions();
    }
}

/// Makes the linker send all calls of `memcmp`, `bcmp`, `memcpy` and `memmove` to `musl/memory.c`.
fn wrap_memory_functions() {
    println!("cargo::rerun-if-changed=musl");
    println!("cargo::rustc-link-arg={LINKER_FLAG}");
    // The linker reads this library before most of those that call it.
    cc::Build::new().file("musl/memory.c").flags(COMPILER_FLAGS).link_lib_modifier("+whole-archive").compile("memory");
}

/// The commit of RaptorMQ's own repository, which includes the checkout that `cargo install --git` creates.
fn checked_out_commit() -> Option<String> {
    // Sources that were unpacked or vendored into another repository must not report that repository's commit.
    if git(&["rev-parse", "--show-prefix"])? != "crates/raptormq/" {
        return None;
    }
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    for path in head_files() {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    git(&["rev-parse", "HEAD"])?.get(..COMMIT_DIGITS).map(str::to_owned)
}

/// The files that change when `HEAD` moves. Only existing ones are listed: Cargo treats a missing file as changed.
fn head_files() -> Vec<PathBuf> {
    let existing = |name: &str| git(&["rev-parse", "--git-path", name]).map(PathBuf::from).filter(|path| path.exists());
    let mut files = Vec::from_iter(existing("HEAD"));
    if let Some(branch) = git(&["symbolic-ref", "--quiet", "HEAD"]) {
        // A packed branch has no file until the next commit creates one in this directory.
        files.extend(existing("reftable").or_else(|| existing(&branch)).or_else(|| existing("refs/heads")));
    } else {
        files.extend(existing("reftable"));
    }
    files
}

/// Runs Git in this crate's directory. Returns `None` if Git is not installed or fails.
fn git(arguments: &[&str]) -> Option<String> {
    // Git sets these for hooks, where they can point to another repository.
    let mut command = Command::new("git");
    command.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    let output = command.args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
