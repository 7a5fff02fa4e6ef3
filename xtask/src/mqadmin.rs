//! The pairings of `mqadmin`: ours and Java's, on clusters of ours and of Java's, against the recorded outputs.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;

/// Whose `mqadmin` on whose cluster.
const PAIRINGS: [&str; 4] = ["ours", "java", "java4", "abroad"];

/// Runs some pairings, or all of them, one after the other: each takes some minutes.
pub(crate) fn run(root: &Path, wanted: &[&str]) -> anyhow::Result<()> {
    let wanted = if wanted.is_empty() { &PAIRINGS } else { wanted };
    let unknown = wanted.iter().find(|name| !PAIRINGS.contains(name));
    anyhow::ensure!(unknown.is_none(), "{}: the pairings are {}", unknown.unwrap_or(&""), PAIRINGS.join(", "));
    let mut failed = Vec::new();
    for name in wanted {
        let mut runner = Command::new(root.join(".ci/run"));
        runner.args(["--only", &format!("mqadmin[{name}]")]).current_dir(root);
        if !runner.status().context("cannot run .ci/run")?.success() {
            failed.push(*name);
        }
    }
    anyhow::ensure!(failed.is_empty(), "these pairings failed: {}", failed.join(", "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_pairing_is_named() {
        assert!(run(Path::new("/"), &["elsewhere"]).unwrap_err().to_string().contains("ours, java, java4, abroad"));
    }
}
