//! A slave is ready only while it can copy its master's tables.

use raptormq_auth::Credentials;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_testkit::{Cluster, Peer, Slave};

use crate::common::until;

const INNER: &str = "innerClientAuthenticationCredentials";
const KEYS: [(&str, &str); 3] = [
    ("authenticationEnabled", "true"),
    ("healthStallTimeoutMillis", "1000"),
    (INNER, r#"{"accessKey":"brokers","secretKey":"s3cret"}"#),
];

async fn master() -> Cluster {
    KEYS.iter().fold(Cluster::builder(), |builder, (key, value)| builder.set(key, value)).start().await.unwrap()
}

/// Creates or updates a user, signed as `brokers` with this password.
async fn put_user(cluster: &Cluster, password: &str, code: RequestCode, name: &str, body: &'static str) {
    let request = Request::new(code).field("username", name).body(body);
    let signature = Credentials::new("brokers", password).sign(request.fields.iter(), &request.body);
    let request = signature.into_iter().fold(request, |request, (key, value)| request.field(key, &value));
    Peer::new(cluster.broker_addr()).ok(request).await;
}

/// Waits until the checks contain all of these texts.
async fn wait_for_checks(slave: &Slave, texts: &[&str]) {
    until(texts[0], async || {
        let checks = slave.broker().unwrap().health().to_string();
        assert!(!checks.contains("s3cret"), "{checks}");
        texts.iter().all(|text| checks.contains(text))
    })
    .await;
}

#[tokio::test]
async fn a_slave_is_not_ready_while_its_master_rejects_its_password() {
    let cluster = master().await;
    let slave = cluster.slave(1, &KEYS).await.unwrap();
    wait_for_checks(&slave, &["[ok] tables: copied"]).await;
    put_user(&cluster, "s3cret", RequestCode::AUTH_UPDATE_USER, "brokers", r#"{"password":"other"}"#).await;
    wait_for_checks(&slave, &["[not ready] tables", "copied from the master for", "NO_PERMISSION", "[ok] replication"])
        .await;
    put_user(&cluster, "other", RequestCode::AUTH_UPDATE_USER, "brokers", r#"{"password":"s3cret"}"#).await;
    wait_for_checks(&slave, &["[ok] tables: copied"]).await;
}

#[tokio::test]
async fn a_slave_that_may_copy_all_but_users_does_not_become_ready() {
    // A group would not admit this slave, but a name server with a list of writers does.
    let writers = r#"[{"accessKey":"brokers","secretKey":"s3cret"},{"accessKey":"normal","secretKey":"s3cret"}]"#;
    let builder =
        Cluster::builder().set_namesrv("namesrvWriteCredentials", writers).set("authorizationEnabled", "false");
    let cluster = KEYS.iter().fold(builder, |builder, (key, value)| builder.set(key, value)).start().await.unwrap();
    put_user(&cluster, "s3cret", RequestCode::AUTH_CREATE_USER, "normal", r#"{"password":"s3cret"}"#).await;
    let keys = [KEYS[0], (INNER, r#"{"accessKey":"normal","secretKey":"s3cret"}"#)];
    let slave = cluster.slave(1, &keys).await.unwrap();
    wait_for_checks(&slave, &["[not ready] tables: users and policies have not been copied from the master yet: "])
        .await;
}

#[tokio::test]
async fn a_slave_that_gets_authentication_before_its_master_is_ready() {
    let cluster = Cluster::start().await.unwrap();
    let slave = cluster.slave(1, &KEYS).await.unwrap();
    wait_for_checks(&slave, &["[ok] tables: copied"]).await;
}
