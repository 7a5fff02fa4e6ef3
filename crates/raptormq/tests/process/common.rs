//! Runs the binary under test and its scripts with testkit's launcher.

use std::path::Path;
use std::process::Command;

use raptormq_testkit::free_port_offset;
use raptormq_testkit::process::{self, Exit, Launcher, Server};

/// A launcher for the binary, with `home` as the user's home directory.
pub(crate) fn launcher(home: &Path) -> Launcher {
    Launcher::new(env!("CARGO_BIN_EXE_raptormq"), home)
}

/// A command that runs the binary.
pub(crate) fn raptormq(home: &Path) -> Command {
    launcher(home).command()
}

/// A command that runs a script of `distribution/bin`.
pub(crate) fn script(home: &Path, name: &str) -> Command {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../distribution/bin");
    let mut command = Launcher::new("sh", home).command();
    command.arg(scripts.join(name)).env("RAPTORMQ_BIN", env!("CARGO_BIN_EXE_raptormq"));
    command
}

/// The lines of a server's stderr, without the notice of an unoptimized build.
pub(crate) fn warnings(stderr: &str) -> impl Iterator<Item = &str> {
    stderr.lines().filter(|line| !line.contains("unoptimized build"))
}

/// Runs the binary to completion.
pub(crate) fn run(home: &Path, words: &[&str]) -> Exit {
    process::run(raptormq(home).args(words))
}

/// Starts a role with `config` as the content of `ROLE.conf`, and waits until it is ready.
pub(crate) fn start_role(home: &Path, role: &str, config: &str) -> Server {
    Server::start(launcher(home).role(role, config).unwrap())
}

/// A memory statistic of a process in bytes, by its name in `/proc/PID/status`.
pub(crate) fn memory(id: u32, name: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).expect("the process is running");
    let line = status.lines().find(|line| line.starts_with(name)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() * 1024
}

/// Starts `raptormq standalone` on free ports. Also returns the address of its name server.
pub(crate) fn standalone(home: &Path) -> (Server, String) {
    standalone_with(home, &[])
}

/// Like [`standalone`], with additional options.
pub(crate) fn standalone_with(home: &Path, options: &[&str]) -> (Server, String) {
    let offset = free_port_offset();
    let mut command = raptormq(home);
    command.args(["standalone", "--port", "0", "-o", &offset.to_string()]).args(options);
    (Server::start(command), format!("127.0.0.1:{}", 9_876 + offset))
}
