//! `raptormq cluster add` for brokers that are running, and the differences in `raptormq cluster status`.

use raptormq_client::{AclInfo, Admin, Client, PolicyEntryInfo, PolicyInfo, UserInfo};
use raptormq_protocol::body::{MessageRequestMode, SetMessageRequestModeRequestBody};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_testkit::{Cluster, ClusterBuilder, Peer, until};
use serde_json::{Value, json};

use super::{Brokers, assert_has};

const PROVIDER: &str = "org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider";

/// A broker that stores users without checking them.
fn with_users(name: &str) -> ClusterBuilder {
    Cluster::builder().set("brokerName", name).set("authenticationMetadataProvider", PROVIDER)
}

impl Brokers {
    /// Both brokers are empty. `broker-a` has the user shop, who may send to Orders.
    async fn with_shop(second: ClusterBuilder) -> Brokers {
        let a = with_users("broker-a").start().await.unwrap();
        let b = second.set("namesrvAddr", a.namesrv_addr()).start().await.unwrap();
        let admin = Client::connect(a.namesrv_addr()).await.unwrap().admin();
        let brokers = Brokers { a, b, admin };
        brokers.wait_for_brokers(2).await;

        brokers.admin.create_user(brokers.a.broker_addr(), &user("shop", "first secret")).await.unwrap();
        allow_orders(&brokers.admin, brokers.a.broker_addr(), "Pub").await;
        brokers
    }

    async fn topics_of_b(&self) -> Vec<String> {
        let system = self.admin.system_topics(self.b.broker_addr()).await.unwrap();
        let all = self.admin.all_topics(self.b.broker_addr()).await.unwrap().topic_config_table;
        all.into_keys().filter(|name| !system.contains(name) && !name.starts_with('%')).collect()
    }

    /// The level, kind, broker and names of each difference.
    fn differences(&self) -> Vec<String> {
        let exit = self.run("cluster status --json");
        assert!(!exit.stdout.contains("secret"), "{exit:?}");
        let status: Value = serde_json::from_str(&exit.stdout).unwrap();
        let line = |one: &Value| format!("{} {} {} {}", one["level"], one["kind"], one["broker"], one["names"]);
        status["differences"].as_array().unwrap().iter().map(|one| line(one).replace('"', "")).collect()
    }
}

fn user(name: &str, password: &str) -> UserInfo {
    UserInfo { username: name.into(), password: Some(password.into()), ..UserInfo::default() }
}

async fn allow_orders(admin: &Admin, address: &str, action: &str) {
    let entry = PolicyEntryInfo {
        resource: "Topic:Orders".into(),
        actions: vec![action.into()],
        source_ips: Vec::new(),
        decision: "Allow".into(),
    };
    let policies = vec![PolicyInfo { policy_type: "Custom".into(), entries: vec![entry] }];
    admin.put_acl(address, &AclInfo { subject: "User:shop".into(), policies }).await.unwrap();
}

async fn put_group(cluster: &Cluster, config: Value) {
    let request = Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    Peer::new(cluster.broker_addr()).ok(request.body(config.to_string())).await;
}

