//! Starts the `raptormq` binary as a child process. Every Rust test and `xtask` command does that through this module.
//!
//! A [`Launcher`] builds the command. [`Server`] runs one that serves until it is stopped, and [`Process`] one that exits by
//! itself. Both kill their child when dropped, so that a failed assertion leaves nothing running.
//!
//! ```no_run
//! use raptormq_testkit::free_broker_port;
//! use raptormq_testkit::process::{Launcher, Server};
//!
//! let home = tempfile::tempdir()?;
//! let launcher = Launcher::new("/usr/bin/raptormq", home.path()).wrap(["nice", "-n5"]);
//! let broker = Server::start(launcher.role("broker", &format!("listenPort={}", free_broker_port()))?);
//! assert_eq!(broker.stop("TERM").status, Some(0));
//! # Ok::<(), std::io::Error>(())
//! ```

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{fmt, thread};

use parking_lot::Mutex;
use tempfile::TempDir;

use crate::{TIMEOUT, signal, try_until_blocking, until_blocking};

/// The file in a server's output directory that has the standard output of its latest run.
pub const STDOUT_LOG: &str = "stdout.log";
/// The file in a server's output directory that has the standard error of all its runs.
pub const STDERR_LOG: &str = "stderr.log";

/// A server is ready when it has printed a line that contains one of these.
const BOOT_MARKERS: [&str; 2] = ["boot success", "startup successfully"];
/// A [`Process`] is killed after this time, which unblocks a test that is reading its output.
const PROCESS_LIFETIME_MAX: Duration = Duration::from_secs(300);

/// Builds commands that run a program in a home directory, isolated from the test's environment.
#[derive(Clone, Debug)]
pub struct Launcher {
    /// The wrappers, outermost first, and then the program.
    words: Vec<OsString>,
    home: PathBuf,
}

impl Launcher {
    /// A launcher for `program`, with `home` as both `HOME` and the working directory.
    pub fn new(program: impl Into<OsString>, home: impl Into<PathBuf>) -> Launcher {
        Launcher { words: vec![program.into()], home: home.into() }
    }

    /// Runs the program under a wrapper such as `strace` or `nsenter`. The wrapper that is added last is the outermost.
    #[must_use]
    pub fn wrap(mut self, wrapper: impl IntoIterator<Item = impl Into<OsString>>) -> Launcher {
        self.words.splice(..0, wrapper.into_iter().map(Into::into));
        self
    }

    /// The command, with only `HOME` and `PATH` in its environment. Further arguments go to the program.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]).current_dir(&self.home);
        command.env_clear().env("HOME", &self.home).env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
    }

    /// Writes `config` to `ROLE.conf` in the home directory, and returns the command that starts the role (`namesrv`,
    /// `broker` or `proxy`) with that file.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn role(&self, role: &str, config: &str) -> io::Result<Command> {
        let file = format!("{role}.conf");
        fs::write(self.home.join(&file), config)?;
        let mut command = self.command();
        command.args([role, if role == "proxy" { "-pc" } else { "-c" }, &file]);
        Ok(command)
    }
}

/// The output and exit code of a process that has exited.
#[derive(Debug)]
pub struct Exit {
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
    /// `None` if a signal killed it.
    pub status: Option<i32>,
}

/// Runs a command to completion with an empty standard input, and captures its output.
///
/// # Panics
/// It cannot be started, or does not exit within [`TIMEOUT`].
pub fn run(command: &mut Command) -> Exit {
    Process::start(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped())).wait()
}

/// A child process whose standard streams the test sets up itself. It is killed when dropped.
pub struct Process {
    /// For its id and its pipes.
    pub child: Child,
    /// Dropping this ends the watchdog thread.
    _watchdog: mpsc::Sender<()>,
}

impl Process {
    /// Spawns the command.
    ///
    /// # Panics
    /// It cannot be started.
    pub fn start(command: &mut Command) -> Process {
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
        let (id, (watchdog, dropped)) = (child.id(), mpsc::channel());
        thread::spawn(move || {
            if dropped.recv_timeout(PROCESS_LIFETIME_MAX) == Err(mpsc::RecvTimeoutError::Timeout) {
                eprintln!(
                    "process {id} timed out after {PROCESS_LIFETIME_MAX:?}; killing it: {:?}",
                    signal(id, "KILL")
                );
            }
        });
        Process { child, _watchdog: watchdog }
    }

    /// Sends it a [signal] by name, or panics.
    pub fn signal(&self, name: &str) {
        signal(self.child.id(), name).expect("cannot signal the process");
    }

