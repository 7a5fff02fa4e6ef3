//! A user who may use all topics but some: no request reaches those, under any of their names.

use std::collections::BTreeSet;

use raptormq_config::BrokerSettings;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::names::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC};
use raptormq_remoting::Response;
use raptormq_testkit::request_table;

use crate::acl::request;
use crate::support::{Peer, Rig, bodies, until};
use crate::users::{CREATE_APP, SEND, checking, ok, rejected};

const ROOT: &str = "operator root-secret";
const APP: &str = "analyst app-secret";
const TEXT: &str = "confidential";
const LITE: &str = "%LMQ%$Secret$alice";
const RETRIES: &str = "%RETRY%g_Secret";
/// The resources that are denied, and then the other names of their messages.
const DENIED: [&str; 4] = ["Secret", "Static", "%LMQ%private", "%DLQ%g"];
const ALIASES: [&str; 5] = [LITE, RETRIES, SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC];
const NEW_TOPIC: &str =
    "defaultTopic=TBW102 readQueueNums=1 writeQueueNums=1 perm=6 topicFilterType=SINGLE_TAG order=false";
const POP: &str = "consumerGroup=g queueId=0 maxMsgNums=32 pollTime=0 bornTime=0 initMode=0";

fn with_lmqs(settings: &mut BrokerSettings) {
    (settings.store.enable_lmq, settings.store.enable_multi_dispatch) = (true, true);
    (settings.broker.revive_interval, settings.store.message_delay_level) = (100, "1h".into());
}

