//! A broker's rate limits apply to the proxy's clients, each under its own user.

use raptormq_auth::Credentials;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_remoting::Request;
use raptormq_testkit::Peer;

use crate::permissions::{PASSWORD, signed};
use crate::support::{Fixture, Mode, code, plain};

const ACCOUNTS: &str = "
accounts:
- {accessKey: operator, secretKey: '12345678', admin: true}
- {accessKey: noisy-user, secretKey: '12345678', defaultTopicPerm: PUB|SUB, defaultGroupPerm: SUB}
- {accessKey: quiet-user, secretKey: '12345678', defaultTopicPerm: PUB|SUB, defaultGroupPerm: SUB}
";
const OK: i32 = 20000;
const TOO_MANY_REQUESTS: i32 = 42900;

async fn each_user_has_its_own_limit(mode: Mode) {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join("conf")).unwrap();
    std::fs::write(home.path().join("conf/plain_acl.yml"), ACCOUNTS).unwrap();
    // One message takes longer to drain than any test runs.
    let limits = "*:sendBytes=1,consumeBytes=1";
    let keys = [("rocketmqHome", home.path().to_str().unwrap()), ("aclEnable", "true"), ("userRateLimits", limits)];
    let inner = [("innerClientAuthenticationCredentials", r#"{"accessKey":"operator","secretKey":"12345678"}"#)];
    let fixture = Fixture::with(mode, &keys, if mode == Mode::Cluster { &inner } else { &[] }).await;
    let [noisy, quiet] = ["noisy-user", "quiet-user"].map(|user| signed(&fixture.client(user), user, PASSWORD));
    let mut large = plain("T", "id");
    large.body = vec![b'x'; 10_000].into();

    noisy.sent(large.clone()).await;
    let status = noisy.send([large.clone()]).await.status.unwrap();
    assert!(status.code == TOO_MANY_REQUESTS && status.message.contains("user noisy-user"), "{status:?}");

    let remoting = Peer::new(fixture.proxy.remoting_address().unwrap().to_string());
    let header =
        SendMessageRequestHeaderV2 { producer_group: "P", topic: "T", default_topic: "T", ..Default::default() };
    let request = Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).field("n", "broker-a").body("x");
    let fields = Credentials::new("noisy-user", "12345678").sign(request.fields.iter(), &request.body);
    let response = remoting.call(fields.iter().fold(request, |request, (key, value)| request.field(key, value))).await;
    assert_eq!(response.code, ResponseCode::FLOW_CONTROL, "{response:?}");

    assert_eq!(code(quiet.send([large]).await.status), OK);
    assert_eq!(noisy.received(1).await.len(), 1);
    assert_eq!(noisy.receive("G", "T").await.0, TOO_MANY_REQUESTS);
    assert_eq!(quiet.received(1).await.len(), 1);
}

#[tokio::test]
async fn in_local_mode() {
    each_user_has_its_own_limit(Mode::Local).await;
}

#[tokio::test]
async fn in_cluster_mode() {
    each_user_has_its_own_limit(Mode::Cluster).await;
}