    /// Waits for it to exit, and meanwhile reads the pipes that the test has not taken.
    ///
    /// # Panics
    /// It does not exit within [`TIMEOUT`].
    pub fn wait(mut self) -> Exit {
        let stdout = read_in_background(self.child.stdout.take());
        let stderr = read_in_background(self.child.stderr.take());
        let Ok(status) = try_until_blocking(TIMEOUT, || self.child.try_wait().expect("cannot wait for the process"))
        else {
            drop(self);
            panic!(
                "timed out after {TIMEOUT:?} waiting for a process to exit; stdout {}, stderr {}",
                stdout(),
                stderr()
            );
        };
        Exit { stdout: stdout(), stderr: stderr(), status: status.code() }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        kill(&mut self.child);
    }
}

/// A server process. It is killed when dropped.
///
/// Its output goes to files, so that it never blocks on a full pipe. [`Server::start`], [`Server::line_with`] and
/// [`Server::stop`] panic on failure, as a test should; the other methods return errors.
pub struct Server {
    /// The line in which it reported that it is ready. Empty until [`Server::wait_until_ready`] has seen it.
    pub boot_line: String,
    child: Child,
    output_directory: PathBuf,
    /// How many lines of its standard output have been searched.
    lines_read: Mutex<usize>,
    /// The output directory, if the caller did not choose one.
    temporary: Option<TempDir>,
}

/// Why a server did not become ready.
#[derive(Debug)]
pub enum StartError {
    /// It exited first.
    Exited(ExitStatus),
    /// It was still starting after this time.
    Timeout(Duration),
    /// Its status could not be read.
    Io(io::Error),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::Exited(status) => write!(f, "the server exited before it was ready ({status})"),
            StartError::Timeout(timeout) => write!(f, "timed out after {timeout:?} waiting for the server to start"),
            StartError::Io(error) => write!(f, "cannot wait for the server: {error}"),
        }
    }
}

impl std::error::Error for StartError {}

impl Server {
    /// Starts a server and waits until it is ready.
    ///
    /// # Panics
    /// It does not become ready within [`TIMEOUT`]. The message includes its output.
    pub fn start(command: Command) -> Server {
        let directory = tempfile::tempdir().expect("cannot create a temporary directory");
        let mut server = Server::spawn(command, directory.path()).expect("cannot start the server");
        server.temporary = Some(directory);
        if let Err(error) = server.wait_until_ready(TIMEOUT) {
            panic!("{error}; stdout {}, stderr {}", server.stdout(), server.stderr());
        }
        server
    }

    /// Starts a server without waiting for it. Its output goes to [`STDOUT_LOG`] and [`STDERR_LOG`] in `output_directory`.
    ///
    /// # Errors
    /// The files cannot be opened, or the program cannot be run.
    pub fn spawn(mut command: Command, output_directory: &Path) -> io::Result<Server> {
        let stdout = File::create(output_directory.join(STDOUT_LOG))?;
        let stderr = File::options().create(true).append(true).open(output_directory.join(STDERR_LOG))?;
        Ok(Server {
            boot_line: String::new(),
            child: command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).spawn()?,
            output_directory: output_directory.to_owned(),
            lines_read: Mutex::new(0),
            temporary: None,
        })
    }

    /// Waits for its boot line. Returns at once if that has been seen before.
    ///
    /// # Errors
    /// It exited without printing the line, or `timeout` has passed.
    pub fn wait_until_ready(&mut self, timeout: Duration) -> Result<(), StartError> {
        if !self.boot_line.is_empty() {
            return Ok(());
        }
        let outcome = try_until_blocking(timeout, || {
            // Read the status first, or a line that is printed just before the exit could be missed.
            let status = self.try_wait();
            match self.next_line(|line| BOOT_MARKERS.iter().any(|marker| line.contains(marker))) {
                Some(line) => Some(Ok(line)),
                None => Some(Err(status.transpose()?.map_or_else(StartError::Io, StartError::Exited))),
            }
        });
        self.boot_line = outcome.map_err(|_| StartError::Timeout(timeout))??;
        Ok(())
    }

    /// Waits for the next line of its standard output that contains `text`.
    ///
    /// # Panics
    /// There is no such line within [`TIMEOUT`].
    pub fn line_with(&self, text: &str) -> String {
        until_blocking(&format!("a line with {text:?}"), || {
            self.next_line(|line| line.contains(text)).ok_or_else(|| self.stdout())
        })
    }

    /// Its process id. Under a wrapper that forks, this is the wrapper's.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The content of [`STDERR_LOG`].
    pub fn stderr(&self) -> String {
        self.read(STDERR_LOG)
    }

    /// Its exit status, or `None` while it runs.
    ///
    /// # Errors
    /// The system call failed.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }

    /// Waits for it to exit. Returns `None` if it still runs after `timeout`.
    ///
    /// # Errors
    /// The system call failed.
    pub fn wait(&mut self, timeout: Duration) -> io::Result<Option<ExitStatus>> {
        try_until_blocking(timeout, || self.try_wait().transpose()).ok().transpose()
    }

    /// Sends it a [signal] by name and waits for it to exit. The returned standard output omits the lines that have been
    /// waited for, and all before them.
    ///
    /// # Panics
    /// It does not exit within [`TIMEOUT`].
    pub fn stop(mut self, name: &str) -> Exit {
        signal(self.id(), name).expect("cannot signal the server");
        let status = self.wait(TIMEOUT).expect("cannot wait for the server");
        let stdout: String = self.stdout().split_inclusive('\n').skip(*self.lines_read.lock()).collect();
        let stderr = self.stderr();
        let Some(status) = status else {
            panic!("timed out after {TIMEOUT:?} waiting for the server to stop; stdout {stdout}, stderr {stderr}");
        };
        Exit { stdout, stderr, status: status.code() }
    }

    /// Advances to the next complete line of its standard output that matches.
    fn next_line(&self, matches: impl Fn(&str) -> bool) -> Option<String> {
        let (stdout, mut lines_read) = (self.stdout(), self.lines_read.lock());
        let lines = stdout.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        let (index, line) = lines.enumerate().skip(*lines_read).find(|(_, line)| matches(line))?;
        *lines_read = index + 1;
        Some(line.to_owned())
    }

    fn stdout(&self) -> String {
        self.read(STDOUT_LOG)
    }

    /// An unreadable file counts as empty: the caller then times out, or misses the text that it expects.
    fn read(&self, file: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.output_directory.join(file)).unwrap_or_default()).into_owned()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        kill(&mut self.child);
    }
}

