//! The example classes that consume messages.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use raptormq_client::{Client, ConsumeFrom, Consumer, ConsumerBuilder, MessageView, PullConsumer, Retry};

use super::{Class, SetUp, Unacknowledged, in_namespace, options, plain, run_with, with_client, with_word};
use crate::argv::Invocation;
use crate::tool::printer::Printer;
use crate::tool::signals::Signals;
use crate::tool::{self, quickstart};

/// Number of concurrent handlers. The output names a thread for each.
const THREADS: usize = 20;
/// How long one poll waits (Java: `DefaultLitePullConsumer.pollTimeoutMillis`).
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The consumer classes. Java: `example/…/example/**`.
pub(super) const CLASSES: &[Class] = &[
    Class {
        name: "quickstart.Consumer",
        about: "prints the messages of TopicTest as they arrive",
        run: |invocation| quickstart::run(with_word(invocation, "consumer")),
    },
    Class {
        name: "simple.PushConsumer",
        about: "prints the messages of TopicTest, in group CID_JODIE_1",
        run: |invocation| push(&invocation, &Sample { from: ConsumeFrom::First, ..SAMPLE }),
    },
    Class {
        name: "ordermessage.Consumer",
        about: "prints TagA, TagC and TagD of TopicTest in order, and occasionally suspends a queue",
        run: |invocation| {
            let sample = Sample {
                group: "please_rename_unique_group_name_3",
                filter: Filter::Tags("TagA || TagC || TagD"),
                from: ConsumeFrom::First,
                is_ordered: true,
                ..SAMPLE
            };
            push(&invocation, &sample)
        },
    },
    Class {
        name: "broadcast.PushConsumer",
        about: "prints TagA, TagC and TagD of TopicTest, in broadcast mode",
        run: |invocation| {
            let sample = Sample {
                group: "please_rename_unique_group_name_1",
                filter: Filter::Tags("TagA || TagC || TagD"),
                from: ConsumeFrom::First,
                is_broadcast: true,
                started: "Broadcast Consumer Started.",
                ..SAMPLE
            };
            push(&invocation, &sample)
        },
    },
    Class {
        name: "filter.TagFilterConsumer",
        about: "prints TagA and TagC of TagFilterTest",
        run: |invocation| {
            let filter = Filter::Tags("TagA || TagC");
            push(&invocation, &Sample { group: FILTER_GROUP, topic: "TagFilterTest", filter, ..SAMPLE })
        },
    },
    Class {
        name: "filter.SqlFilterConsumer",
        about: "prints the messages of SqlFilterTest that match an SQL92 filter",
        run: |invocation| {
            let filter =
                Filter::Sql("(TAGS is not null and TAGS in ('TagA', 'TagB'))and (a is not null and a between 0 and 3)");
            push(&invocation, &Sample { group: FILTER_GROUP, topic: "SqlFilterTest", filter, ..SAMPLE })
        },
    },
    Class {
        name: "schedule.ScheduledMessageConsumer",
        about: "prints the delay from storage to delivery for the messages of TestTopic",
        run: |invocation| {
            let sample = Sample { group: "ExampleConsumer", topic: "TestTopic", show: Show::SinceStored, ..SAMPLE };
            push(&invocation, &Sample { started: "", ..sample })
        },
    },
    Class {
        name: "schedule.TimerMessageConsumer",
        about: "prints the delay from creation to delivery for the messages of TimerTopic",
        run: |invocation| {
            let sample =
                Sample { group: "TimerMessageConsumerGroup", topic: "TimerTopic", show: Show::SinceBorn, ..SAMPLE };
            push(&invocation, &Sample { started: "", ..sample })
        },
    },
    Class {
        name: "namespace.PushConsumerWithNamespace",
        about: "prints the ids of the messages of NAMESPACE_TOPIC in the namespace InstanceTest",
        run: |invocation| {
            let sample = Sample { group: "cidTest", topic: "NAMESPACE_TOPIC", show: Show::Topic, ..SAMPLE };
            push(&invocation, &Sample { set_up: in_namespace, started: "", ..sample })
        },
    },
    Class {
        name: "rpc.ResponseConsumer",
        about: "replies to the requests in RequestTopic",
        run: |invocation| with_client(&invocation, plain, reply),
    },
    Class {
        name: "tracemessage.TracePushConsumer",
        about: "prints the messages of TopicTest with message tracing",
        run: |invocation| {
            let sample = Sample { group: "ProducerGroupName", from: ConsumeFrom::First, is_traced: true, ..SAMPLE };
            push(&invocation, &sample)
        },
    },
    Class {
        name: "simple.LitePullConsumerSubscribe",
        about: "polls the messages of TopicTest",
        run: |invocation| poll(&invocation, Polled::Subscribed),
    },
    Class {
        name: "simple.LitePullConsumerAssign",
        about: "polls half of the queues of TopicTest, the first one from offset 10",
        run: |invocation| poll(&invocation, Polled::HalfOfQueues),
    },
    Class {
        name: "simple.LitePullConsumerAssignWithSubExpression",
        about: "polls TagA of all queues of TopicTest and TopicTest1, the first one from offset 10",
        run: |invocation| poll(&invocation, Polled::Tagged),
    },
    Class {
        name: "simple.PullConsumer",
        about: "consumes the messages of TopicTest and prints nothing",
        run: |invocation| poll(&invocation, Polled::Silently),
    },
    Class { name: "operation.Consumer", about: "prints the messages of -t TOPIC in group -g GROUP", run: operation },
];

