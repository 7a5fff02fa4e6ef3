//! The functions that the static binary calls instead of musl's, tested with this machine's C library.
#![cfg(all(target_os = "linux", target_endian = "little"))]

use std::process::Command;

include!("../../musl/flags.rs");

#[test]
fn comparisons_and_copies_are_right_for_every_short_length_alignment_and_overlap() {
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("memory_test");

    let mut compiler = Command::new("cc");
    compiler.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/musl"));
    // A fortified program would call other functions.
    compiler.args(COMPILER_FLAGS).args([LINKER_FLAG, "-U_FORTIFY_SOURCE", "memory.c", "memory_test.c", "-o"]);
    succeeds(compiler.arg(&program));

    succeeds(&mut Command::new(&program));
}

fn succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
}
