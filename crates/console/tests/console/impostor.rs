//! With `authMode=acl`, only a broker that knows the console's password can say who may log in.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use raptormq_console::AuthMode;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::Response;
use raptormq_testkit::{Cluster, Impostor};

use crate::support::Site;

#[tokio::test]
async fn users_of_an_impostor_cannot_log_in() {
    let inner = r#"{"accessKey":"console","secretKey":"12345678"}"#;
    let builder = Cluster::builder().set("brokerName", "broker-a").set("authenticationEnabled", "true");
    let cluster = builder.set("innerClientAuthenticationCredentials", inner).start().await.unwrap();
    let users = r#"[{"username":"console","password":"a-guess","userType":"Super"}]"#;
    let impostor = Impostor::start("", move |_| Some(Response::new(ResponseCode::SUCCESS).body(users)));
    impostor.register(cluster.namesrv_addr(), "broker-0").await;
    let site = Site::start(&cluster, |options| {
        (options.login_required, options.auth_mode) = (true, AuthMode::Acl);
        (options.access_key, options.secret_key) = ("console".into(), "12345678".into());
    });
    for (login, status) in [("console:a-guess", 401), ("console:12345678", 200)] {
        let caller = site.caller().with("authorization", &format!("Basic {}", BASE64_STANDARD.encode(login)));
        assert_eq!(caller.ask("topics", None).await.status_code, status, "{login}");
    }
    impostor.received(RequestCode::AUTH_LIST_USER, 1).await;
}
