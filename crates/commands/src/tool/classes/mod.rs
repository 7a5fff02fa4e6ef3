//! `raptormq tools CLASS`, which `tools.sh CLASS` runs: RocketMQ's example and benchmark programs, selected by class
//! name.
//!
//! Each class is a table entry in [`producers`], [`consumers`], [`pulls`] or [`benchmark`]. [`UNSUPPORTED`] lists the
//! classes that have no equivalent, with the reason. The prefix `org.apache.rocketmq.example.` is optional.

mod benchmark;
mod consumers;
mod options;
mod producers;
mod pulls;

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::builder::PossibleValuesParser;
use raptormq_client::{Client, ClientBuilder, SendReceipt, SendStatus};

use crate::argv::Invocation;
use crate::tool;
use crate::tool::context::rocketmq_tools;

/// The package prefix of the example classes.
const PACKAGE: &str = "org.apache.rocketmq.example.";

/// Maximum edit distance of a suggestion.
const TYPOS_MAX: usize = 3;

const EXAMPLE: &str = "Example:\n  raptormq tools quickstart.Producer -n 127.0.0.1:9876";

/// One of RocketMQ's example programs.
struct Class {
    /// Its name without [`PACKAGE`].
    name: &'static str,
    /// A one-line description for the help text.
    about: &'static str,
    /// The entry point. It receives the arguments after the class name.
    run: fn(Invocation) -> ExitCode,
}

/// Every class.
fn classes() -> impl Iterator<Item = &'static Class> {
    [producers::CLASSES, consumers::CLASSES, pulls::CLASSES, benchmark::CLASSES].into_iter().flatten()
}

const NO_POP: &str = "only the Rust SimpleConsumer pops; simple.PushConsumer consumes the same topic";
const NO_OPEN_MESSAGING: &str = "OpenMessaging is a Java API; simple.Producer, simple.PushConsumer and \
                                 simple.PullConsumer do the same";
const NO_OPEN_TRACING: &str = "it requires a Java tracer; tracemessage.TraceProducer and tracemessage.TracePushConsumer \
                               write RocketMQ's own traces";
const NO_PROGRAM: &str = "it is a helper class for other examples, not a program";

/// RocketMQ classes that have no equivalent, each with the reason.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("benchmark.AclClient", NO_PROGRAM),
    (
        "lmq.LMQPushConsumer",
        "push consumers do not support LMQs, which have no route on the name server; lmq.LMQPullConsumer reads \
         the same LMQ",
    ),
    ("lmq.LMQPushPopConsumer", NO_POP),
    ("openmessaging.SimpleProducer", NO_OPEN_MESSAGING),
    ("openmessaging.SimplePullConsumer", NO_OPEN_MESSAGING),
    ("openmessaging.SimplePushConsumer", NO_OPEN_MESSAGING),
    ("simple.CachedQueue", NO_PROGRAM),
    ("simple.PopConsumer", NO_POP),
    ("simple.RandomAsyncCommit", NO_PROGRAM),
    ("tracemessage.OpenTracingProducer", NO_OPEN_TRACING),
    ("tracemessage.OpenTracingPushConsumer", NO_OPEN_TRACING),
    ("tracemessage.OpenTracingTransactionProducer", NO_OPEN_TRACING),
    ("transaction.TransactionListenerImpl", NO_PROGRAM),
];

/// Runs the class named by the first argument.
pub(crate) fn run(mut invocation: Invocation) -> ExitCode {
    let names = clap::Arg::new("class").value_parser(PossibleValuesParser::new(classes().map(|class| class.name)));
    if let Err(status) = invocation.declare(clap::Command::default().arg(names).after_help(EXAMPLE)) {
        return status;
    }

    let is_help = |word: &str| matches!(word, "-h" | "--help" | "help");
    if invocation.words.first().is_none_or(|word| is_help(word)) {
        say!("{}\n{EXAMPLE}", list());
        return ExitCode::SUCCESS;
    }
    let word = invocation.words.remove(0);
    let name = word.strip_prefix(PACKAGE).unwrap_or(&word);
    match classes().find(|class| class.name == name) {
        Some(class) => {
            invocation.program = format!("{} {}", invocation.program, class.name);
            if let Err(error) = rocketmq_tools::apply_requested(&mut invocation) {
                return tool::fail(&invocation.program, &error);
            }
            if class.name.starts_with("benchmark.") {
                tool::warn_if_unoptimized();
            }
            (class.run)(invocation)
        }
        None => {
            match UNSUPPORTED.iter().find(|(absent, _)| *absent == name) {
                Some((_, reason)) => eprintln!("{word}: {reason}"),
                None => eprintln!("{word}: RaptorMQ has no such class{}\n\n{}", guess(name), list()),
            }
            ExitCode::FAILURE
        }
    }
}

