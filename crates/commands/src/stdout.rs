//! Standard output of the commands. A failed write is reported once, and makes the process exit with status 1.
//!
//! A closed pipe is no failure: a reader such as `head` has seen all that it wants.

use std::fmt;
use std::io::{self, ErrorKind, Write as _};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// Prints text. The command continues after a failure, so that it does not leave a change half done.
pub(crate) fn print(text: impl fmt::Display) {
    check(write!(io::stdout(), "{text}"));
}

/// Records the result of a write to standard output.
pub(crate) fn check(written: io::Result<()>) {
    let Err(error) = written else { return };
    if error.kind() == ErrorKind::BrokenPipe || HAS_FAILED.swap(true, Ordering::Relaxed) {
        return;
    }

    // Standard error may be on the same full disk.
    let _ = writeln!(io::stderr(), "raptormq: cannot write to standard output: {error}; the output is incomplete");
}

/// The exit status of a command that has ended with `status`.
pub(crate) fn exit_status(status: ExitCode) -> ExitCode {
    if HAS_FAILED.load(Ordering::Relaxed) { ExitCode::FAILURE } else { status }
}
