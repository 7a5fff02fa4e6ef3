//! Prints and counts the results of sends.

use std::io::IsTerminal as _;
use std::process::ExitCode;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use raptormq_client::{Error, SendReceipt, SendStatus};
use serde_json::{Value, json};

use super::Options;
use super::input::LineNumber;
use crate::tool::account;
use crate::tool::printer::Printer;
use crate::tool::suggestion::TopicName;

/// The send results so far.
pub(super) struct Outcome<'a> {
    printer: Printer,
    options: &'a Options,
    name: &'a TopicName,
    bar: ProgressBar,
    pub(super) sent: u64,
    /// How many of the sent messages were not flushed or replicated as the broker is configured to.
    unconfirmed: u64,
    failed: u64,
}

impl<'a> Outcome<'a> {
    pub(super) fn start(options: &'a Options, name: &'a TopicName) -> std::io::Result<Outcome<'a>> {
        let bar = progress_bar(options);
        Ok(Outcome { printer: Printer::start()?, options, name, bar, sent: 0, unconfirmed: 0, failed: 0 })
    }

    pub(super) fn record(&mut self, line: Option<&LineNumber>, result: Result<SendReceipt, Error>) {
        self.bar.inc(1);
        match result {
            Ok(receipt) => self.record_sent(line, &receipt),
            Err(error) => self.record_failure(line, &error),
        }
    }

    /// Removes the progress bar, and sums up the results. Only `SEND_OK` is a success.
    pub(super) fn finish(&self) -> ExitCode {
        self.bar.finish_and_clear();
        if self.unconfirmed > 1 {
            eprintln!("{} of {} stored messages had a status other than SEND_OK", self.unconfirmed, self.sent);
        }
        if self.failed == 0 && self.unconfirmed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    fn record_sent(&mut self, line: Option<&LineNumber>, receipt: &SendReceipt) {
        self.sent += 1;
        if receipt.status != SendStatus::SendOk {
            self.record_unconfirmed(receipt);
        }
        if self.options.quiet {
            return;
        }

        if self.sent == 1 && *self.name != TopicName::Known {
            eprintln!("topic {} did not exist{}; it has been created", self.options.topic, self.name.guess());
        }
        if self.options.json {
            self.print_json(line, receipt_json(receipt));
        } else {
            self.printer.line(receipt.to_string());
        }
    }

    fn record_failure(&mut self, line: Option<&LineNumber>, error: &Error) {
        self.failed += 1;
        let reason = format!("{}{}", account::describe(error), self.name.guess());
        match line {
            Some(line) => eprintln!("{line}: {reason}"),
            None => eprintln!("{reason}"),
        }

        if self.options.json {
            self.print_json(line, json!({ "error": reason }));
        }
    }

    /// The message is stored, so later ones cannot overtake it, and sending continues.
    fn record_unconfirmed(&mut self, receipt: &SendReceipt) {
        self.unconfirmed += 1;
        if self.unconfirmed == 1 {
            eprintln!(
                "{} has stored message {} with the status {}, so a crash of that broker can lose the \
                 message; check the broker's slaves and disk",
                receipt.queue.broker_name, receipt.message_id, receipt.status
            );
        }
    }

    fn print_json(&self, line: Option<&LineNumber>, mut result: Value) {
        if let Some(line) = line {
            result["line"] = line.number.into();
        }
        self.printer.line(result.to_string());
    }
}

fn receipt_json(receipt: &SendReceipt) -> Value {
    json!({
        "sendStatus": receipt.status.to_string(),
        "msgId": receipt.message_id,
        "offsetMsgId": receipt.offset_message_id,
        "topic": receipt.queue.topic,
        "brokerName": receipt.queue.broker_name,
        "queueId": receipt.queue.queue_id,
        "queueOffset": receipt.queue_offset,
    })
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
