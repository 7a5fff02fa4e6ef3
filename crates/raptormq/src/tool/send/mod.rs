//! `raptormq send`: messages from the command line, from files, or from the lines of files or stdin.

use std::collections::VecDeque;
use std::io::{BufReader, IsTerminal as _, Read};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use raptormq_client::unstable::ordering::{KeyHash, OrderingKey, may_be_rate_limited};
use raptormq_client::{Ack, Client, Error, ErrorKind, Message, MessageQueue, Producer, SendReceipt, SendStatus};
use raptormq_config::backoff::Backoff;
use raptormq_protocol::code::ResponseCode;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::account::{self, AccountOption};
use super::cluster::{self, TopicName};
use super::lines;
use super::printer::Printer;
use crate::argv::Invocation;
use crate::tool::ignored::Ignored;

/// Maximum number of messages in flight.
const IN_FLIGHT_MAX: usize = 512;
/// Maximum number of lines to read ahead.
const LINES_MAX: usize = 1024;
/// How many ordered messages are sent before the broker's rate limits are queried. A shorter run needs no query.
const SENDS_BEFORE_LIMIT_QUERY: u64 = 16;
/// The pause before a message that exceeded a rate limit is sent again.
const RATE_LIMIT_BACKOFF: Backoff = Backoff { min: Duration::from_millis(5), max: Duration::from_secs(1) };
/// How long messages are sent again while the brokers accept none.
const RATE_LIMIT_TIMEOUT: Duration = Duration::from_secs(30);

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
    /// Hash the ordering key as the producers of this protocol do [default: remoting]
    #[arg(long, value_name = "PROTOCOL", requires = "ordering_key")]
    hash: Option<Protocol>,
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
    /// Print only errors and warnings
    #[arg(short, long)]
    quiet: bool,
}

const IGNORED: &[Ignored] = &[Ignored::Without("count", &["bodies", "files"])];

#[derive(Clone, Copy, clap::ValueEnum)]
enum Protocol {
    Remoting,
    Grpc,
}

