//! The example classes that send messages. Most are a [`Sample`] that [`send`] runs.
//!
//! Groups, topics, tags, keys, bodies and output match RocketMQ's, so that its example consumers work with them. Java:
//! `example/…/example/{quickstart,simple,ordermessage,batch,filter,schedule,tracemessage,transaction,operation,rpc}`.

use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use raptormq_client::{Client, Message, MessageQueue, SendReceipt, TransactionState};

use super::options::{self, required};
use super::{Class, SetUp, Unacknowledged, in_namespace, plain, run_with, with_client, with_word};
use crate::argv::Invocation;
use crate::tool::signals::Signals;
use crate::tool::{self, quickstart};

/// The producer classes.
pub(super) const CLASSES: &[Class] = &[
    Class {
        name: "quickstart.Producer",
        about: "sends 1,000 messages to TopicTest",
        run: |invocation| quickstart::run(with_word(invocation, "producer")),
    },
    Class {
        name: "simple.Producer",
        about: "sends 128 messages with a key to TopicTest",
        run: |invocation| run(&invocation, &SIMPLE),
    },
    Class {
        name: "simple.AsyncProducer",
        about: "sends 100 messages to Jodie_topic_1023, all in flight at once",
        run: |invocation| run(&invocation, &ASYNC),
    },
    Class {
        name: "simple.OnewayProducer",
        about: "sends 100 messages to TopicTest without waiting for responses",
        run: |invocation| run(&invocation, &ONEWAY),
    },
    Class {
        name: "ordermessage.Producer",
        about: "sends 100 messages to TopicTest, choosing the queue by order id",
        run: |invocation| run(&invocation, &ORDERED),
    },
    Class {
        name: "batch.SimpleBatchProducer",
        about: "sends a batch of 3 messages to BatchTest",
        run: |invocation| run(&invocation, &BATCH),
    },
    Class {
        name: "batch.SplitBatchProducer",
        about: "sends 100,000 messages to BatchTest in batches of 1 MB",
        run: |invocation| run(&invocation, &SPLIT_BATCH),
    },
    Class {
        name: "filter.TagFilterProducer",
        about: "sends 60 messages with three tags to TagFilterTest",
        run: |invocation| run(&invocation, &TAGS),
    },
    Class {
        name: "filter.SqlFilterProducer",
        about: "sends 10 messages with a property to SqlFilterTest",
        run: |invocation| run(&invocation, &SQL),
    },
    Class {
        name: "schedule.ScheduledMessageProducer",
        about: "sends 100 messages to TestTopic with a delay of 10 s",
        run: |invocation| run(&invocation, &SCHEDULED),
    },
    Class {
        name: "tracemessage.TraceProducer",
        about: "sends 128 messages to TopicTest with message tracing",
        run: |invocation| run(&invocation, &TRACED),
    },
    Class {
        name: "transaction.TransactionProducer",
        about: "sends 10 messages to TopicTest1234 in transactions, and responds to checks until Ctrl-C",
        run: |invocation| transactions(&invocation),
    },
    Class {
        name: "operation.Producer",
        about: "sends messages: -g group -t topic -a tags -k keys -c count",
        run: |invocation| operation(&invocation),
    },
    Class {
        name: "rpc.RequestProducer",
        about: "sends a request to RequestTopic and prints the reply",
        run: |invocation| request(&invocation),
    },
    Class {
        name: "rpc.AsyncRequestProducer",
        about: "same as rpc.RequestProducer",
        run: |invocation| request(&invocation),
    },
    Class {
        name: "schedule.TimerMessageProducer",
        about: "sends 10 messages to TimerTopic that are due in 10 s; requires timer messages on the broker",
        run: |invocation| run(&invocation, &TIMED),
    },
    Class {
        name: "namespace.ProducerWithNamespace",
        about: "sends 100 messages to NAMESPACE_TOPIC of the namespace InstanceTest",
        run: |invocation| run(&invocation, &NAMESPACED),
    },
    Class {
        name: "lmq.LMQProducer",
        about: "sends 128 messages to TopicLMQParent and the LMQs %LMQ%123 and %LMQ%456",
        run: |invocation| run(&invocation, &LMQ),
    },
];

/// How messages are sent.
enum SendMode {
    /// One after another.
    Sync,
    /// All at once.
    Async,
    Oneway,
    /// Each message goes to the queue with this index, modulo the queue count.
    Ordered(fn(usize) -> usize),
    /// In batches of at most this many bytes.
    Batches(usize),
}

/// The behavior of a producer example.
pub(super) struct Sample {
    group: &'static str,
    count: usize,
    mode: SendMode,
    is_traced: bool,
    set_up: SetUp,
    message: fn(usize) -> Message,
    /// Formats the line to print for a successful send.
    line: fn(&SendReceipt) -> String,
}

