//! Reads what `send` sends: arguments, files, or the lines of files or stdin.

use std::fmt;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::anyhow;
use bytes::Bytes;
use tokio::sync::mpsc;

use super::Options;
use crate::tool::lines;

/// Maximum number of lines to read ahead.
pub(super) const LINES_MAX: usize = 1024;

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

    /// The lines that are not blank. Reading blocks.
    pub(super) fn lines(self) -> impl Iterator<Item = anyhow::Result<(LineNumber, Vec<u8>)>> {
        let all = self.0.into_iter().flat_map(|(source, file)| {
            lines::of(BufReader::new(file)).zip(1..).map(move |(read, number)| {
                let line = LineNumber { source: source.clone(), number };
                let content = read.map_err(|error| anyhow!("{line}: {error}"))?;
                anyhow::Ok((line, content))
            })
        });
        all.filter(|read| !read.as_ref().is_ok_and(|(_, content)| content.trim_ascii().is_empty()))
    }
}

/// The body of one message.
#[derive(Clone)]
pub(super) struct Body {
    pub(super) bytes: Bytes,
    pub(super) line: Option<LineNumber>,
}

/// Reads the bodies on a separate thread, so that slow input does not block sending.
pub(super) fn open_bodies(options: &Options) -> anyhow::Result<mpsc::Receiver<anyhow::Result<Body>>> {
    let mut bodies: Vec<Bytes> = options.bodies.iter().map(|body| Bytes::from(body.clone())).collect();
    for file in &options.files {
        bodies.push(std::fs::read(file).map_err(|error| unreadable(file, &error))?.into());
    }
    let sources = if bodies.is_empty() { LineSources::open(&options.lines)? } else { LineSources(Vec::new()) };
    let count = if bodies.is_empty() { 0 } else { usize::try_from(options.count).unwrap_or(usize::MAX) };

    let (sender, receiver) = mpsc::channel(LINES_MAX);
    let read = move || {
        let of_line = |(line, content): (LineNumber, Vec<u8>)| Body { bytes: content.into(), line: Some(line) };
        let lines = sources.lines().map(|read| read.map(of_line));
        let repeated = std::iter::repeat_n(&bodies, count).flatten();
        for body in lines.chain(repeated.map(|bytes| Ok(Body { bytes: bytes.clone(), line: None }))) {
            if sender.blocking_send(body).is_err() {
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
