//! What `quickstart` prints.

use raptormq_client::{MessageView, SendReceipt};

use super::{CONSUMER_GROUP, CONSUMER_THREADS, MESSAGES, TOPIC, body};
use crate::build_info;
use crate::tool::printer::Printer;
use crate::tool::shell::quoted;

/// How many sent and how many received messages `--brief` shows.
const BRIEF_MESSAGES: usize = 3;
/// How much of a body `--brief` shows.
const BRIEF_BODY_CHARS: usize = 60;

/// The cluster of a run, and what to tell the user about it.
pub(super) struct Cluster<'a> {
    pub(super) namesrv: &'a str,
    pub(super) introduction: String,
    pub(super) data_location: String,
    /// The arguments with which this binary starts a console that shows the messages.
    pub(super) console_command: String,
    pub(super) console_port: u16,
}

/// Prints a run as RocketMQ's example does, or briefly.
pub(super) struct Output {
    printer: Printer,
    is_brief: bool,
}

impl Output {
    pub(super) fn start(is_brief: bool) -> std::io::Result<Output> {
        Ok(Output { printer: Printer::start()?, is_brief })
    }

    pub(super) fn introduce(&self, cluster: &Cluster<'_>) {
        if self.is_brief {
            self.printer.line(cluster.introduction.clone());
            self.printer.line(format!("Sending {MESSAGES} messages to the topic {TOPIC}:"));
        }
    }

    /// Prints the result of the send with this number, counted from 0.
    pub(super) fn sent(&self, number: usize, receipt: &SendReceipt) {
        match self.is_brief {
            true => self.sample(number, &body(number), receipt.queue.queue_id),
            false => self.printer.line(receipt.to_string()),
        }
    }

    pub(super) fn consumer_started(&self) {
        if !self.is_brief {
            self.printer.line("Consumer Started.".into());
        }
    }

    /// Prints the delivery with this number, counted from 0.
    pub(super) fn received(&self, number: usize, message: &MessageView) {
        if self.is_brief {
            if number == 0 {
                self.printer.line("Consuming them in a consumer group:".into());
            }
            return self.sample(number, &String::from_utf8_lossy(message.body()), message.queue_id());
        }
        let thread = number % CONSUMER_THREADS + 1;
        // Matches Java's `%s Receive New Messages: %s %n` with a thread name and a one-element list.
        self.printer.line(format!("ConsumeMessageThread_{CONSUMER_GROUP}_{thread} Receive New Messages: [{message}] "));
    }

    /// Prints one of the first few messages. On an existing cluster, the body can be anything.
    fn sample(&self, number: usize, body: &str, queue_id: i32) {
        if number < BRIEF_MESSAGES {
            let shown: String = body.chars().take(BRIEF_BODY_CHARS).collect();
            self.printer.line(format!("  queue {queue_id}  {shown:?}"));
        } else if number == BRIEF_MESSAGES {
            self.printer.line("  ...".into());
        }
    }

    /// Prints the result, and how to browse the messages.
    pub(super) fn conclude(&self, result: &str, cluster: &Cluster<'_>) {
        let Cluster { data_location, console_command, console_port, .. } = cluster;
        self.printer.line(format!("\n{result}\ndata      {data_location}"));
        let program = quoted(std::env::args_os().next().unwrap_or_default().to_string_lossy());
        if !self.is_brief {
            return self.printer.line(format!("console   {program} {console_command}"));
        }
        if build_info::unoptimized_notice().is_some() {
            self.printer.line("build     unoptimized; `cargo build --release` makes a much faster one".into());
        }
        self.printer.line(format!("\nNext, run this and open the console at http://127.0.0.1:{console_port}"));
        self.printer.line(format!("  {program} {console_command}"));
    }
}
