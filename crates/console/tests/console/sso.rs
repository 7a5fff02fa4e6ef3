//! Single sign-on with providers that fail or have peculiarities. `web/tests/sso.ts` logs in at a real one.

use std::collections::HashMap;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use parking_lot::Mutex;
use raptormq_testkit::Cluster;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::safety::basic;
use crate::support::{TestConsole, column, json_of};

fn console(cluster: &Cluster, provider: &TcpListener, users: Option<&str>, timeout: Option<Duration>) -> TestConsole {
    TestConsole::start(cluster, |options| {
        for (key, value) in [
            ("oidc.issuer", &*format!("http://{}", provider.local_addr().unwrap())),
            ("oidc.clientId", "console"),
            ("oidc.clientSecret", "hush"),
            ("oidc.redirectUri", "http://127.0.0.1/"),
            ("oidc.adminGroups", "admins"),
            ("loginRequired", "false"),
        ] {
            assert!(options.set(&format!("rocketmq.config.{key}"), value).unwrap());
        }
        options.timeout = timeout.unwrap_or(options.timeout);
        if let Some(users) = users {
            std::fs::write(options.data_dir.join("users.properties"), users).unwrap();
        }
    })
}

/// Answers each request with the status and the body that `respond` returns for its path and body.
fn serve(provider: TcpListener, respond: impl Fn(&str, &str) -> (u16, String) + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(async move {
        while let Ok((stream, _)) = provider.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.unwrap_or_default() > "\r\n".len() {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or_default()];
            stream.read_exact(&mut body).await.unwrap();
            let (status, body) = respond(head.split(' ').nth(1).unwrap_or_default(), str::from_utf8(&body).unwrap());
            // The console closes the connection when the response is too large.
            drop(stream.write_all(format!("HTTP/1.0 {status} \r\n\r\n{body}").as_bytes()).await);
        }
    })
}

fn form(text: &str) -> HashMap<String, String> {
    form_urlencoded::parse(text.as_bytes()).into_owned().collect()
}

/// A provider that accepts only `client_secret_post`, sends `expires_in` as a string and serves no UserInfo. Its
/// authorization code is the JSON of the ID token's claims, of which `alg` replaces the algorithm, and a path the
/// response at that path.
fn serve_tokens(provider: TcpListener) -> JoinHandle<()> {
    let issuer = format!("http://{}", provider.local_addr().unwrap());
    let key = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
    let encode = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
    let last_claims = Mutex::new(json!({}));
    serve(provider, move |path, body| {
        if let Some(response) = last_claims.lock()[path].as_str() {
            return (200, response.to_owned());
        }
        let response = match path {
            "/.well-known/openid-configuration" => json!({
                "issuer": issuer,
                "authorization_endpoint": format!("{issuer}/login"),
                "token_endpoint": format!("{issuer}/token"),
                "jwks_uri": format!("{issuer}/keys"),
                "userinfo_endpoint": format!("{issuer}/user"),
                "token_endpoint_auth_methods_supported": ["client_secret_post"],
            }),
            "/keys" => json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": encode(key.public_key().as_ref()) }] }),
            "/token" => {
                let form = form(body);
                assert_eq!([&form["client_id"], &form["client_secret"]], ["console", "hush"]);
                let mut claims: Value = form["code"].parse().unwrap();
                last_claims.lock().clone_from(&claims);
                if claims["isDown"] == true {
                    return (503, "<html>".into());
                }
                (claims["iss"], claims["aud"]) = (json!(issuer), json!("console"));
                (claims["sub"], claims["exp"]) = (json!("42"), json!(u32::MAX));
                let header = json!({ "alg": claims["alg"].as_str().unwrap_or("EdDSA") }).to_string();
                let signed = format!("{}.{}", encode(header.as_bytes()), encode(claims.to_string().as_bytes()));
                let token = format!("{signed}.{}", encode(key.sign(signed.as_bytes()).as_ref()));
                json!({ "id_token": token, "access_token": "a", "token_type": "Bearer", "expires_in": "3599" })
            }
            _ => return (401, String::new()),
        };
        (200, response.to_string())
    })
}

/// Logs in at [`serve_tokens`], and returns the user's name or the error.
async fn log_in(site: &TestConsole, mut claims: Value) -> String {
    let started = site.caller().request("sso/start", Some(json!({}))).await;
    let query = form(json_of(&started)["url"].as_str().unwrap().split_once('?').unwrap().1);
    claims["nonce"] = json!(query["nonce"]);
    let browser = site.caller().with("cookie", &started.headers["set-cookie"]);
    let response = browser.post("sso/finish", json!({ "state": query["state"], "code": claims.to_string() })).await;
    response["user"].as_str().or(response["error"]["message"].as_str()).unwrap().to_owned()
}

async fn start_error(site: &TestConsole) -> Value {
    site.caller().post("sso/start", json!({})).await["error"].take()
}