impl Options {
    fn ordering(&self) -> Option<OrderingKey<'_>> {
        let hash = self.hash.map(|protocol| match protocol {
            Protocol::Remoting => KeyHash::Remoting,
            Protocol::Grpc => KeyHash::Grpc,
        });
        Some(OrderingKey { key: self.ordering_key.as_deref()?, hash })
    }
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
    let options: Options = match super::options_with(&invocation, IGNORED) {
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
    let queue = compacted_queue(client, options).await?;
    let has_warned = queue.is_none() && warn_of_other_queue(client, options).await;

    let producer = client.producer(&options.group).accept_weak_ack();
    let producer = if options.trace { producer.trace() } else { producer };
    let producer = producer.start().await?;
    let is_ordered = queue.is_some() || options.ordering_key.is_some();
    let pace = if is_ordered { Pace::OneByOne } else { Pace::Unordered };
    let mut sender = Sender { producer: &producer, options, queue, pace, window: IN_FLIGHT_MAX, limited_since: None };

    let bar = progress_bar(options);
    let mut outcome = Outcome { printer: Printer::start()?, options, name, bar, sent: 0, unconfirmed: 0, failed: 0 };
    let mut acks: VecDeque<(Ack, Bytes)> = VecDeque::new();
    let mut more = true;
    while more || !acks.is_empty() {
        let wanted = more && acks.len() < sender.in_flight_max();
        let first_ack = async {
            match acks.front_mut() {
                Some((ack, _)) => ack.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            receipt = first_ack => {
                if let Some((_, body)) = acks.pop_front() {
                    let result = sender.repeat_while_limited(body, receipt).await;
                    if outcome.sent + 1 == SENDS_BEFORE_LIMIT_QUERY && let Ok(receipt) = &result {
                        sender.pipeline_if_unlimited(client, &receipt.queue).await;
                    }
                    outcome.record(result);
                }
            }
            body = bodies.recv(), if wanted => match body {
                Some(body) => match sender.begin(body?).await {
                    Ok(begun) => acks.push_back(begun),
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
    if !has_warned && sender.queue.is_none() && outcome.sent > 0 {
        // The wait for a master may have ended in the meantime, which moves the key.
        warn_of_other_queue(client, options).await;
    }
    if outcome.unconfirmed > 1 {
        eprintln!(
            "warning: {} of {} stored messages had a status other than SEND_OK",
            outcome.unconfirmed, outcome.sent
        );
    }
    producer.shutdown().await;
    Ok(outcome.failed)
}

/// Warns if the topic's producers may put the ordering key into another queue. Returns whether a warning was printed.
async fn warn_of_other_queue(client: &Client, options: &Options) -> bool {
    let Some(ordering) = options.ordering() else { return false };
    let Some(warning) = ordering.warning(client, &options.topic, "--hash").await else { return false };

    eprintln!("warning: {warning}");
    true
}

/// The queue to which the messages must go because their topic is compacted. All messages have the same key.
async fn compacted_queue(client: &Client, options: &Options) -> raptormq_client::Result<Option<MessageQueue>> {
    let sample = message(options, Bytes::new());
    let Some(found) = client.admin().key_queue(&sample, options.ordering_key.as_deref()).await? else {
        return Ok(None);
    };
    if options.ordering().is_some_and(|ordering| ordering.overrides(&found)) {
        return Ok(None);
    }

    Ok(Some(found.queue))
}

/// How many messages are in flight, and what happens to a message that a rate limit rejects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    /// Many messages are in flight, and a rejected message is sent again.
    Unordered,
    /// One ordered message is in flight, so no message can overtake a message that is sent again.
    OneByOne,
    /// Many ordered messages are in flight, because the broker has no limit. If a limit is set later, rejected messages
    /// fail, because their successors may already be stored.
    Pipelined,
}

/// Starts sends, and slows them down to a broker's rate limit.
struct Sender<'a> {
    producer: &'a Producer,
    options: &'a Options,
    /// See [`compacted_queue`].
    queue: Option<MessageQueue>,
    pace: Pace,
    /// How many unordered messages may be in flight. A rate limit resets the number, and each other result raises it.
    window: usize,
    /// Since when every send has exceeded a rate limit.
    limited_since: Option<Instant>,
}

impl Sender<'_> {
    fn in_flight_max(&self) -> usize {
        match self.pace {
            Pace::Unordered => self.window,
            Pace::OneByOne => 1,
            Pace::Pipelined => IN_FLIGHT_MAX,
        }
    }

    async fn pipeline_if_unlimited(&mut self, client: &Client, queue: &MessageQueue) {
        if self.pace == Pace::OneByOne && !may_be_rate_limited(client, queue).await {
            self.pace = Pace::Pipelined;
        }
    }

    /// Starts a send. Returns the body too, because the message may have to be sent again.
    async fn begin(&self, body: Bytes) -> raptormq_client::Result<(Ack, Bytes)> {
        let message = message(self.options, body.clone());
        let ack = match (self.options.ordering(), self.queue.clone()) {
            (Some(ordering), queue) => ordering.enqueue(self.producer, message, queue).await?,
            (None, Some(queue)) => self.producer.send(message).to_queue(queue).enqueue().await?,
            (None, None) => self.producer.send(message).enqueue().await?,
        };
        Ok((ack, body))
    }

    /// Sends a message again for as long as a rate limit rejects it, and returns the last result.
    async fn repeat_while_limited(
        &mut self,
        body: Bytes,
        mut result: raptormq_client::Result<SendReceipt>,
    ) -> raptormq_client::Result<SendReceipt> {
        if self.pace == Pace::Pipelined {
            return result;
        }

        let mut pause = RATE_LIMIT_BACKOFF.min;
        while result.as_ref().is_err_and(is_rate_limited) {
            if self.limited_since.get_or_insert_with(Instant::now).elapsed() >= RATE_LIMIT_TIMEOUT {
                // The remaining messages should fail quickly too.
                self.window = IN_FLIGHT_MAX;
                return result;
            }

            self.window = 1;
            tokio::time::sleep(pause).await;
            pause = RATE_LIMIT_BACKOFF.after(pause);
            let (ack, _) = self.begin(body.clone()).await?;
            result = ack.await;
        }

        self.limited_since = None;
        self.window = IN_FLIGHT_MAX.min(self.window + 1);
        result
    }
}

/// Whether a rate limit has rejected the message, and no earlier attempt can have stored it.
fn is_rate_limited(error: &Error) -> bool {
    error.code() == Some(ResponseCode::FLOW_CONTROL) && !error.outcome_unknown()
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
    /// How many of the sent messages were not flushed or replicated as the broker is configured to.
    unconfirmed: u64,
    failed: u64,
}

impl Outcome<'_> {
    fn record(&mut self, receipt: Result<SendReceipt, Error>) {
        self.bar.inc(1);
        match receipt {
            Ok(receipt) => {
                self.sent += 1;
                if receipt.status != SendStatus::SendOk {
                    self.record_unconfirmed(&receipt);
                }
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

    /// Such a send does not count as failed, because a script that repeats failed sends would store the message twice.
    fn record_unconfirmed(&mut self, receipt: &SendReceipt) {
        self.unconfirmed += 1;
        if self.unconfirmed == 1 {
            eprintln!(
                "warning: {} has stored message {} with the status {}, so a crash of that broker can lose the \
                 message; check the broker's slaves and disk",
                receipt.queue.broker_name, receipt.message_id, receipt.status
            );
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
