//! A peer that impersonates a broker can neither supply console users nor reuse the console's signatures.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use raptormq_auth::Credentials;
use raptormq_console::AuthMode;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Request, Response};
use raptormq_testkit::{Cluster, Impostor, Peer};
use serde_json::json;

use crate::support::TestConsole;

#[tokio::test]
async fn users_of_an_impostor_cannot_log_in() {
    let inner = r#"{"accessKey":"console","secretKey":"12345678"}"#;
    let builder = Cluster::builder().set("brokerName", "broker-a").set("authenticationEnabled", "true");
    let cluster = builder.set("innerClientAuthenticationCredentials", inner).start().await.unwrap();
    let users = r#"[{"username":"console","password":"a-guess","userType":"Super"}]"#;
    let impostor = Impostor::start("", move |_| Some(Response::new(ResponseCode::SUCCESS).body(users)));
    impostor.register(cluster.namesrv_addr(), "broker-0").await;
    let site = TestConsole::start(&cluster, |options| {
        (options.login_required, options.auth_mode) = (true, AuthMode::Acl);
        (options.access_key, options.secret_key) = ("console".into(), "12345678".into());
    });
    for (login, status) in [("console:a-guess", 401), ("console:12345678", 200)] {
        let caller = site.caller().with("authorization", &format!("Basic {}", BASE64_STANDARD.encode(login)));
        assert_eq!(caller.request("topics", None).await.status_code, status, "{login}");
    }
    impostor.received(RequestCode::AUTH_LIST_USER, 1).await;
}

#[tokio::test]
async fn a_broker_that_was_just_added_does_not_replace_the_users() {
    let inner = r#"{"accessKey":"console","secretKey":"12345678"}"#;
    let builder = |name| {
        let builder = Cluster::builder().set("brokerName", name).set("authenticationEnabled", "true");
        builder.set("innerClientAuthenticationCredentials", inner)
    };
    let cluster = builder("broker-b").start().await.unwrap();
    for name in ["ann", "bob"] {
        create_user(&cluster, name).await;
    }
    let _added = builder("broker-a").set("namesrvAddr", cluster.namesrv_addr()).start().await.unwrap();
    let route = Peer::new(cluster.namesrv_addr()).ok(Request::new(RequestCode::GET_BROKER_CLUSTER_INFO)).await;
    assert!(String::from_utf8_lossy(&route.body).contains("broker-a"));
    let site = TestConsole::start(&cluster, |options| {
        (options.login_required, options.auth_mode) = (true, AuthMode::Acl);
        (options.access_key, options.secret_key) = ("console".into(), "12345678".into());
    });
    let caller = site.caller().with("authorization", &format!("Basic {}", BASE64_STANDARD.encode("ann:secret")));
    assert_eq!(caller.request("topics", None).await.status_code, 200);
}

#[tokio::test]
async fn a_broker_that_has_missed_a_change_of_users_does_not_take_over_from_one_that_restarts() {
    let inner = r#"{"accessKey":"console","secretKey":"12345678"}"#;
    let builder = |name| {
        let builder = Cluster::builder().set("brokerName", name).set("authenticationEnabled", "true");
        builder.set("innerClientAuthenticationCredentials", inner)
    };
    let mut cluster = builder("broker-a").start().await.unwrap();
    let stale = builder("broker-b").set("namesrvAddr", cluster.namesrv_addr()).start().await.unwrap();
    for (broker, name) in [(&cluster, "ann"), (&cluster, "new"), (&stale, "ann"), (&stale, "deleted")] {
        create_user(broker, name).await;
    }
    let site = TestConsole::start(&cluster, |options| {
        (options.login_required, options.auth_mode) = (true, AuthMode::Acl);
        (options.access_key, options.secret_key) = ("console".into(), "12345678".into());
    });
    let login = site.caller().request("login", Some(json!({ "user": "new", "password": "secret" }))).await;
    let caller = site.caller().with("cookie", login.headers["set-cookie"].split(';').next().unwrap());
    cluster.stop_broker().await;
    caller.until("session", |session| session["user"].is_null()).await;
    cluster.restart_broker().await.unwrap();
    caller.until("session", |session| session["user"] == "new").await;
}

#[tokio::test]
async fn a_console_that_starts_rejects_a_user_whose_deletion_one_broker_has_missed() {
    let inner = r#"{"accessKey":"console","secretKey":"12345678"}"#;
    let builder = |name| {
        let builder = Cluster::builder().set("brokerName", name).set("authenticationEnabled", "true");
        builder.set("innerClientAuthenticationCredentials", inner)
    };
    let cluster = builder("broker-b").start().await.unwrap();
    for name in ["ann", "new", "deleted"] {
        create_user(&cluster, name).await;
    }
    let stale = builder("broker-a").set("namesrvAddr", cluster.namesrv_addr()).start().await.unwrap();
    for name in ["ann", "deleted"] {
        create_user(&stale, name).await;
    }
    change_user(&cluster, Request::new(RequestCode::AUTH_DELETE_USER).field("username", "deleted")).await;
    let site = TestConsole::start(&cluster, |options| {
        (options.login_required, options.auth_mode) = (true, AuthMode::Acl);
        (options.access_key, options.secret_key) = ("console".into(), "12345678".into());
    });
    for (login, status) in [("deleted:secret", 401), ("new:secret", 200)] {
        let caller = site.caller().with("authorization", &format!("Basic {}", BASE64_STANDARD.encode(login)));
        assert_eq!(caller.request("topics", None).await.status_code, status, "{login}");
    }
}

async fn create_user(cluster: &Cluster, name: &str) {
    let create = Request::new(RequestCode::AUTH_CREATE_USER).field("username", name).body(r#"{"password":"secret"}"#);
    change_user(cluster, create).await;
}

async fn change_user(cluster: &Cluster, change: Request) {
    let signature = Credentials::new("console", "12345678").sign(change.fields.iter(), &change.body);
    let change = signature.into_iter().fold(change, |request, (key, value)| request.field(key, &value));
    Peer::new(cluster.broker_addr()).ok(change).await;
}

#[tokio::test]
async fn the_signature_of_a_sent_message_is_not_valid_for_another_request() {
    let inner = r#"{"accessKey":"console","secretKey":"12345678"}"#;
    let builder = Cluster::builder().set("authenticationEnabled", "true");
    let cluster = builder.set("innerClientAuthenticationCredentials", inner).start().await.unwrap();
    let impostor = Impostor::start(cluster.broker_addr(), |_| None);
    impostor.register(cluster.namesrv_addr(), "broker-0").await;
    let site = TestConsole::start(&cluster, |options| {
        (options.access_key, options.secret_key) = ("console".into(), "12345678".into());
    });
    site.caller().post("message/send", json!({ "topic": "T", "body": "text" })).await;
    let send = impostor.received(RequestCode::SEND_MESSAGE_V2, 1).await;
    let (_, remark) =
        Peer::new(cluster.broker_addr()).rejected(Request { code: RequestCode::AUTH_LIST_USER, ..send }).await;
    assert!(remark.contains("bound to request code 310"), "{remark}");
}