#[tokio::test]
async fn a_provider_that_hangs_times_out_and_leaves_the_console_closed() {
    let (cluster, provider) = (Cluster::start().await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let site = console(&cluster, &provider, None, Some(Duration::from_millis(200)));
    let error = start_error(&site).await;
    assert!(error["message"].as_str().unwrap().contains("timed out"), "{error}");
    assert_eq!(site.caller().get("topics").await["error"]["code"], "login");
}

#[tokio::test]
async fn waiting_and_failed_logins_are_limited_and_passwords_still_work() {
    let (cluster, provider) = (Cluster::start().await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let site = console(&cluster, &provider, Some("root=pw,admin\n"), Some(Duration::from_secs(600)));
    // The console's own probe is the first of the 32 requests that may wait.
    let mut connections = vec![provider.accept().await.unwrap()];
    let mut waiting = tokio::task::JoinSet::new();
    while connections.len() < 32 {
        let caller = site.caller();
        waiting.spawn(async move { caller.post("sso/start", json!({})).await });
        connections.push(provider.accept().await.unwrap());
    }
    assert_eq!(start_error(&site).await["code"], "busy");
    for _ in 0..12 {
        let response = site.caller().post("sso/finish", json!({ "state": "9999.a.b", "code": "c" })).await;
        assert_eq!(response["error"]["code"], "login");
    }
    assert_eq!(site.caller().post("login", json!({ "user": "root", "password": "pw" })).await["role"], "admin");
    let audit = basic(&site, "root:pw").get("audit").await;
    assert_eq!(column(&audit["rows"], "action")[1..], ["sso/finish"; 10]);
    drop(connections);
    assert!(waiting.join_all().await.iter().all(|response| response["error"]["code"] == "cluster"));
}

#[tokio::test]
async fn an_unusable_discovery_document_is_rejected_with_the_reason() {
    let cluster = Cluster::start().await.unwrap();
    let document = |issuer: &str, page: &str| {
        json!({ "issuer": issuer, "authorization_endpoint": page, "token_endpoint": "", "jwks_uri": "" }).to_string()
    };
    for (body, expected) in [
        (" ".repeat(2 << 20), "exceeds 1048576 bytes"),
        ("<html>".into(), "invalid response"),
        (document("ISSUER/", "ISSUER/login"), "but rocketmq.config.oidc.issuer is"),
        (document("ISSUER", "javascript:alert(1)"), "expected a URL that begins with https://"),
    ] {
        let provider = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let site = console(&cluster, &provider, None, None);
        let body = body.replace("ISSUER", &format!("http://{}", provider.local_addr().unwrap()));
        let server = serve(provider, move |_, _| (200, body.clone()));
        let error = start_error(&site).await;
        assert!(error["message"].as_str().unwrap().contains(expected), "{error}");
        server.abort();
    }
}

#[tokio::test]
async fn peculiar_responses_log_in_or_name_the_reason() {
    let (cluster, provider) = (Cluster::start().await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let mut site = console(&cluster, &provider, Some("# The last local user was removed.\n"), None);
    let server = serve_tokens(provider);
    for (claims, expected) in [
        (json!({ "groups": ["admins"], "preferred_username": "ann" }), "oidc:ann"),
        (json!({ "groups": ["admins"], "email": "ann@example.com", "email_verified": true }), "oidc:ann@example.com"),
        (json!({ "groups": ["admins"], "email": "ann@example.com", "email_verified": false }), "oidc:42"),
        (json!({ "preferred_username": "ann" }), "/user: HTTP status 401"),
        (json!({ "preferred_username": "ann", "_claim_names": { "groups": "src1" } }), "above 200 groups"),
        (json!({ "groups": [{ "name": "admins" }], "/user": r#"{"sub":"42","groups":["staff"]}"# }), "lists staff"),
        (json!({ "groups": [{ "name": "admins" }], "/user": r#"{"sub":"7","groups":["admins"]}"# }), "another user"),
        (json!({ "groups": [{ "name": "admins" }], "/user": r#"{"sub":"42"}"# }), "send a list of names"),
        (json!({ "groups": ["Admins"], "/user": r#"{"sub":"42","groups":["admins"]}"# }), "lists Admins"),
        (json!({ "/user": r#"{"sub":"42"}"# }), "add the claim to the ID token"),
        (json!({ "/user": "eyJhbGciOiJSUzI1NiJ9.e30.c2ln" }), "send plain JSON"),
        (json!({ "alg": "HS256", "/keys": "{}" }), "it is signed with HS256"),
        (json!({ "alg": "ES512" }), r#""ES512" is not supported"#),
        (json!({ "isDown": true }), "/token: HTTP status 503"),
    ] {
        let outcome = log_in(&site, claims).await;
        assert!(outcome.contains(expected), "{outcome}");
    }

    for (key, value) in [("groupsClaim", "email"), ("adminGroups", "Ann@Example.com")] {
        site.options.set(&format!("rocketmq.config.oidc.{key}"), value).unwrap();
    }
    let site = site.restart();
    let claims = |is_verified: Value| json!({ "email": "ann@example.com", "email_verified": is_verified });
    assert_eq!(log_in(&site, claims(json!(true))).await, "oidc:ann@example.com");
    for flag in [json!(false), json!("false"), Value::Null] {
        assert!(log_in(&site, claims(flag)).await.ends_with("is not verified"));
    }
    server.abort();
}

#[tokio::test]
async fn a_redirect_uri_outside_the_path_of_the_cookies_is_explained() {
    let cluster = Cluster::start().await.unwrap();
    let provider = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut site = console(&cluster, &provider, None, None);
    site.options.set("rocketmq.config.oidc.redirectUri", "http://127.0.0.1/tools/mq/").unwrap();
    for (base_path, advice) in [("/mq", "use --base-path /tools/mq/"), ("/tools/mq", "try again"), ("", "try again")] {
        site.options.base_path = base_path.into();
        site = site.restart();
        let response = site.caller().post("sso/finish", json!({ "state": "9999.a.b", "code": "c" })).await;
        assert!(response["error"]["message"].as_str().unwrap().contains(advice), "{response}");
    }
}
