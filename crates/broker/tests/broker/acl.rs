//! Access control 1.0 on the wire: responses compared with a Java broker's, additional checks, and account changes at
//! run time.

use raptormq_auth::Credentials;
use raptormq_config::BrokerSettings;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Request, Response};
use tempfile::TempDir;

use crate::support::{Peer, Rig, until};

/// Recorded from a live broker, with signatures by `org.apache.rocketmq.acl.common.AclClientRPCHook`.
const RECORDED: &str = include_str!("../golden/acl-4.9.7.txt");
/// The accounts of the recording.
const ACCOUNTS: &str = include_str!("../golden/plain_acl.yml");

/// The responses that differ from Java's, and why.
const DIFFERENT: &[(&str, i32, &str)] = &[
    // Java shows all secrets to every account.
    ("RocketMQ 12345678 54 x=1", 1, "Need admin permission for request code=54, but accessKey=RocketMQ is not"),
];

/// A broker with access control, and the directory of its account files.
pub(crate) fn rig() -> (Rig, TempDir) {
    rig_with(|_| ())
}

fn rig_with(change: impl FnOnce(&mut BrokerSettings)) -> (Rig, TempDir) {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join("conf")).unwrap();
    std::fs::write(home.path().join("conf/plain_acl.yml"), ACCOUNTS).unwrap();
    let rig = Rig::with(|settings| {
        settings.broker.acl_enable = true;
        settings.broker.trace_topic_enable = true;
        settings.broker.rocketmq_home = home.path().to_string_lossy().into_owned();
        change(settings);
    });
    (rig, home)
}

/// Parses `ACCESS_KEY SECRET CODE key=value...` into a request.
pub(crate) fn request(text: &str) -> Request {
    let mut words = text.split(' ');
    let (access_key, secret) = (words.next().unwrap(), words.next().unwrap());
    let mut request = Request::new(RequestCode(words.next().unwrap().parse().unwrap()));
    for word in words {
        request = match word.split_once('=').unwrap() {
            ("body", body) => request.body(body.as_bytes().to_vec()),
            (key, value) => request.field(key, value),
        };
    }
    if access_key == "-" {
        return request;
    }
    let signed = Credentials::new(access_key, secret).sign(request.fields.iter(), &request.body);
    signed.into_iter().fold(request, |request, (key, value)| request.field(key, &value))
}

fn remark(response: &Response) -> &str {
    let remark = response.remark.as_deref().unwrap_or_default();
    remark.strip_prefix("org.apache.rocketmq.acl.common.AclException: ").unwrap_or(remark)
}

pub(crate) async fn call(peer: &Peer, text: &str) -> (i32, String) {
    let response = peer.call(request(text)).await;
    (response.code.0, remark(&response).to_owned())
}

#[tokio::test]
async fn responses_match_java() {
    let (rig, _home) = rig();
    let peer = rig.peer();
    let mut count = 0;
    for line in RECORDED.lines().filter(|line| !line.starts_with('#')) {
        let (spec, response) = line.split_once(" => ").unwrap();
        let (response, body) = response.split_once(" body ").unwrap_or((response, ""));
        let (code, words) = response.split_once(' ').unwrap();
        let response = peer.call(request(spec)).await;
        count += 1;
        if let Some((_, code, words)) = DIFFERENT.iter().find(|(known, ..)| *known == spec) {
            assert_eq!((response.code.0, remark(&response)), (*code, *words), "{spec}");
            continue;
        }
        let said = response.remark.clone().unwrap_or_default().replace('\n', "\\n");
        assert_eq!((response.code.0.to_string(), said.as_str()), (code.to_owned(), words), "{spec}");
        if !body.is_empty() {
            assert_eq!(std::str::from_utf8(&response.body).unwrap(), body, "{spec}");
        }
    }
    assert_eq!(count, 32);
}

