//! `raptormq send`: messages from the command line, from files, or from the lines of files or stdin.

use std::collections::VecDeque;
use std::io::{BufReader, IsTerminal as _, Read};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use raptormq_client::{Ack, Client, Error, ErrorKind, Message, MessageQueue, Producer, SendReceipt};
use tokio::sync::mpsc;

use super::account::{self, AccountOption};
use super::cluster::{self, TopicName};
use super::lines;
use super::printer::Printer;
use crate::argv::Invocation;

/// Maximum number of messages in flight.
const IN_FLIGHT_MAX: usize = 512;
/// Maximum number of lines to read ahead.
const LINES_MAX: usize = 1024;

/// Sends messages from the command line, from files, or from the lines of files or stdin.
#[derive(clap::Parser)]
struct Options {
    /// Topic to send to
    topic: String,
    /// Message bodies; without these, --file or --lines, each line of stdin is sent as a message
    #[arg(value_name = "BODY")]
    bodies: Vec<String>,
    /// Name server address [default: NAMESRV_ADDR or 127.0.0.1:9876]
    #[arg(short = 'n', long = "namesrvAddr", value_name = "HOST:PORT")]
    namesrv: Option<String>,
    /// Send the content of a file as one message; can be repeated
    #[arg(short, long = "file", value_name = "FILE", conflicts_with = "bodies")]
    files: Vec<PathBuf>,
    /// Send each line of a file that is not blank as one message; can be repeated
    #[arg(short, long = "lines", value_name = "FILE", conflicts_with_all = ["bodies", "files"])]
    lines: Vec<PathBuf>,
    /// Tag of the messages
    #[arg(short = 't', long)]
    tag: Option<String>,
    /// Key of the messages; can be repeated
    #[arg(short, long = "key", value_name = "KEY")]
    keys: Vec<String>,
    /// Property of the messages; can be repeated
    #[arg(short, long = "property", value_name = "NAME=VALUE", value_parser = pair)]
    properties: Vec<(String, String)>,
    /// Delay delivery by this delay level, 1 to 18
    #[arg(short, long, value_name = "LEVEL")]
    delay_level: Option<u32>,
    /// Delay delivery by this many seconds; requires timer messages on the broker
    #[arg(long, value_name = "SECONDS", conflicts_with = "delay_level", value_parser = seconds)]
    after: Option<Duration>,
    /// Send all messages to the queue that this key hashes to
    #[arg(short, long, value_name = "KEY")]
    ordering_key: Option<String>,
    /// Number of times to send each body or file
    #[arg(short, long, default_value_t = 1)]
    count: u64,
    /// Producer group
    #[arg(short, long, default_value = "raptormq_send")]
    group: String,
    /// Namespace of the topic and the group
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    account: AccountOption,
    /// Write message traces to RMQ_SYS_TRACE_TOPIC
    #[arg(long)]
    trace: bool,
    /// Print only errors
    #[arg(short, long)]
    quiet: bool,
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text.parse().map_err(|_| "expected a number of seconds, such as 1.5".to_owned())?;
    Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Sends the messages.
pub(crate) fn run(invocation: Invocation) -> ExitCode {
    let options: Options = match super::options(&invocation) {
        Ok(options) => options,
        Err(status) => return status,
    };
    super::run_with_log(&invocation.program, send(&invocation, &options))
}

async fn send(invocation: &Invocation, options: &Options) -> anyhow::Result<ExitCode> {
    let bodies = open_bodies(options)?;
    let client = connect(invocation, options).await?;
    let name = cluster::look_up(&client, &options.topic).await;
    let sent = send_all(&client, options, bodies, &name).await;
    client.shutdown().await;
    let failed = sent.map_err(account::explain)?;
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn connect(invocation: &Invocation, options: &Options) -> anyhow::Result<Client> {
    let mut builder = super::client(options.namesrv.as_deref(), invocation);
    if let Some(namespace) = &options.namespace {
        builder = builder.namespace(namespace);
    }
    options.account.find(invocation)?.connect(builder, invocation).await
}

/// Sends every body and returns how many failed.
async fn send_all(
    client: &Client,
    options: &Options,
    mut bodies: mpsc::Receiver<std::io::Result<Bytes>>,
    name: &TopicName,
) -> anyhow::Result<u64> {
    // All messages have the same key.
    let key_queue = client.admin().key_queue(&message(options, Bytes::new()), options.ordering_key.as_deref()).await?;
    let queue = key_queue.as_ref().map(|found| &found.queue);
    let producer = client.producer(&options.group).accept_weak_ack();
    let producer = if options.trace { producer.trace() } else { producer };
    let producer = producer.start().await?;
    let bar = progress_bar(options);
    let mut outcome = Outcome { printer: Printer::start()?, options, name, bar, sent: 0, failed: 0 };
    let mut acks: VecDeque<Ack> = VecDeque::new();
    let mut more = true;
    while more || !acks.is_empty() {
        let wanted = more && acks.len() < IN_FLIGHT_MAX;
        let first_ack = async {
            match acks.front_mut() {
                Some(ack) => ack.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            receipt = first_ack => {
                acks.pop_front();
                outcome.record(receipt);
            }
            body = bodies.recv(), if wanted => match body {
                Some(body) => match begin(&producer, options, queue, body?).await {
                    Ok(ack) => acks.push_back(ack),
                    Err(error) => {
                        // A missing topic or route would fail every remaining message too.
                        more = !matches!(error.kind(), ErrorKind::TopicNotExist | ErrorKind::NoRoute);
                        outcome.record(Err(error));
                    }
                },
                None => more = false,
            },
        }
    }
    outcome.bar.finish_and_clear();
    producer.shutdown().await;
    Ok(outcome.failed)
}

async fn begin(
    producer: &Producer,
    options: &Options,
    queue: Option<&MessageQueue>,
    body: Bytes,
) -> raptormq_client::Result<Ack> {
    let send = producer.send(message(options, body));
    match (queue, &options.ordering_key) {
        (Some(queue), _) => send.to_queue(queue.clone()).enqueue().await,
        (None, Some(key)) => send.ordering_key(key).enqueue().await,
        (None, None) => send.enqueue().await,
    }
}

/// Returns a progress bar that is visible only if stderr is a terminal and stdout is redirected.
fn progress_bar(options: &Options) -> ProgressBar {
    let is_shown = !options.quiet && std::io::stderr().is_terminal() && !std::io::stdout().is_terminal();
    let target = if is_shown { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
    // The number of input lines is not known in advance.
    let bodies = options.bodies.len() + options.files.len();
    let total = (bodies > 0).then(|| options.count.saturating_mul(bodies as u64));
    let template = match total {
        Some(_) => "[{wide_bar}] {pos}/{len} messages, {per_sec}",
        None => "{spinner} {pos} messages, {per_sec}",
    };
    let bar = ProgressBar::with_draw_target(total, target);
    ProgressStyle::with_template(template).map(|style| bar.clone().with_style(style)).unwrap_or(bar)
}

fn message(options: &Options, body: Bytes) -> Message {
    let mut message = Message::new(&options.topic, body);
    if let Some(tag) = &options.tag {
        message = message.tag(tag);
    }
    if let Some(level) = options.delay_level {
        message = message.delay_level(level);
    }
    if let Some(delay) = options.after {
        message = message.deliver_after(delay);
    }
    let message = options.keys.iter().fold(message, |message, key| message.key(key));
    options.properties.iter().fold(message, |message, (name, value)| message.property(name, value))
}

/// The send results so far.
struct Outcome<'a> {
    printer: Printer,
    options: &'a Options,
    name: &'a TopicName,
    bar: ProgressBar,
    sent: u64,
    failed: u64,
}

impl Outcome<'_> {
    fn record(&mut self, receipt: Result<SendReceipt, Error>) {
        self.bar.inc(1);
        match receipt {
            Ok(receipt) => {
                self.sent += 1;
                if self.sent == 1 && *self.name != TopicName::Known && !self.options.quiet {
                    eprintln!("topic {} did not exist{}; it has been created", self.options.topic, self.name.guess());
                }
                if !self.options.quiet {
                    self.printer.line(receipt.to_string());
                }
            }
            Err(error) => {
                self.failed += 1;
                eprintln!("{}{}", account::describe(&error), self.name.guess());
            }
        }
    }
}

/// Reads the bodies on a separate thread, so that slow input does not block sending.
fn open_bodies(options: &Options) -> anyhow::Result<mpsc::Receiver<std::io::Result<Bytes>>> {
    let (sender, receiver) = mpsc::channel(LINES_MAX);
    let mut bodies: Vec<Bytes> = options.bodies.iter().map(|body| Bytes::from(body.clone())).collect();
    for file in &options.files {
        let content = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()));
        bodies.push(content.map_err(|error| anyhow::anyhow!("{error:#}"))?.into());
    }
    let mut sources: Vec<(String, Box<dyn Read + Send>)> = Vec::new();
    for file in &options.lines {
        let opened = std::fs::File::open(file).with_context(|| format!("cannot read {}", file.display()));
        sources.push((file.display().to_string(), Box::new(opened.map_err(|error| anyhow::anyhow!("{error:#}"))?)));
    }
    if bodies.is_empty() && sources.is_empty() {
        sources.push(("stdin".to_owned(), Box::new(std::io::stdin())));
    }
    let count = options.count;
    let read = move || {
        for (name, source) in sources {
            for (at, line) in lines::of(BufReader::new(source)).enumerate() {
                let line = line
                    .map(Bytes::from)
                    .map_err(|error| std::io::Error::other(format!("{name} line {}: {error}", at + 1)));
                let is_blank = line.as_ref().is_ok_and(|line| line.trim_ascii().is_empty());
                if !is_blank && sender.blocking_send(line).is_err() {
                    return;
                }
            }
        }
        for body in std::iter::repeat_n(&bodies, usize::try_from(count).unwrap_or(usize::MAX)).flatten() {
            if sender.blocking_send(Ok(body.clone())).is_err() {
                return;
            }
        }
    };
    std::thread::Builder::new().name("bodies".into()).spawn(read)?;
    Ok(receiver)
}
