//! Reads what `send` sends: arguments, files, or the lines of files or stdin.

use std::fmt;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::anyhow;
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::Options;
use crate::tool::lines;

/// Maximum number of lines to read ahead.
pub(super) const LINES_MAX: usize = 1024;
/// The size of the messages that are read but not yet sent. A larger message is sent by itself.
const READ_AHEAD_BYTES_MAX: usize = 32 << 20;
/// The limit of a file or a line that is one body. It is the size of the largest body that `recv` decompresses.
const BODY_BYTES_MAX: usize = 64 << 20;
/// The limit of a line of JSON, which has room for the largest body in hexadecimal.
pub(super) const JSON_LINE_BYTES_MAX: usize = 160 << 20;

/// Limits the memory of the messages that are read but not yet sent.
pub(super) struct ReadAhead {
    memory: Arc<Semaphore>,
    runtime: Handle,
}

impl ReadAhead {
    pub(super) fn new() -> ReadAhead {
        ReadAhead { memory: Arc::new(Semaphore::new(READ_AHEAD_BYTES_MAX)), runtime: Handle::current() }
    }

    /// Blocks while too much has been read ahead.
    pub(super) fn reserve(&self, bytes: usize) -> anyhow::Result<OwnedSemaphorePermit> {
        let bytes = bytes.min(READ_AHEAD_BYTES_MAX) as u32;
        Ok(self.runtime.block_on(self.memory.clone().acquire_many_owned(bytes))?)
    }
}

/// A line of the input, for a report.
#[derive(Clone)]
pub(super) struct LineNumber {
    source: Arc<str>,
    pub(super) number: usize,
}

impl fmt::Display for LineNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} line {}", self.source, self.number)
    }
}

/// Files that are open for reading line by line.
pub(super) struct LineSources(Vec<(Arc<str>, Box<dyn Read + Send>)>);

impl LineSources {
    /// Opens the files, or stdin if there are none.
    pub(super) fn open(files: &[PathBuf]) -> anyhow::Result<LineSources> {
        let mut sources: Vec<(Arc<str>, Box<dyn Read + Send>)> = Vec::new();
        for file in files {
            let opened = std::fs::File::open(file).map_err(|error| unreadable(file, &error))?;
            sources.push((file.display().to_string().into(), Box::new(opened)));
        }
        if sources.is_empty() {
            sources.push(("stdin".into(), Box::new(std::io::stdin())));
        }
        Ok(LineSources(sources))
    }

    /// The lines that are not blank. Reading blocks. An error must be the last item that is taken.
    pub(super) fn lines(self, bytes_max: usize) -> impl Iterator<Item = anyhow::Result<(LineNumber, Vec<u8>)>> {
        let all = self.0.into_iter().flat_map(move |(source, file)| {
            lines::of(BufReader::new(file), bytes_max).zip(1..).map(move |(read, number)| {
                let line = LineNumber { source: source.clone(), number };
                let content = read.map_err(|error| anyhow!("{line}: {error}"))?;
                anyhow::Ok((line, content))
            })
        });
        all.filter(|read| !read.as_ref().is_ok_and(|(_, content)| content.trim_ascii().is_empty()))
    }
}

/// The body of one message.
pub(super) struct Body {
    pub(super) bytes: Bytes,
    pub(super) line: Option<LineNumber>,
    /// A line's share of the [`ReadAhead`].
    _memory: Option<OwnedSemaphorePermit>,
}

/// Reads the bodies on a separate thread, so that slow input does not block sending. The first error is the last item.
pub(super) fn open_bodies(options: &Options) -> anyhow::Result<mpsc::Receiver<anyhow::Result<Body>>> {
    let mut bodies: Vec<Bytes> = options.bodies.iter().map(|body| Bytes::from(body.clone())).collect();
    for file in &options.files {
        let content = raptormq_config::file::read_at_most(file, BODY_BYTES_MAX as u64);
        bodies.push(content.map_err(|error| unreadable(file, &error))?.into());
    }
    let sources = if bodies.is_empty() { LineSources::open(&options.lines)? } else { LineSources(Vec::new()) };
    let count = if bodies.is_empty() { 0 } else { usize::try_from(options.count).unwrap_or(usize::MAX) };

    let (sender, receiver) = mpsc::channel(LINES_MAX);
    let read_ahead = ReadAhead::new();
    let read = move || {
        let of_line = |(line, content): (LineNumber, Vec<u8>)| {
            let memory = read_ahead.reserve(content.len())?;
            Ok(Body { bytes: content.into(), line: Some(line), _memory: Some(memory) })
        };
        let lines = sources.lines(BODY_BYTES_MAX).map(|read| read.and_then(of_line));
        let repeated = std::iter::repeat_n(&bodies, count).flatten();
        for body in lines.chain(repeated.map(|bytes| Ok(Body { bytes: bytes.clone(), line: None, _memory: None }))) {
            let is_error = body.is_err();
            if sender.blocking_send(body).is_err() || is_error {
                return;
            }
        }
    };
    std::thread::Builder::new().name("bodies".into()).spawn(read)?;
    Ok(receiver)
}

fn unreadable(file: &Path, error: &std::io::Error) -> anyhow::Error {
    // `recv` takes `-f json`, but here `-f` is short for `--file`.
    let advice = if file == Path::new("json") { "; to read messages as JSON, use --format json" } else { "" };
    anyhow!("cannot read {}: {error}{advice}", file.display())
}