#[tokio::test]
async fn checks_close_the_gaps_that_java_leaves() {
    let (rig, _home) = rig();
    let peer = rig.peer();
    let topic_a = (1, "No default permission for topic:topicA".to_owned());
    let group_a = (1, "No default permission for group:groupA".to_owned());
    let admin =
        |code: i32| (1, format!("Need admin permission for request code={code}, but accessKey=RocketMQ is not"));
    let cases = [
        ("320 a=g b=topicA m=true body=x", topic_a.clone()),
        ("361 topic=topicA consumerGroup=groupB", topic_a.clone()),
        ("361 topic=topicB consumerGroup=groupA", group_a.clone()),
        ("222 topic=topicA group=groupB timestamp=0 isForce=true", topic_a.clone()),
        ("324 producerGroup=g topic=topicA body=x", topic_a.clone()),
        ("325 a=g b=topicA body=x", topic_a.clone()),
        ("325 a=g b=My_REPLY_TOPIC body=x", (1, "No default permission for topic:My_REPLY_TOPIC".to_owned())),
        ("370 topic=topicA recallHandle=x", topic_a.clone()),
        ("321 topic=topicA queueId=0", topic_a.clone()),
        ("200050 topic=topicA consumerGroup=groupB", topic_a.clone()),
        ("200052 topic=topicB consumerGroup=groupA", group_a.clone()),
        ("200051 topic=%RETRY%groupB_topicA consumerGroup=groupB", topic_a.clone()),
        ("200053 topic=topicB consumerGroup=groupA", group_a.clone()),
        (r#"200151 body={"acks":[{"c":"groupB","t":"topicB"},{"c":"groupB","t":"topicA"}]}"#, topic_a.clone()),
        (r#"200151 body={"acks":[{"c":"groupB","t":"topicB","r":"1"}]}"#, (0, String::new())),
        ("309 consumerGroup=groupA", group_a.clone()),
        (r#"41 body={"consumerGroup":"groupA","clientId":"c","mqSet":[]}"#, group_a.clone()),
        (r#"42 body={"consumerGroup":"groupA","clientId":"c","mqSet":[]}"#, group_a.clone()),
        (r#"41 body={"consumerGroup":"groupB","mqSet":[{"topic":"topicA"}]}"#, topic_a.clone()),
        (r#"41 body={"consumerGroup":"groupB","mqSet":[{"topic":"topicB"}]}"#, (0, String::new())),
        ("905 minBrokerId=0 minBrokerAddr=", admin(905)),
        ("906 masterHaAddress=", admin(906)),
        ("906 x=1", (0, String::new())),
        ("314 srcGroup=x destGroup=groupA topic=topicB", group_a),
        ("10 producerGroup=g topic=%RETRY%groupA body=x", (1, "No default permission for group:groupA".to_owned())),
        ("50 accessKey=RocketMQ secretKey=12345678 admin=true", admin(50)),
        ("51 accessKey=rocketmq2", admin(51)),
        ("53 globalWhiteAddrs=*", admin(53)),
        ("54 x=1", admin(54)),
        ("306 x=1", admin(306)),
        ("316 x=1", admin(316)),
        ("329 x=1", admin(329)),
    ];
    for (text, expected) in cases {
        assert_eq!(call(&peer, &format!("RocketMQ 12345678 {text}")).await, expected, "{text}");
    }
}

#[tokio::test]
async fn every_request_needs_a_signature_even_without_a_handler() {
    let (rig, _home) = rig();
    let peer = rig.peer();
    for (code, name) in RequestCode::NAMED {
        let rejected = call(&peer, &format!("- - {} topic=T consumerGroup=g", code.0)).await;
        assert_eq!(rejected, (1, "No accessKey is configured".to_owned()), "{name}");
        let rejected = call(&peer, &format!("RocketMQ wrong-secret {} topic=T consumerGroup=g", code.0)).await;
        assert_eq!(rejected, (1, "Check signature failed for accessKey=RocketMQ".to_owned()), "{name}");
    }
}

#[tokio::test]
async fn changed_account_files_take_effect() {
    let (rig, home) = rig();
    let peer = rig.peer();
    let path = home.path().join("conf/plain_acl.yml");
    let spec = "rocketmq3 another_secret 25 x=1";
    let is_rejected_with = async |remark: &str| until(remark, async || call(&peer, spec).await.1 == remark).await;
    is_rejected_with("No acl config for rocketmq3").await;
    std::fs::write(&path, "accounts:\n- accessKey: rocketmq3\n  secretKey: another_secret\n").unwrap();
    is_rejected_with("Need admin permission for request code=25, but accessKey=rocketmq3 is not").await;
    std::fs::write(&path, "globalWhiteRemoteAddresses:\n- 127.0.0.1\n").unwrap();
    until("the address is allowed", async || call(&peer, "- - 28 x=1").await.0 == 0).await;
}

#[tokio::test]
async fn without_access_control_everybody_is_served_and_account_requests_are_unsupported() {
    let rig = Rig::new();
    let peer = rig.peer();
    for code in 50..=54 {
        let expected = (ResponseCode::REQUEST_CODE_NOT_SUPPORTED.0, format!(" request type {code} not supported"));
        assert_eq!(call(&peer, &format!("- - {code} accessKey=a")).await, expected);
    }
    assert_eq!(peer.try_send("T", "x").await.code, ResponseCode::SUCCESS);
}

/// Sends a message as the administrator. Returns its id, log offset and queue offset.
async fn stored(peer: &Peer, topic: &str, properties: &str) -> (String, i64, i64) {
    let properties = properties.replace(':', "\u{1}").replace(';', "\u{2}");
    let text = format!("rocketmq2 12345678 310 a=g b={topic} c=TBW102 d=4 e=0 f=0 g=1 h=0 i={properties} body=x");
    let response = peer.call(request(&text)).await;
    assert_eq!(response.code, ResponseCode::SUCCESS, "{response:?}");
    let field = |name| response.fields.get(name).unwrap();
    let id = field("msgId");
    (id.to_owned(), i64::from_str_radix(&id[16..], 16).unwrap(), field("queueOffset").parse().unwrap())
}

#[tokio::test]
async fn access_by_offset_needs_permission_on_the_message_topic() {
    let (rig, _home) = rig();
    let peer = rig.peer();
    let user = async |text: String| call(&peer, &format!("RocketMQ 12345678 {text}")).await;
    let denied = |topic: &str| (1, format!("No default permission for topic:{topic}"));
    for (topic, expected) in [("topicA", denied("topicA")), ("topicC", (0, String::new()))] {
        for properties in ["", "DELAY:18;", "REAL_TOPIC:topicB;"] {
            let (_, place, _) = stored(&peer, topic, properties).await;
            assert_eq!(user(format!("33 offset={place}")).await, expected, "{properties}");
            assert_eq!(user(format!("36 group=groupB delayLevel=0 offset={place}")).await, expected, "{properties}");
        }
    }
    let (id, ..) = stored(&peer, "topicA", "").await;
    assert_eq!(user(format!("309 consumerGroup=groupB topic=topicB msgId={id}")).await, denied("topicA"));
    for (topic, expected) in [("topicC", denied("topicC")), ("topicB", (0, String::new()))] {
        for end in [8, 12] {
            let (_, place, half) = stored(&peer, topic, "TRAN_MSG:true;PGROUP:g;").await;
            let half = format!("commitLogOffset={place} tranStateTableOffset={half}");
            assert_eq!(user(format!("37 producerGroup=g {half} commitOrRollback={end}")).await, expected);
        }
    }
}

#[tokio::test]
async fn every_account_may_reply_in_the_reply_topic() {
    let (rig, _home) = rig();
    let said = call(&rig.peer(), "RocketMQ 12345678 325 a=g b=DefaultCluster_REPLY_TOPIC e=0 body=x").await.1;
    assert_eq!(said, "reply message properties[REPLY_TO_CLIENT] is null");
}

#[tokio::test]
async fn the_account_of_brokers_may_name_a_master_and_only_administrators_see_its_secret() {
    let (rig, _home) = rig_with(|settings| {
        settings.auth.inner_client_authentication_credentials =
            r#"{"accessKey":"RocketMQ","secretKey":"12345678"}"#.into();
        settings.store.ha_shared_secret = "for-slaves-only".into();
    });
    let peer = rig.peer();
    assert_eq!(call(&peer, "RocketMQ 12345678 906 masterHaAddress=").await.0, 0);
    // A slave compares its last record, whatever its topic.
    stored(&peer, "topicA", "").await;
    assert_eq!(call(&peer, "RocketMQ 12345678 33 offset=0").await.0, 0);
    for (account, is_shown) in [("RocketMQ", false), ("rocketmq2", true)] {
        let body = peer.call(request(&format!("{account} 12345678 26 x=1"))).await.body;
        let has = |part| String::from_utf8_lossy(&body).contains(part);
        assert_eq!(["brokerName", "secretKey", "for-slaves-only"].map(has), [true, is_shown, is_shown]);
    }
}

#[tokio::test]
async fn the_timer_topic_cannot_bypass_topic_permissions() {
    let (rig, _home) = rig_with(|settings| {
        let accounts = "accounts:\n- {accessKey: publisher, secretKey: '12345678', defaultTopicPerm: PUB}\n";
        std::fs::write(format!("{}/conf/plain_acl.yml", settings.broker.rocketmq_home), accounts).unwrap();
    });
    let response = call(&rig.peer(), "publisher 12345678 310 a=g b=rmq_sys_wheel_timer body=x").await;
    assert_eq!(response, (16, "Sending message to topic[rmq_sys_wheel_timer] needs an admin account.".to_owned()));
}
