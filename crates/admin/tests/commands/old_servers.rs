//! Commands against a broker that behaves like RocketMQ 4.4.0. The jobs in `test_older_servers.py` use the real one.

use raptormq_client::Client;
use raptormq_protocol::code::{RequestCode as Code, ResponseCode};
use raptormq_protocol::command::{Command, Language, Version};
use raptormq_remoting::{Connection, Listen, Outcome, Output, Response, Server, ServerOptions, Service};
use raptormq_testkit::Cluster;
use tokio::sync::watch;

use crate::cluster::{call, ok, rejected};

const TOPICS: &str = r#"{"topicConfigTable":{"T":{"topicName":"T","perm":6,"readQueueNums":12,"writeQueueNums":12}}}"#;

/// Records the code and the language of each request, and does not respond to those that it does not know.
#[derive(Clone, Default)]
struct OldBroker(watch::Sender<Vec<(Code, Language)>>);

impl OldBroker {
    fn start(&self) -> Server {
        let listen = Listen { address: ([127, 0, 0, 1], 0).into(), key: "listenPort" };
        let options = ServerOptions { listen: vec![listen], io_threads: 1, ..ServerOptions::default() };
        let broker = self.clone();
        Server::start(options, move |_| broker.clone()).unwrap()
    }

    fn language_of(&self, wanted: Code) -> Option<Language> {
        self.0.borrow().iter().find(|(code, _)| *code == wanted).map(|(_, language)| *language)
    }
}

impl Service for OldBroker {
    type Ticket = ();

    fn handle(&self, _: &Connection, request: &Command<'_>, out: &mut Output) -> Outcome<()> {
        self.0.send_modify(|requests| requests.push((Code(request.code), request.language)));
        let body = match Code(request.code) {
            Code::GET_ALL_TOPIC_CONFIG => TOPICS,
            Code::GET_SYSTEM_TOPIC_LIST_FROM_BROKER
            | Code::GET_BROKER_RUNTIME_INFO
            | Code::GET_BROKER_CONFIG
            | Code::GET_TOPIC_STATS_INFO
            | Code::UPDATE_AND_CREATE_TOPIC
            | Code::UPDATE_CONSUMER_OFFSET
            | Code::GET_CONSUMER_CONNECTION_LIST
            | Code::INVOKE_BROKER_TO_RESET_OFFSET => "{}",
            // The response of a current consumer.
            Code::GET_CONSUMER_RUNNING_INFO => {
                out.respond_with(request, &Response::new(ResponseCode::SUCCESS).body("{}"));
                return Outcome::Done;
            }
            _ => return Outcome::Done,
        };
        let response = Response::new(ResponseCode::SUCCESS).body(body);
        out.respond_with(request, &Response { version: Version::release(4, 4, 0), ..response });
        Outcome::Done
    }

    fn end_turn(&self) {}

    fn finish(&self, _: &Connection, (): (), _: &mut Output) {}

    fn closed(&self, _: &Connection) {}
}

#[tokio::test]
async fn no_command_waits_for_a_response_that_never_comes() {
    let cluster = Cluster::start().await.unwrap();
    let broker = OldBroker::default();
    let server = broker.start();
    let address = server.local_addrs()[0];
    assert!(ok(&cluster, &format!("updateTopic -b {address} -t T")).await.contains("readQueueNums=12,"));
    assert!(ok(&cluster, &format!("updateTopic -b {address} -t New")).await.contains("readQueueNums=8,"));
    assert_eq!(broker.language_of(Code::GET_TOPIC_CONFIG), None);
    assert_eq!(broker.language_of(Code::UPDATE_AND_CREATE_TOPIC), Some(Language::OTHER));
    assert!(rejected(&cluster, &format!("producer -b {address}")).await.contains("not supported by RocketMQ V4_4_0"));
    let outcome = call(&cluster, &format!("updateTopic -b {address} -t T -a +reserve.time=5")).await;
    assert!(outcome.errors.contains("has ignored +reserve.time=5"), "{outcome:?}");
}

#[tokio::test]
async fn a_reset_of_one_queue_does_not_rewind_the_others() {
    let cluster = Cluster::start().await.unwrap();
    let broker = OldBroker::default();
    let server = broker.start();
    let line = format!("resetOffsetByTime -g readers -t T -s 0 -b {} -q 0 -o 1", server.local_addrs()[0]);
    let error = rejected(&cluster, &line).await;
    assert!(error.contains("cannot reset one queue"), "{error}");
    assert_eq!(broker.language_of(Code::INVOKE_BROKER_TO_RESET_OFFSET), None);
    assert_eq!(broker.language_of(Code::UPDATE_CONSUMER_OFFSET), None, "a rejected reset commits nothing");
}

#[tokio::test]
async fn a_relayed_response_does_not_count_for_the_brokers_version() {
    let cluster = Cluster::start().await.unwrap();
    let server = OldBroker::default().start();
    let address = server.local_addrs()[0].to_string();
    let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin();
    admin.running_info(&address, "readers", "one", false).await.unwrap();
    assert!(admin.group_state(&address, "readers").await.unwrap().is_none());
}
