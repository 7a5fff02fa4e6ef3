//! What a client has started ends with its permissions or its secret.

use raptormq_grpc as pb;
use raptormq_grpc::telemetry_command::Command;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use tempfile::TempDir;

use crate::permissions::{ACCOUNTS, PASSWORD, signed};
use crate::receiving::{ack, change, receive, receive_request, take};
use crate::support::*;

const PROXY_KEYS: [(&str, &str); 6] = [
    ("innerClientAuthenticationCredentials", r#"{"accessKey":"operator","secretKey":"12345678"}"#),
    ("grpcClientConsumerMinLongPollingTimeoutMillis", "0"),
    ("grpcClientConsumerMaxLongPollingTimeoutMillis", "600000"),
    ("defaultInvisibleTimeMills", "2000"),
    ("renewAheadTimeMillis", "1500"),
    ("renewSchedulePeriodMillis", "100"),
];

/// A broker with the accounts of access control 1.0.
struct Secured {
    fixture: Fixture,
    home: TempDir,
}

impl Secured {
    async fn start(mode: Mode) -> Secured {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("conf")).unwrap();
        std::fs::write(home.path().join("conf/plain_acl.yml"), ACCOUNTS).unwrap();
        let keys = [("rocketmqHome", home.path().to_str().unwrap()), ("aclEnable", "true"), ("reviveInterval", "200")];
        Secured { fixture: Fixture::with(mode, &keys, &PROXY_KEYS).await, home }
    }

    fn client(&self, user: &str) -> Client {
        signed(&self.fixture.client(user), user, PASSWORD)
    }

    /// Changes the account `shopping`, and waits until its new calls are rejected.
    async fn edit(&self, old: &str, new: &str) {
        std::fs::write(self.home.path().join("conf/plain_acl.yml"), ACCOUNTS.replace(old, new)).unwrap();
        until("the change", async || ack(&self.client("shopping"), "G", &[]).await == 40100).await;
    }

    async fn replace_secret(&self) {
        self.edit("  secretKey: '12345678'", "  secretKey: 'a new secret'").await;
    }
}

#[tokio::test]
async fn a_message_is_not_renewed_for_a_consumer_that_has_lost_its_topic() {
    for mode in [Mode::Local, Mode::Cluster] {
        let secured = Secured::start(mode).await;
        let (shopping, operator) = (secured.client("shopping"), secured.client("operator"));
        operator.sent(plain("T", "a")).await;
        let push = receive_request(|request| (request.auto_renew, request.invisible_duration) = (true, None));
        take(&shopping, push).await;
        secured.edit("T=PUB|SUB", "T=PUB").await;
        let poll = receive_request(|request| request.long_polling_timeout = Some(pb::duration(200)));
        until("the redelivery", async || {
            assert_eq!(shopping.heartbeat().await, 20000);
            receive(&operator, poll.clone()).await.code == 20000
        })
        .await;
    }
}

#[tokio::test]
async fn a_waiting_receive_and_an_open_stream_end_with_their_secret() {
    for mode in [Mode::Local, Mode::Cluster] {
        let secured = Secured::start(mode).await;
        let shopping = secured.client("shopping");
        let (mut stream, _) = shopping.exchange_settings(producer("T")).await;
        let polling = Request::new(RequestCode::POLLING_INFO).field("consumerGroup", "G").field("topic", "T");
        let polling = polling.field("queueId", "-1");
        let (got, ()) = tokio::join!(receive(&shopping, receive_request(|_| ())), async {
            until("the pop", async || {
                secured.fixture.admin(polling.clone()).await.fields.get("pollingNum") == Some("1")
            })
            .await;
            secured.replace_secret().await;
            secured.client("operator").sent(plain("T", "a")).await;
        });
        assert_eq!((got.code, got.names.len()), (40100, 0), "{mode:?}");
        stream.send(Command::ThreadStackTrace(pb::ThreadStackTrace::default()));
        assert_eq!(code(stream.next().await.unwrap().unwrap().status), 40100);
        assert_eq!(stream.next().await.unwrap(), None);
    }
}

#[tokio::test]
async fn a_broker_checks_acks_and_dead_letters_as_those_of_the_client() {
    let secured = Secured::start(Mode::Local).await;
    // The proxy has the accounts of broker-a.
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join("conf")).unwrap();
    std::fs::write(home.path().join("conf/plain_acl.yml"), ACCOUNTS.replace("T=PUB|SUB", "T=PUB")).unwrap();
    let keys = [
        ("brokerRole", "ASYNC_MASTER"),
        ("brokerName", "broker-b"),
        ("aclEnable", "true"),
        ("rocketmqHome", home.path().to_str().unwrap()),
    ];
    let other = secured.fixture.cluster.slave(0, &keys).await.unwrap();
    let fields = [("a", "p"), ("b", "T"), ("c", "TBW102"), ("d", "1"), ("e", "0"), ("f", "0"), ("g", "0"), ("h", "0")];
    let send =
        fields.iter().fold(Request::new(RequestCode::SEND_MESSAGE_V2), |send, (key, value)| send.field(key, value));
    raptormq_testkit::Peer::new(other.addr()).ok(as_operator(send.body("a"))).await;

    let (shopping, handle) = (secured.client("shopping"), format!("0 {} 600000 0 0 broker-b 0 0 0", now_ms()));
    until("broker-b is known", async || ack(&shopping, "G", &[&handle]).await != 40000).await;
    let (group, topic, receipt_handle) = (pb::resource("G"), pb::resource("T"), handle.clone());
    let dead_letter = pb::ForwardMessageToDeadLetterQueueRequest { group, topic, receipt_handle, ..Default::default() };
    let forwarded = code(call!(shopping.forward_message_to_dead_letter_queue(dead_letter)).status);
    assert_eq!(
        [ack(&shopping, "G", &[&handle]).await, change(&shopping, &handle, 1000).await.0, forwarded],
        [40100; 3]
    );
}