/// Suggests a class with a similar name, or returns an empty string.
fn guess(name: &str) -> String {
    let distance = |class: &&Class| strsim::damerau_levenshtein(name, class.name);
    let nearest = classes().min_by_key(distance).filter(|class| distance(class) <= TYPOS_MAX);
    nearest.map(|class| format!("; did you mean {}?", class.name)).unwrap_or_default()
}

fn list() -> String {
    let width = classes().map(|class| class.name.len()).max().unwrap_or(0);
    let mut text = format!("Classes (the prefix {PACKAGE} is optional):\n\n");
    for class in classes() {
        text.push_str(&format!("  {:width$}  {}\n", class.name, class.about));
    }
    text
}

/// Customizes the client before it connects.
type SetUp = fn(ClientBuilder) -> ClientBuilder;

/// Leaves the client unchanged.
fn plain(builder: ClientBuilder) -> ClientBuilder {
    builder
}

/// The namespace of the samples that have one.
fn in_namespace(builder: ClientBuilder) -> ClientBuilder {
    builder.namespace_v2("InstanceTest")
}

/// Runs a program with a client of the cluster that the command line, the environment or a system property names.
fn with_client<F>(invocation: &Invocation, set_up: SetUp, program: impl FnOnce(Client) -> F) -> ExitCode
where
    F: Future<Output = anyhow::Result<ExitCode>>,
{
    match options::client(invocation) {
        Ok(builder) => run_with(invocation, set_up(builder), program),
        Err(status) => status,
    }
}

/// Runs a program with a client built from `builder`, and shuts the client down afterwards.
fn run_with<F>(invocation: &Invocation, builder: ClientBuilder, program: impl FnOnce(Client) -> F) -> ExitCode
where
    F: Future<Output = anyhow::Result<ExitCode>>,
{
    let run = async {
        let client = tool::connect_with(builder, invocation).await?;
        let outcome = program(client.clone()).await;
        client.shutdown().await;
        outcome
    };
    tool::run_with_log(&invocation.program, run)
}

/// Counts the sends that have not ended with `SEND_OK`. A class continues after them as RocketMQ's does, and fails at
/// its end.
#[derive(Default)]
struct Unacknowledged(AtomicU64);

impl Unacknowledged {
    fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn check(&self, receipt: &SendReceipt) {
        if receipt.status != SendStatus::SendOk {
            self.add();
        }
    }

    fn outcome(&self) -> anyhow::Result<ExitCode> {
        let count = self.0.load(Ordering::Relaxed);
        anyhow::ensure!(count == 0, "{count} sends have failed, or had a status other than SEND_OK");
        Ok(ExitCode::SUCCESS)
    }
}

/// Prepends `word` to the arguments, for delegating to another command.
fn with_word(mut invocation: Invocation, word: &str) -> Invocation {
    invocation.words.insert(0, word.to_owned());
    invocation
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_class_is_listed_once() {
        let list = list();
        for class in classes() {
            assert_eq!(classes().filter(|other| other.name == class.name).count(), 1, "{}", class.name);
            assert!(list.contains(class.name), "{}", class.name);
        }
        // The classes of org.apache.rocketmq:rocketmq-example:5.3.3.
        let java_classes = include_str!("classes-5.3.3.txt").lines();
        for name in java_classes {
            let is_absent = UNSUPPORTED.iter().any(|(absent, _)| *absent == name);
            assert!(is_absent != classes().any(|class| class.name == name), "{name}");
        }
        assert_eq!(guess("quickstart.Produzer"), "; did you mean quickstart.Producer?");
        assert_eq!(guess("something.Else"), "");
    }
}