fn column(list: &Value, field: &str) -> Vec<String> {
    list.as_array().unwrap().iter().map(|row| row[field].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn a_new_group_gets_everything_before_its_topics_and_a_stopped_consumer_skips_nothing() {
    let brokers = Brokers::with_shop(with_users("broker-b")).await;
    let (old, new) = (brokers.a.broker_addr(), brokers.b.broker_addr());
    brokers.ok("topic create Orders --queues 2 --broker broker-a");
    put_group(&brokers.a, json!({ "groupName": "billing", "retryMaxTimes": 3 })).await;
    put_group(&brokers.b, json!({ "groupName": "billing" })).await;
    put_group(&brokers.a, json!({ "groupName": "audit", "attributes": { "+consume.paused.until": "-1" } })).await;
    put_group(&brokers.b, json!({ "groupName": "audit" })).await;
    let mode = SetMessageRequestModeRequestBody {
        consumer_group: "audit".into(),
        topic: "Orders".into(),
        mode: MessageRequestMode::Pop,
        pop_share_queue_num: 0,
    };
    brokers.admin.set_request_mode(old, &mode).await.unwrap();
    let limit = [("userRateLimits".to_owned(), "shop:sendMessages=500".to_owned())].into();
    brokers.admin.update_broker_config(old, &limit).await.unwrap();
    assert_eq!(
        brokers.differences(),
        ["warning usersMissing broker-b [shop]", "warning topicsMissing broker-b [Orders]"]
    );

    let preview = brokers.json("cluster add broker-b --dry-run");
    let kinds = ["user", "policy", "userLimit", "group", "group", "popMode", "topic"];
    assert_eq!(column(&preview["changes"], "kind"), kinds);
    assert!(!preview.to_string().contains("secret"), "{preview}");
    brokers.ends("cluster add broker-b", 2, "add --yes");
    brokers.ends("cluster add broker-c --yes", 3, "which have: broker-a, broker-b");
    brokers.ends("cluster add broker-b --like broker-c --yes", 1, "--like: expected another group");
    assert!(brokers.admin.users(new).await.unwrap().is_empty() && brokers.topics_of_b().await.is_empty());

    // An interrupted run has created the user.
    brokers.admin.create_user(new, &user("shop", "first secret")).await.unwrap();
    let output = brokers.ok("cluster add broker-b --yes");
    assert_has(&output, &["policies of shop", "group billing, which are replaced", "topics Orders", "added broker-b"]);
    assert_has(&brokers.ok("cluster add broker-b"), &["broker-b already has all"]);
    assert!(brokers.differences().is_empty());
    assert_eq!(brokers.admin.group_config(new, "billing").await.unwrap().unwrap().retry_max_times, 3);
    let audit = brokers.admin.group_config(new, "audit").await.unwrap().unwrap();
    assert_eq!(audit.attributes["consume.paused.until"], "-1");
    assert_eq!(brokers.admin.broker_config(new).await.unwrap()["userRateLimits"], "shop:sendMessages=500");
    assert!(brokers.admin.request_modes(new).await.unwrap().message_request_mode_map.contains_key("Orders"));

    Peer::new(new).send("Orders", 1, "while billing is stopped").await;
    until("the route has the new broker", async || {
        brokers.admin.topic_route("Orders").await.unwrap().broker_datas.len() == 2
    })
    .await;
    assert_has(&brokers.ok("recv Orders --group billing --from last --count 1"), &["while billing is stopped"]);

    put_group(&brokers.b, json!({ "groupName": "billing", "retryMaxTimes": 9 })).await;
    assert_has(&brokers.ok("cluster add broker-b --yes"), &["group billing, and keeps them"]);
}

#[tokio::test]
async fn topics_that_depend_on_their_queues_stay_and_are_no_difference() {
    let mut brokers = Brokers::start().await;
    let mixed = [("enableMixedMessageType".to_owned(), "true".to_owned())].into();
    brokers.admin.update_broker_config(brokers.a.broker_addr(), &mixed).await.unwrap();
    for (topic, options) in [
        ("Fifo", "--type fifo"),
        ("Mixed", "--type mixed"),
        ("Lite", "--type lite"),
        ("Compacted", "--attribute cleanup.policy=COMPACTION"),
        ("Single", "--queues 1"),
        ("Locked", "--queues 2"),
        ("Broadcast", "--queues 2"),
        ("Plain", "--queues 2"),
    ] {
        brokers.ok(&format!("topic create {topic} {options} --broker broker-a"));
    }
    put_group(&brokers.a, json!({ "groupName": "steps" })).await;
    put_group(&brokers.a, json!({ "groupName": "caches" })).await;
    put_group(&brokers.a, json!({ "groupName": "sessions", "attributes": { "+lite.bind.topic": "Lite" } })).await;

    let peer = Peer::new(brokers.a.broker_addr());
    let queue = json!({ "topic": "Locked", "brokerName": "broker-a", "queueId": 0 });
    let lock = json!({ "consumerGroup": "steps", "clientId": "one", "mqSet": [queue] });
    peer.ok(Request::new(RequestCode::LOCK_BATCH_MQ).body(lock.to_string())).await;
    peer.ok(Request::new(RequestCode::UNLOCK_BATCH_MQ).body(lock.to_string())).await;
    let consumer = json!({
        "groupName": "caches",
        "consumeType": "CONSUME_PASSIVELY",
        "messageModel": "BROADCASTING",
        "subscriptionDataSet": [{ "topic": "Broadcast", "subString": "*" }],
    });
    let heartbeat = json!({ "clientID": "two", "consumerDataSet": [consumer] });
    peer.ok(Request::new(RequestCode::HEART_BEAT).body(heartbeat.to_string())).await;

    brokers.a.stop_broker().await;
    brokers.wait_for_brokers(1).await;
    brokers.ends("cluster add broker-b --yes", 1, "broker-a is down");
    // Neither the lock nor the connection exists any more.
    brokers.a.restart_broker().await.unwrap();
    brokers.wait_for_brokers(2).await;

    let added = brokers.json("cluster add broker-b --yes");
    assert_eq!(
        column(&added["staying"], "topic"),
        ["Broadcast", "Compacted", "Fifo", "Lite", "Locked", "Mixed", "Single"]
    );
    let reasons = ["broadcastingGroup", "compacted", "fifo", "lite", "orderlyGroup", "mixed", "singleQueue"];
    assert_eq!(column(&added["staying"], "reason"), reasons);
    assert_eq!(brokers.topics_of_b().await, ["Plain"]);
    assert_has(&brokers.ok("cluster add broker-b"), &["Locked broker-a the group steps consumes it in order"]);

    brokers.ok("topic set Plain --queues 4 --permission read --broker broker-b");
    assert!(brokers.differences().is_empty());
    brokers.ok("topic set Plain --type delay --broker broker-b");
    brokers.ok("topic create Later --broker broker-a");
    assert_eq!(brokers.differences(), ["warning topicsDiffer broker-b [Plain]", "info topicsMissing broker-b [Later]"]);
}

#[tokio::test]
async fn no_topic_is_given_to_a_group_at_which_a_user_would_fail() {
    let brokers = Brokers::with_shop(Cluster::builder().set("brokerName", "broker-b")).await;
    brokers.ok("topic create Orders --broker broker-a");
    brokers.ends("cluster add broker-b --yes", 1, "broker-b cannot store the users of broker-a");
    assert!(brokers.topics_of_b().await.is_empty());

    let brokers = Brokers::with_shop(with_users("broker-b")).await;
    brokers.ok("topic create Orders --broker broker-a");
    brokers.admin.create_user(brokers.b.broker_addr(), &user("shop", "second secret")).await.unwrap();
    brokers.ends("cluster add broker-b --yes", 1, "differ in the password of the user shop");
    assert!(brokers.topics_of_b().await.is_empty());
    assert_has(
        &brokers.ok("cluster status"),
        &["warning brokers broker-a and broker-b differ in the password of users: shop"],
    );
}

#[tokio::test]
async fn a_permission_that_one_group_has_kept_by_mistake_is_not_copied() {
    let brokers = Brokers::with_shop(with_users("broker-b")).await;
    brokers.ok("topic create Orders --broker broker-a");
    brokers.ok("cluster add broker-b --yes");
    brokers.ok("topic create Local --broker broker-a");
    allow_orders(&brokers.admin, brokers.b.broker_addr(), "Get").await;
    assert_eq!(brokers.differences()[0], "warning usersDiffer broker-b [shop]");

    let third = with_users("broker-c").set("namesrvAddr", brokers.a.namesrv_addr()).start().await.unwrap();
    brokers.wait_for_brokers(3).await;
    brokers.ends("cluster add broker-c --yes", 1, "broker-a and broker-b differ in the policies of the user shop");
    assert_eq!(
        column(&brokers.json("cluster add broker-c --like broker-a --dry-run")["changes"], "name"),
        ["shop", "shop", "Local", "Orders"]
    );

    allow_orders(&brokers.admin, brokers.a.broker_addr(), "Get").await;
    assert_has(&brokers.ok("cluster add broker-c --yes"), &["Local broker-a only some of the other groups have it"]);
    let copied = brokers.admin.users(third.broker_addr()).await.unwrap();
    assert_eq!(copied[0].password.as_deref(), Some("first secret"));
}

#[tokio::test]
async fn a_new_group_accepts_the_old_password_of_a_running_rotation() {
    let brokers = Brokers::with_shop(with_users("broker-b")).await;
    brokers.ok("topic create Orders --broker broker-a");
    brokers.ok("cluster add broker-b --yes");
    brokers.ok("user rotate shop --grace 1h --yes");

    let _third = with_users("broker-c").set("namesrvAddr", brokers.a.namesrv_addr()).start().await.unwrap();
    brokers.wait_for_brokers(3).await;
    brokers.ok("cluster add broker-c --yes");

    let listed = brokers.json("user list").to_string();
    assert_has(&listed, &[r#""outdatedBrokers":[]"#]);
    assert!(!listed.contains(r#""oldPasswordUntilMs":null"#), "{listed}");
}
