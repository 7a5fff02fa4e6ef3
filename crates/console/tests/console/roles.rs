//! Roles, and deletions that have no effect.

use raptormq_testkit::Cluster;
use serde_json::{Value, json};

use crate::support::{Caller, TestConsole, column};

async fn with_user() -> (Cluster, TestConsole, Caller) {
    let provider = "org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider";
    let cluster = Cluster::builder().set("authenticationMetadataProvider", provider).start().await.unwrap();
    let site = TestConsole::start(&cluster, |_| {});
    let caller = site.caller();
    caller.done("acl/user/save", json!({ "username": "app", "password": "secret" })).await;
    (cluster, site, caller)
}

async fn resources(caller: &Caller) -> Vec<Value> {
    column(&caller.get("acl").await["v2"]["policies"], "resource")
}

/// The detail of a change, without the warning that every change gets at the broker of these tests.
fn detail(response: &Value) -> &str {
    let detail = response["results"][0]["detail"].as_str().unwrap();
    detail.split("permissions are not enforced").next().unwrap().trim_end_matches("; ")
}

#[tokio::test]
async fn a_role_is_previewed_granted_and_revoked() {
    let (_cluster, _site, caller) = with_user().await;
    let role = |field: &str, value: Value| json!({ "username": "app", "role": "consumer", "topics": ["T"], "group": "g", field: value });
    let preview = caller.done("acl/role/grant", role("dryRun", json!(true))).await;
    assert_eq!(detail(&preview), "+Sub,Get on Topic:T, +Sub,Get on Group:g, +Pub on Topic:RMQ_SYS_TRACE_TOPIC");
    assert_eq!(resources(&caller).await, [""; 0]);
    caller.done("acl/role/grant", role("trace", json!(false))).await;
    assert_eq!(resources(&caller).await, ["Topic:T", "Group:g"]);
    assert_eq!(detail(&caller.done("acl/role/grant", role("trace", json!(false))).await), "nothing to change");
    for (field, value) in
        [("group", json!(null)), ("role", json!("admin")), ("topics", json!(["a b"])), ("sourceIps", json!(["x"]))]
    {
        assert_eq!(caller.post("acl/role/grant", role(field, value)).await["error"]["code"], "invalid", "{field}");
    }
    assert_eq!(caller.post("acl/role/grant", role("username", json!("nobody"))).await["results"][0]["ok"], false);
    caller.done("acl/role/revoke", role("dryRun", json!(false))).await;
    assert_eq!(resources(&caller).await, [""; 0]);
}

#[tokio::test]
async fn the_access_check_treats_a_retry_topic_as_its_group() {
    let (_cluster, _site, caller) = with_user().await;
    let entry = json!({ "subject": "User:app", "resource": "Group:g", "actions": ["Sub"], "decision": "Allow" });
    caller.done("acl/policy/save", entry).await;
    let check = async |group: &str| {
        caller.get(&format!("acl/check?username=app&action=Pub&resource=Topic:%25RETRY%25{group}")).await
    };
    let verdict = check("g").await;
    assert_eq!((&verdict["allowed"], &verdict["policy"]["resource"]), (&json!(true), &json!("Group:g")));
    assert_eq!(
        check("other").await,
        json!({ "allowed": false, "enforced": false, "reason": "noPolicy", "policy": null })
    );
}

#[tokio::test]
async fn a_deletion_fails_if_a_permission_remains_and_reports_if_nothing_matched() {
    let (_cluster, _site, caller) = with_user().await;
    for resource in ["Topic:*", "Group:*"] {
        let entry = json!({ "subject": "User:app", "policyType": "Default", "resource": resource, "actions": ["All"], "decision": "Allow" });
        caller.done("acl/policy/save", entry).await;
    }
    let untyped = json!({ "subject": "User:app", "resource": "Topic:*" });
    let revoked = json!({ "username": "app", "role": "producer", "topics": ["T"] });
    for (path, body) in [("acl/policy/delete", &untyped), ("acl/role/revoke", &revoked)] {
        let response = caller.post(path, body.clone()).await;
        assert!(response["results"][0]["ok"] == false && detail(&response).contains("Default entry"), "{response}");
    }
    let typed = json!({ "subject": "User:app", "resource": "Topic:*", "policyType": "Default" });
    for (path, body) in [("acl/policy/delete", typed), ("acl/user/delete", json!({ "username": "app" }))] {
        assert_eq!(detail(&caller.done(path, body.clone()).await), "");
        assert!(detail(&caller.done(path, body).await).starts_with("nothing to delete"));
    }
}

#[tokio::test]
async fn a_change_fails_for_a_broker_that_is_down() {
    let (cluster, _site, caller) = with_user().await;
    let absent = Cluster::builder().set("namesrvAddr", cluster.namesrv_addr()).set("brokerName", "absent");
    absent.set("authenticationEnabled", "true").start().await.unwrap().shutdown().await;
    let role = json!({ "username": "app", "role": "producer", "topics": ["T"] });
    for (path, body) in [("acl/role/revoke", role), ("acl/user/delete", json!({ "username": "app" }))] {
        let response = caller.post(path, body).await;
        assert_eq!(column(&response["results"], "ok"), [true, false], "{response}");
    }
    caller.done("acl/user/delete", json!({ "username": "app", "brokers": [cluster.broker_name()] })).await;
}

#[tokio::test]
async fn calls_say_that_permissions_are_not_enforced() {
    let (cluster, _site, caller) = with_user().await;
    assert_eq!(caller.get("acl").await["v2"]["enforced"], false);
    assert_eq!(caller.get("acl/check?username=app&resource=Topic:T&action=Pub").await["enforced"], false);
    assert_eq!(caller.get("definitions").await["unenforced"], json!([cluster.broker_name()]));

    for (path, body) in [
        ("acl/role/grant", json!({ "username": "app", "role": "producer", "topics": ["T"] })),
        ("acl/copy", json!({ "fromBroker": cluster.broker_name() })),
        ("acl/policy/delete", json!({ "subject": "User:app" })),
    ] {
        let response = caller.done(path, body).await;
        assert!(response.to_string().contains("permissions are not enforced"), "{response}");
    }
}