fn kill(child: &mut Child) {
    // It may have exited already.
    let _ = child.kill();
    let _ = child.wait();
}

/// Reads a pipe to its end in a thread. The returned function waits for the text.
fn read_in_background(pipe: Option<impl Read + Send + 'static>) -> impl FnOnce() -> String {
    let (sender, text) = mpsc::channel();
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            pipe.read_to_end(&mut bytes).expect("cannot read the process's output");
        }
        sender.send(String::from_utf8_lossy(&bytes).into_owned())
    });
    move || text.recv_timeout(TIMEOUT).expect("a descendant of the process still has its output open")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(home: &TempDir, script: &str) -> Command {
        let mut command = Launcher::new("sh", home.path()).command();
        command.args(["-c", script]);
        command
    }

    #[test]
    fn a_role_runs_under_its_wrappers_with_its_configuration_file() {
        let home = tempfile::tempdir().unwrap();
        let launcher = Launcher::new("raptormq", home.path()).wrap(["inner"]).wrap(["echo", "outer"]);
        let exit = run(&mut launcher.role("broker", "listenPort=1").unwrap());
        assert_eq!(exit.stdout, "outer inner raptormq broker -c broker.conf\n");
        assert_eq!(fs::read_to_string(home.path().join("broker.conf")).unwrap(), "listenPort=1");
    }

    #[test]
    fn a_server_is_ready_at_its_boot_line_and_returns_the_rest_of_its_output() {
        let home = tempfile::tempdir().unwrap();
        let server = Server::start(shell(&home, r"echo e >&2; printf 'a\nboot success\nb\nc\n'; exec sleep 600"));
        assert_eq!((server.boot_line.as_str(), server.line_with("b").as_str()), ("boot success", "b"));
        let exit = server.stop("KILL");
        assert_eq!((exit.stdout.as_str(), exit.stderr.as_str(), exit.status), ("c\n", "e\n", None));
    }

    #[test]
    fn a_failed_start_is_distinguished_from_a_slow_one_and_dropping_kills() {
        let home = tempfile::tempdir().unwrap();
        let mut failing = Server::spawn(shell(&home, "exit 3"), home.path()).unwrap();
        assert!(
            matches!(failing.wait_until_ready(TIMEOUT), Err(StartError::Exited(status)) if status.code() == Some(3))
        );
        let mut slow = Server::spawn(shell(&home, "exec sleep 600"), home.path()).unwrap();
        assert!(matches!(slow.wait_until_ready(Duration::from_millis(10)), Err(StartError::Timeout(_))));
        let process = PathBuf::from(format!("/proc/{}", slow.id()));
        assert!(process.exists());
        drop(slow);
        assert!(!process.exists());
    }
}
