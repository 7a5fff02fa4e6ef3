//! A cluster for the tests of the tools that move messages, with the means to fill and to compare its topics.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::{Command, Stdio};

use raptormq_client::{Client, Compression, Message};
use raptormq_testkit::process::{self, Exit, Process};
use raptormq_testkit::{Cluster, until_blocking};
use serde_json::Value;

use crate::common::raptormq;

/// A name server and a broker.
pub(crate) struct Site {
    pub(crate) cluster: Cluster,
}

impl Site {
    pub(crate) async fn start(settings: &[(&str, &str)]) -> Site {
        let builder = settings.iter().fold(Cluster::builder(), |builder, (key, value)| builder.set(key, value));
        Site { cluster: builder.start().await.unwrap() }
    }

    /// A command line for this cluster, with its output in pipes.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = raptormq(self.cluster.directory());
        command.args(line.split_whitespace()).args(["-n", self.cluster.namesrv_addr()]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    pub(crate) fn run(&self, line: &str) -> Exit {
        process::run(&mut self.command(line))
    }

    /// Runs a command that must succeed.
    pub(crate) fn succeed(&self, line: &str) -> Exit {
        let ended = self.run(line);
        assert_eq!(ended.status, Some(0), "{line}: {ended:?}");
        ended
    }

    /// Creates a topic. `options` are those of `updateTopic`.
    pub(crate) fn create(&self, topic: &str, queue_count: usize, options: &str) {
        self.succeed(&format!(
            "admin updateTopic -c DefaultCluster -t {topic} -r {queue_count} -w {queue_count} {options}"
        ));
        self.wait_for_route(topic);
    }

    pub(crate) fn wait_for_route(&self, topic: &str) {
        until_blocking("the topic has a route", || self.run(&format!("admin topicRoute -t {topic}")).status == Some(0));
    }

    /// Runs `send --format json` with this input.
    pub(crate) fn import(&self, topic_and_options: &str, input: impl AsRef<[u8]>) -> Exit {
        let file = self.cluster.directory().join("input.jsonl");
        fs::write(&file, input).unwrap();
        let mut command = self.command(&format!("send --format json {topic_and_options}"));
        Process::start(command.stdin(File::open(file).unwrap())).wait()
    }

    pub(crate) fn export(&self, topic: &str) -> String {
        self.succeed(&format!("recv {topic} --until last --format json")).stdout
    }

    /// The messages of each queue, in their order.
    pub(crate) fn queues(&self, topic: &str) -> BTreeMap<i64, Vec<Value>> {
        let mut queues = BTreeMap::<_, Vec<_>>::new();
        for message in json_lines(&self.export(topic)) {
            queues.entry(message["queueId"].as_i64().unwrap()).or_default().push(message);
        }
        queues
    }

    /// Like [`Site::queues`], with only what a copy of each message must have too.
    pub(crate) fn contents(&self, topic: &str) -> BTreeMap<i64, Vec<Value>> {
        let mut queues = self.queues(topic);
        for message in queues.values_mut().flatten() {
            let kept = ["body", "bodyHex", "msgId", "tags", "keys", "flag", "bornTimestamp", "properties"];
            message.as_object_mut().unwrap().retain(|field, _| kept.contains(&field.as_str()));
            // The tests name their own properties in lower case.
            message["properties"].as_object_mut().unwrap().retain(|name, _| name.starts_with(char::is_lowercase));
        }
        queues
    }

    /// The bodies of each queue, which must be numbers.
    pub(crate) fn numbers(&self, topic: &str) -> Vec<Vec<usize>> {
        let number = |message: &Value| message["body"].as_str().unwrap().trim().parse().unwrap();
        self.queues(topic).values().map(|queue| queue.iter().map(number).collect()).collect()
    }
}

pub(crate) fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Input whose bodies are these numbers, dealt to the queues. Neighbors share their born time, and so form batches.
pub(crate) fn numbered(numbers: std::ops::Range<usize>, queue_count: usize) -> String {
    let line = |number: usize| {
        let queue_id = number % queue_count;
        let born_ms = 1_700_000_000_000 + number / 20;
        format!(r#"{{"body":"{number:<100}","keys":["k{number}"],"queueId":{queue_id},"bornTimestamp":{born_ms}}}"#)
    };
    numbers.map(|number| line(number) + "\n").collect()
}

/// What [`Site::numbers`] returns for the input of [`numbered`].
pub(crate) fn dealt(numbers: std::ops::Range<usize>, queue_count: usize) -> Vec<Vec<usize>> {
    (0..queue_count).map(|id| numbers.clone().filter(|number| number % queue_count == id).collect()).collect()
}

/// Sends one message of each kind to a topic, and waits until all have arrived.
pub(crate) async fn send_every_kind(site: &Site, topic: &str) {
    let client = Client::connect(site.cluster.namesrv_addr()).await.unwrap();
    let producer = client.producer("kinds").compression(Compression::Zstd, 1).max_message_bytes(8 << 20);
    let producer = producer.start().await.unwrap();
    let singles = [
        Message::new(topic, "two\r\nlines \"订单\"").tag("Paid").key("a").key("b").property("region", "欧洲").flag(7),
        Message::new(topic, (0..=255).collect::<Vec<u8>>()),
        Message::new(topic, [0xff_u8, 0].repeat(5000)),
        // Only its compressed form is within the broker's limit.
        Message::new(topic, "x".repeat((4 << 20) + 1)),
        Message::new(topic, "level").delay_level(1),
        Message::new(topic, "timer").deliver_after(std::time::Duration::from_secs(1)),
    ];
    let batch = ["one", "two", "three"].map(|body| Message::new(topic, body).tag(body).property("part", body));
    let count = singles.len() + batch.len();

    for message in singles {
        producer.send(message).await.unwrap();
    }
    producer.send_batch(batch).await.unwrap();
    producer.shutdown().await;
    client.shutdown().await;
    until_blocking("the delayed messages have arrived", || site.export(topic).lines().count() == count);
}