const UNIQUE_GROUP: &str = "please_rename_unique_group_name";
/// The tags that the examples cycle through.
const FIVE_TAGS: [&str; 5] = ["TagA", "TagB", "TagC", "TagD", "TagE"];
/// Maximum batch size of the split producer (Java: `ListSplitter`).
const BATCH_BYTES: usize = 1000 * 1000;

fn hello(number: usize) -> String {
    format!("Hello RocketMQ {number}")
}

pub(super) const SIMPLE: Sample = Sample {
    group: "ProducerGroupName",
    count: 128,
    mode: SendMode::Sync,
    is_traced: false,
    set_up: plain,
    message: |_| Message::new("TopicTest", "Hello world").tag("TagA").key("OrderID188"),
    line: ToString::to_string,
};
const TRACED: Sample = Sample { is_traced: true, ..SIMPLE };
const ASYNC: Sample = Sample {
    group: "Jodie_Daily_test",
    count: 100,
    mode: SendMode::Async,
    message: |_| Message::new("Jodie_topic_1023", "Hello world").tag("TagA").key("OrderID188"),
    ..SIMPLE
};
const ONEWAY: Sample = Sample {
    group: UNIQUE_GROUP,
    count: 100,
    mode: SendMode::Oneway,
    message: |number| Message::new("TopicTest", hello(number)).tag("TagA"),
    ..SIMPLE
};
const ORDERED: Sample = Sample {
    group: UNIQUE_GROUP,
    count: 100,
    mode: SendMode::Ordered(|number| number % 10),
    message: |number| Message::new("TopicTest", hello(number)).tag(FIVE_TAGS[number % 5]).key(format!("KEY{number}")),
    ..SIMPLE
};
const BATCH: Sample = Sample {
    group: "BatchProducerGroupName",
    count: 3,
    mode: SendMode::Batches(BATCH_BYTES),
    message: |number| {
        Message::new("BatchTest", format!("Hello world {number}")).tag("Tag").key(format!("OrderID00{}", number + 1))
    },
    ..SIMPLE
};
const SPLIT_BATCH: Sample = Sample {
    count: 100_000,
    message: |number| {
        Message::new("BatchTest", format!("Hello world {number}")).tag("Tag").key(format!("OrderID{number}"))
    },
    ..BATCH
};
const TAGS: Sample = Sample {
    group: UNIQUE_GROUP,
    count: 60,
    message: |number| Message::new("TagFilterTest", "Hello world").tag(FIVE_TAGS[number % 3]),
    ..SIMPLE
};
const SQL: Sample = Sample {
    group: UNIQUE_GROUP,
    count: 10,
    message: |number| {
        Message::new("SqlFilterTest", hello(number)).tag(FIVE_TAGS[number % 3]).property("a", number.to_string())
    },
    ..SIMPLE
};
const SCHEDULED: Sample = Sample {
    group: "ExampleProducerGroup",
    count: 100,
    message: |number| Message::new("TestTopic", format!("Hello scheduled message {number}")).delay_level(3),
    ..SIMPLE
};
const TIMED: Sample = Sample {
    group: "TimerMessageProducerGroup",
    count: 10,
    message: |number| {
        let due = SystemTime::now() + Duration::from_secs(10);
        Message::new("TimerTopic", format!("Hello scheduled message {number}")).deliver_at(due)
    },
    ..SIMPLE
};
const NAMESPACED: Sample = Sample {
    group: "pidTest",
    count: 100,
    set_up: in_namespace,
    message: |_| Message::new("NAMESPACE_TOPIC", "Hello world").tag("tagTest"),
    line: |receipt| format!("Topic:{} send success, misId is:{}", receipt.queue.topic, receipt.message_id),
    ..SIMPLE
};
const LMQ: Sample = Sample {
    message: |number| {
        let message = Message::new("TopicLMQParent", hello(number)).tag("TagA").key(format!("Key{number}"));
        message.property("INNER_MULTI_DISPATCH", "%LMQ%123,%LMQ%456")
    },
    ..SIMPLE
};

fn run(invocation: &Invocation, sample: &Sample) -> ExitCode {
    with_client(invocation, sample.set_up, async |client| send(&client, sample).await?.outcome())
}