async fn with_policies() -> Rig {
    let rig = Rig::with(|settings| {
        with_lmqs(settings);
        checking(settings);
        settings.auth.init_authentication_user = r#"{"username":"operator","password":"root-secret"}"#.into();
    });
    let entry = |resource: &str, actions: &str, decision: &str| {
        format!(r#"{{"resource":"{resource}","actions":[{actions}],"decision":"{decision}"}}"#)
    };
    let mut entries = vec![entry("Topic:*", r#""All""#, "Allow"), entry("Group:*", r#""Sub","Get","Update""#, "Allow")];
    entries.extend(DENIED.map(|topic| entry(&format!("Topic:{topic}"), r#""All""#, "Deny")));
    let (peer, entries) = (rig.peer(), entries.join(","));
    ok(&peer, ROOT, &CREATE_APP.replace("=app", "=analyst")).await;
    ok(&peer, ROOT, &format!(r#"3006 subject=User:analyst body={{"policies":[{{"entries":[{entries}]}}]}}"#)).await;
    rig
}

fn with_accounts(home: &std::path::Path) -> Rig {
    let denials = DENIED.map(|topic| format!("'{topic}=DENY'")).join(",");
    let accounts = format!(
        "accounts:
- {{accessKey: operator, secretKey: root-secret, admin: true}}
- {{accessKey: analyst, secretKey: app-secret, defaultTopicPerm: PUB|SUB, defaultGroupPerm: SUB, topicPerms: [{denials}]}}"
    );
    std::fs::create_dir(home.join("conf")).unwrap();
    std::fs::write(home.join("conf/plain_acl.yml"), accounts).unwrap();
    Rig::with(|settings| {
        with_lmqs(settings);
        (settings.broker.acl_enable, settings.broker.rocketmq_home) = (true, home.to_string_lossy().into_owned());
    })
}

fn send(topic: &str, properties: &[(&str, &str)]) -> String {
    let properties: String = properties.iter().map(|(name, value)| format!("{name}\u{1}{value}\u{2}")).collect();
    format!("{} b={topic} i=KEYS\u{1}k\u{2}{properties}", SEND.replace("body=x", &format!("body={TEXT}")))
}

async fn call(peer: &Peer, login: &str, text: &str) -> Response {
    peer.call(request(&format!("{login} {text}"))).await
}

fn reveals(response: &Response) -> bool {
    String::from_utf8_lossy(&response.body).contains(TEXT)
}

/// Stores a message under every name, and returns the log offsets of all records.
async fn fill(peer: &Peer) -> Vec<i64> {
    let items = r#"[{"gen":0,"queueId":0,"bname":"broker-a","logicOffset":0,"startOffset":0,"endOffset":-1}]"#;
    let mapping =
        format!(r#"{{"topic":"Static","bname":"broker-a","epoch":1,"totalQueues":1,"hostedQueues":{{0:{items}}}}}"#);
    for text in [
        format!("17 topic=Secret {NEW_TOPIC} attributes=+message.type=LITE"),
        format!("17 topic=Public {NEW_TOPIC}"),
        format!("513 topic=Static {NEW_TOPIC} body={mapping}"),
        send("Secret", &[("__LITE_TOPIC", "alice")]),
        send("Secret", &[("DELAY", "1")]),
        send("Secret", &[("TIMER_DELAY_SEC", "3600")]),
        send("Secret", &[("TRAN_MSG", "true"), ("PGROUP", "p")]),
        send("Static", &[]),
        send("Static", &[("INNER_MULTI_DISPATCH", "%LMQ%private")]),
        "36 group=g originTopic=Secret offset=0 delayLevel=-1".to_owned(),
        format!("200050 topic=Secret {POP} invisibleTime=1"),
        // A group of this name must not make the retries its own.
        r#"200 body={"groupName":"g_Secret"}"#.to_owned(),
    ] {
        ok(peer, ROOT, &text).await;
    }
    until("the retry", async || reveals(&call(peer, ROOT, &any_request(11, RETRIES, 0)).await)).await;
    let (mut offsets, mut offset) = (Vec::new(), 0);
    while let response @ Response { code: ResponseCode::SUCCESS, .. } =
        call(peer, ROOT, &format!("33 topic=Secret offset={offset}")).await
    {
        offsets.push(offset);
        offset += response.body.len() as i64;
    }
    offsets
}

/// A request with the fields and the body of all kinds of requests.
pub(crate) fn any_request(code: i32, topic: &str, offset: i64) -> String {
    let queue = format!(r#"{{"topic":"{topic}","topicName":"{topic}","t":"{topic}","c":"g","group":"g"}}"#);
    let lists = ["mqSet", "acks", "subscriptionSet", "topicConfigList"].map(|name| format!(r#""{name}":[{queue}]"#));
    let body = format!(
        r#"{{"topic":"{topic}","consumerGroup":"g","group":"g","key":"k","topicList":["{topic}"],"subscriptionData":{queue},"consumerDataSet":[{{"groupName":"g","subscriptionDataSet":[{queue}]}}],{}}}"#,
        lists.join(",")
    );
    let fields = match RequestCode(code) {
        RequestCode::SEND_MESSAGE_V2 | RequestCode::SEND_BATCH_MESSAGE | RequestCode::SEND_REPLY_MESSAGE_V2 => {
            format!("a=p b={topic} c=TBW102 d=1 e=0 f=0 g=0 h=0")
        }
        _ => format!(
            "topic={topic} parentTopic={topic} originTopic={topic} group=g producerGroup=p {POP} {NEW_TOPIC} \
             defaultTopicQueueNums=1 bornTimestamp=0 flag=0 invisibleTime=60000 maxMsgNum=32 clientId=c queueOffset=0 \
             sysFlag=4 commitOffset=0 suspendTimeoutMillis=0 subscription=* subVersion=0 key=k maxNum=32 beginTimestamp=0 \
             endTimestamp=9999999999999 index=0 count=32 offset={offset} commitLogOffset={offset} delayLevel=-1 \
             tranStateTableOffset=0 commitOrRollback=8 msgId=m"
        ),
    };
    format!("{code} {fields} body={body}")
}

async fn nothing_reaches_a_denied_topic(rig: &Rig) {
    let peer = &rig.peer();
    let offsets = fill(peer).await;
    let counts = async || {
        let mut counts = Vec::new();
        for topic in DENIED.iter().chain(&[LITE, RETRIES]) {
            let response = call(peer, ROOT, &any_request(11, topic, 0)).await;
            // The user may dead-letter other records, such as a pop checkpoint.
            counts.push(if *topic == "%DLQ%g" {
                bodies(&response).iter().filter(|body| *body == TEXT).count()
            } else {
                bodies(&response).len()
            });
        }
        counts
    };
    let before = counts().await;
    assert!(offsets.len() >= 8 && before.iter().all(|count| *count > 0), "{offsets:?} {before:?}");

    let denied_codes = async |topic: &str| {
        let mut codes = BTreeSet::new();
        for (RequestCode(code), name) in request_table::codes() {
            let response = call(peer, APP, &any_request(code, topic, 0)).await;
            assert!(!reveals(&response), "{name} reveals {topic}");
            codes.extend(response.remark.unwrap_or_default().contains("permission").then_some(code));
        }
        codes
    };
    let of_parent = denied_codes("Secret").await;
    assert!([10, 11, 12, 310, 325, 200050, 200052].iter().all(|code| of_parent.contains(code)), "{of_parent:?}");
    assert_eq!(denied_codes(LITE).await, of_parent);
    for topic in DENIED.iter().chain(&ALIASES) {
        assert!(reveals(&call(peer, ROOT, &any_request(11, topic, 0)).await), "the administrator cannot read {topic}");
        assert!(denied_codes(topic).await.contains(&11), "{topic}");
    }
    for (offset, code) in offsets.iter().flat_map(|offset| [33, 36, 37].map(|code| (*offset, code))) {
        assert!(!reveals(&call(peer, APP, &any_request(code, "Public", offset)).await), "{code} reveals {offset}");
    }
    for code in [310, 325] {
        let forged = send("Public", &[("INNER_MULTI_DISPATCH", LITE)]).replacen("310", &code.to_string(), 1);
        rejected(peer, APP, &forged, "cannot name the queue of a lite topic").await;
    }
    // Other names that lead to the same retry topic, and requests that imply a topic.
    let ack = |topic: &str, retry: u8| {
        format!(r#"200151 body={{"acks":[{{"c":"g","t":"{topic}","r":"{retry}","b":"AQ=="}}]}}"#)
    };
    let change = format!("200053 consumerGroup=h topic={RETRIES} queueId=0 offset=0 invisibleTime=1 extraInfo=0");
    let future_parent = send("Public", &[("INNER_MULTI_DISPATCH", "%LMQ%$Static$a")]);
    for text in
        [ack(RETRIES, 0), ack("Secret", 1), change, future_parent, "314 srcGroup=g destGroup=h offline=true".into()]
    {
        rejected(peer, APP, &text, "permission").await;
    }
    assert_eq!(counts().await, before);
    ok(peer, APP, &send("Public", &[])).await;
    assert!(reveals(&call(peer, APP, &any_request(11, "Public", 0)).await));
}

#[tokio::test]
async fn a_pop_does_not_reach_the_retries_of_another_group_with_the_same_retry_topic() {
    let rig = with_policies().await;
    let peer = &rig.peer();
    let pop = |group: &str, topic: &str| format!("200050 topic={topic} {} invisibleTime=1", POP.replace("=g", group));
    for text in [send("Secret", &[]), pop("=pay_app", "Secret"), send("app_Secret", &[]).replace(TEXT, "public")] {
        ok(peer, ROOT, &text).await;
    }
    until("the retry", async || reveals(&call(peer, ROOT, &any_request(11, "%RETRY%pay_app_Secret", 0)).await)).await;
    rejected(peer, APP, &pop("=pay", "app_Secret"), "enableRetryTopicV2").await;
    ok(peer, APP, &pop("=other", "app_Secret")).await;
}

#[tokio::test]
async fn with_users_and_policies() {
    nothing_reaches_a_denied_topic(&with_policies().await).await;
}

#[tokio::test]
async fn with_plain_acl() {
    let home = tempfile::tempdir().unwrap();
    nothing_reaches_a_denied_topic(&with_accounts(home.path())).await;
}

#[tokio::test]
async fn a_long_list_is_rejected_before_it_is_parsed_for_its_permissions() {
    let rig = with_policies().await;
    let text = format!(r#"200071 body={{"subscriptionSet":[{}{{}}]}}"#, "{},".repeat(125_000));
    rejected(&rig.peer(), APP, &text, "125002 JSON objects, which exceeds the limit of 125000").await;
}