const FILTER_GROUP: &str = "please_rename_unique_group_name";

/// The behavior of a push consumer example.
#[derive(Clone, Copy)]
struct Sample {
    group: &'static str,
    topic: &'static str,
    filter: Filter,
    from: ConsumeFrom,
    is_ordered: bool,
    is_broadcast: bool,
    is_traced: bool,
    set_up: SetUp,
    show: Show,
    /// The line to print after startup.
    started: &'static str,
}

const SAMPLE: Sample = Sample {
    group: "CID_JODIE_1",
    topic: "TopicTest",
    filter: Filter::Tags("*"),
    from: ConsumeFrom::Last,
    is_ordered: false,
    is_broadcast: false,
    is_traced: false,
    set_up: plain,
    show: Show::Message,
    started: "Consumer Started.",
};

#[derive(Clone, Copy)]
enum Filter {
    Tags(&'static str),
    Sql(&'static str),
}

/// What to print for each message.
#[derive(Clone, Copy)]
enum Show {
    Message,
    /// How long ago it was stored.
    SinceStored,
    /// How long ago it was created.
    SinceBorn,
    /// Its topic and reconsume count.
    Topic,
}

/// Runs a sample until Ctrl-C.
fn push(invocation: &Invocation, sample: &Sample) -> ExitCode {
    with_client(invocation, sample.set_up, |client| async move {
        let printer = Arc::new(Printer::start()?);
        let mut signals = Signals::catch()?;
        let consumer = signals.starting(start(&client, sample, &printer)).await?;
        if !sample.started.is_empty() {
            printer.line(sample.started.to_owned());
        }
        signals.wait().await;
        consumer.shutdown().await;
        Ok(ExitCode::SUCCESS)
    })
}

async fn start(client: &Client, sample: &Sample, printer: &Arc<Printer>) -> raptormq_client::Result<Consumer> {
    let builder = client.consumer(sample.group).from(sample.from).concurrency(THREADS);
    let mut builder: ConsumerBuilder = match sample.filter {
        Filter::Tags(tags) => builder.subscribe(sample.topic, tags),
        Filter::Sql(condition) => builder.subscribe_sql(sample.topic, condition),
    };
    if sample.is_ordered {
        builder = builder.orderly();
    }
    if sample.is_broadcast {
        builder = builder.broadcast();
    }
    if sample.is_traced {
        builder = builder.trace();
    }
    let (printer, deliveries, sample) = (printer.clone(), AtomicUsize::new(0), *sample);
    let handle = move |message: MessageView| {
        let delivery = deliveries.fetch_add(1, Ordering::Relaxed) + 1;
        printer.line(sample.line(delivery, &message));
        // RocketMQ's ordered example suspends the queue on every odd multiple of 5.
        let waits = sample.is_ordered && delivery % 5 == 0 && delivery % 2 != 0;
        async move { if waits { Err(Retry::After(Duration::from_secs(3))) } else { Ok(()) } }
    };
    builder.start(handle).await
}

impl Sample {
    fn line(&self, delivery: usize, message: &MessageView) -> String {
        match self.show {
            Show::Message => {
                let (group, thread) = (self.group, delivery % THREADS + 1);
                // Matches Java's `%s Receive New Messages: %s %n` with a thread name and a one-element list.
                format!("ConsumeMessageThread_{group}_{thread} Receive New Messages: [{message}] ")
            }
            Show::SinceStored => delay_line(message, message.ext().store_timestamp_ms),
            Show::SinceBorn => delay_line(message, message.ext().born_timestamp_ms),
            Show::Topic => {
                let (topic, id, times) = (message.topic(), message.message_id(), message.reconsume_times());
                format!("Msg topic is:{topic}, MsgId is:{id}, reconsumeTimes is:{times}")
            }
        }
    }
}

/// Formats the time elapsed since `since_ms`.
fn delay_line(message: &MessageView, since_ms: i64) -> String {
    let later = Timestamp::now().as_millisecond() - since_ms;
    format!("Receive message[msgId={} {later}  ms later]", message.message_id())
}

/// Starts the consumer of the ACL example. `body` formats a message's body.
pub(super) async fn start_signed(
    client: &Client,
    body: impl Fn(&MessageView) -> String + Send + Sync + 'static,
) -> anyhow::Result<Consumer> {
    const SIGNED: Sample = Sample { group: "please_rename_unique_group_name_5", ..SAMPLE };
    let printer = Printer::start()?;
    let deliveries = AtomicUsize::new(0);
    let handle = move |message: MessageView| {
        printer.line(SIGNED.line(deliveries.fetch_add(1, Ordering::Relaxed) + 1, &message));
        printer.line(body(&message));
        async { Ok(()) }
    };
    let builder = client.consumer(SIGNED.group).subscribe(SIGNED.topic, "*").from(ConsumeFrom::First);
    Ok(builder.concurrency(THREADS).start(handle).await?)
}

/// Java: `rpc/ResponseConsumer.java`.
async fn reply(client: Client) -> anyhow::Result<ExitCode> {
    const RESPONDER: Sample = Sample { group: FILTER_GROUP, topic: "RequestTopic", ..SAMPLE };
    let printer = Arc::new(Printer::start()?);
    let mut signals = Signals::catch()?;
    let replies = signals.starting(client.producer(RESPONDER.group).start()).await?;
    let (replier, lines, deliveries) = (replies.clone(), printer.clone(), AtomicUsize::new(0));
    let unacknowledged = Arc::<Unacknowledged>::default();
    let failed_replies = unacknowledged.clone();
    let handle = move |message: MessageView| {
        lines.line(RESPONDER.line(deliveries.fetch_add(1, Ordering::Relaxed) + 1, &message));
        lines.line(format!("handle message: {message} "));
        let (replier, lines) = (replier.clone(), lines.clone());
        let failed_replies = failed_replies.clone();
        async move {
            match replier.reply(&message, "reply message contents.").await {
                Ok(receipt) => {
                    let to = message.property("REPLY_TO_CLIENT").unwrap_or("null");
                    lines.line(format!("reply to {to} , {receipt} "));
                }
                // Do not redeliver if the requester has disconnected or the message is not a request.
                Err(error) => {
                    failed_replies.add();
                    eprintln!("{error}");
                }
            }
            Ok(())
        }
    };
    let builder = client.consumer(RESPONDER.group).subscribe(RESPONDER.topic, "*").concurrency(THREADS);
    let consumer = signals.starting(builder.start(handle)).await?;
    printer.line(RESPONDER.started.to_owned());
    signals.wait().await;
    consumer.shutdown().await;
    replies.shutdown().await;
    unacknowledged.outcome()
}

/// The samples that poll.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Polled {
    Subscribed,
    HalfOfQueues,
    Tagged,
    Silently,
}

fn poll(invocation: &Invocation, sample: Polled) -> ExitCode {
    with_client(invocation, plain, |client| async move {
        let mut signals = Signals::catch()?;
        let consumer = signals.starting(start_polling(&client, sample)).await?;
        let printer = Printer::start()?;
        while let Some(messages) = signals.interrupting(consumer.poll(POLL_TIMEOUT)).await.transpose()? {
            match sample {
                Polled::Subscribed => printer.line(list(&messages)),
                Polled::HalfOfQueues | Polled::Tagged => {
                    printer.line(format!("{} ", list(&messages)));
                    consumer.commit().await?;
                }
                Polled::Silently => {}
            }
        }
        consumer.shutdown().await;
        Ok(ExitCode::SUCCESS)
    })
}

async fn start_polling(client: &Client, sample: Polled) -> anyhow::Result<PullConsumer> {
    let group = match sample {
        Polled::Subscribed => "lite_pull_consumer_test",
        Polled::HalfOfQueues | Polled::Tagged => FILTER_GROUP,
        Polled::Silently => "please_rename_unique_group_name_5",
    };
    let builder = client.pull_consumer(group);
    Ok(match sample {
        Polled::Subscribed => builder.subscribe("TopicTest", "*").from(ConsumeFrom::First).start().await?,
        Polled::Silently => builder.subscribe("TopicTest", "*").pull_batch(32).start().await?,
        Polled::HalfOfQueues | Polled::Tagged => {
            let tags = if sample == Polled::Tagged { "TagA" } else { "*" };
            let consumer = builder.assigned_tags(tags).manual_commit().start().await?;
            let mut queues = consumer.queues("TopicTest").await?;
            match sample {
                Polled::Tagged => queues.extend(consumer.queues("TopicTest1").await?),
                _ => queues.truncate(queues.len() / 2),
            }
            let first = queues.first().cloned();
            consumer.assign(queues).await?;
            if let Some(first) = first {
                consumer.seek(&first, 10).await?;
            }
            consumer
        }
    })
}

/// Formats messages like a Java list.
fn list(messages: &[MessageView]) -> String {
    let texts: Vec<String> = messages.iter().map(ToString::to_string).collect();
    format!("[{}]", texts.join(", "))
}

/// Java: `operation/Consumer.java`.
fn operation(invocation: Invocation) -> ExitCode {
    let known = [
        options::required("g", "consumerGroup", "Consumer Group Name"),
        options::required("t", "topic", "Topic Name"),
        options::with_value("s", "subscription", "subscription"),
        options::required("f", "returnFailedHalf", "return failed result, for half message"),
    ];
    let args = match options::read(&invocation, "producer", &known) {
        Ok(args) => args,
        Err(status) => return status,
    };
    let fails = args.is_true("f");
    let text = |option: &str| args.text(option).unwrap_or_default().to_owned();
    let (group, topic, tags) = (text("g"), text("t"), text("s"));
    let builder = tool::client(args.text("n"), &invocation);
    run_with(&invocation, builder, |client| async move {
        let printer = Arc::new(Printer::start()?);
        let (lines, times) = (printer.clone(), AtomicUsize::new(0));
        let handle = move |message: MessageView| {
            let delivery = times.fetch_add(1, Ordering::Relaxed) + 1;
            lines.line(format!("{delivery:<8} [{message}]"));
            async move { if fails && delivery % 2 == 0 { Err(Retry::Default) } else { Ok(()) } }
        };
        let mut signals = Signals::catch()?;
        let consumer = signals.starting(client.consumer(group).subscribe(topic, tags).start(handle)).await?;
        printer.line("Consumer Started.".to_owned());
        signals.wait().await;
        consumer.shutdown().await;
        Ok(ExitCode::SUCCESS)
    })
}