pub(super) async fn send(client: &Client, sample: &Sample) -> anyhow::Result<Unacknowledged> {
    let builder = client.producer(sample.group).accept_weak_ack();
    let builder = if sample.is_traced { builder.trace() } else { builder };
    let producer = builder.start().await?;
    let unacknowledged = Unacknowledged::default();
    let report_error = |error: raptormq_client::Error| {
        unacknowledged.add();
        eprintln!("{error}");
    };
    let report = |outcome: raptormq_client::Result<SendReceipt>| match outcome {
        Ok(receipt) => {
            unacknowledged.check(&receipt);
            say!("{}", (sample.line)(&receipt));
        }
        Err(error) => report_error(error),
    };

    match sample.mode {
        SendMode::Sync => {
            for number in 0..sample.count {
                report(producer.send((sample.message)(number)).await);
            }
        }
        SendMode::Async => {
            let mut acks = Vec::with_capacity(sample.count);
            for number in 0..sample.count {
                acks.push(producer.enqueue((sample.message)(number)).await?);
            }
            for (number, ack) in acks.into_iter().enumerate() {
                match ack.await {
                    Ok(receipt) => {
                        unacknowledged.check(&receipt);
                        say!("{number:<10} OK {} ", receipt.message_id);
                    }
                    Err(error) => {
                        say!("{number:<10} Exception {error} ");
                        report_error(error);
                    }
                }
            }
        }
        SendMode::Oneway => {
            for number in 0..sample.count {
                producer.send_oneway((sample.message)(number)).await.unwrap_or_else(report_error);
            }
        }
        SendMode::Ordered(order_of) => {
            for number in 0..sample.count {
                let order = order_of(number);
                let choose = move |queues: &[MessageQueue]| order % queues.len();
                report(producer.send((sample.message)(number)).select(choose).await);
            }
        }
        SendMode::Batches(bytes_max) => {
            for receipt in producer.send_batches((0..sample.count).map(sample.message), bytes_max).await? {
                report(Ok(receipt));
            }
        }
    }
    producer.shutdown().await;
    Ok(unacknowledged)
}

/// Sends messages whose transactions stay open, and responds to the broker's checks with unknown, commit and rollback
/// in rotation.
fn transactions(invocation: &Invocation) -> ExitCode {
    with_client(invocation, plain, async |client| {
        let turn = AtomicUsize::new(0);
        let check = move |_| {
            let state = match turn.fetch_add(1, Ordering::Relaxed) % 3 {
                0 => TransactionState::Unknown,
                1 => TransactionState::Commit,
                _ => TransactionState::Rollback,
            };
            async move { state }
        };
        let producer = client.producer(UNIQUE_GROUP).start_transactional(check).await?;
        let unacknowledged = Unacknowledged::default();
        let work = async {
            for number in 0..10 {
                let message = Message::new("TopicTest1234", hello(number)).tag(FIVE_TAGS[number % 5]);
                match producer.send(message.key(format!("KEY{number}")), async { TransactionState::Unknown }).await {
                    Ok((receipt, _)) => say!("{receipt}"),
                    Err(error) => {
                        unacknowledged.add();
                        eprintln!("{error}");
                    }
                }
            }
            std::future::pending::<()>().await;
        };
        Signals::catch()?.interrupting(work).await;
        producer.shutdown().await;
        unacknowledged.outcome()
    })
}

fn request(invocation: &Invocation) -> ExitCode {
    /// How long the reply may take (Java: `RequestProducer`).
    const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
    with_client(invocation, plain, async |client| {
        let producer = client.producer(UNIQUE_GROUP).start().await?;
        let began = std::time::Instant::now();
        let reply = producer.request(Message::new("RequestTopic", "Hello world"), REPLY_TIMEOUT).await;
        let took_ms = began.elapsed().as_millis();
        match &reply {
            Ok(reply) => say!("request to <RequestTopic> cost: {took_ms} replyMessage: {reply} "),
            Err(error) => eprintln!("request to <RequestTopic> fail. {error}"),
        }
        producer.shutdown().await;
        Ok(if reply.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })
}

/// `operation.Producer`: sends the messages described by its options, all of which are required.
fn operation(invocation: &Invocation) -> ExitCode {
    let known = [
        required("g", "producerGroup", "Producer Group Name"),
        required("t", "topic", "Topic Name"),
        required("a", "tags", "Tags Name"),
        required("k", "keys", "Keys Name"),
        required("c", "msgCount", "Message Count"),
    ];
    let args = match options::read(invocation, "producer", &known) {
        Ok(args) => args,
        Err(status) => return status,
    };
    let value = |short: &str| args.text(short).unwrap_or_default().to_owned();
    let Ok(count) = value("c").parse::<u64>() else {
        return tool::fail(&invocation.program, &anyhow::anyhow!("-c {}: expected a number", value("c")));
    };
    let builder = tool::client(args.text("n"), invocation);
    run_with(invocation, builder, async |client| {
        let producer = client.producer(value("g")).accept_weak_ack().start().await?;
        let unacknowledged = Unacknowledged::default();
        for number in 0..count {
            let message = Message::new(value("t"), format!("Hello RocketMQ {number}"));
            match producer.send(message.tag(value("a")).key(value("k"))).await {
                Ok(receipt) => {
                    unacknowledged.check(&receipt);
                    say!("{number:<8} {receipt}");
                }
                Err(error) => {
                    unacknowledged.add();
                    eprintln!("{error}");
                }
            }
        }
        producer.shutdown().await;
        unacknowledged.outcome()
    })
}
