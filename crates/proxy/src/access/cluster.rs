//! The access control of the brokers, fetched by a proxy of its own: their settings say which it is, and the first broker
//! that has one gives the tables.

use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::RwLock;
use raptormq_auth::{Authority, Checking, Refused, Rules, Users};
use raptormq_config::AuthConfig;
use raptormq_protocol::code::RequestCode;
use tokio::time::{Instant, sleep, sleep_until};

use super::Checks;

/// Between two fetches: so long a revoked right may last at the proxy.
const INTERVAL: Duration = Duration::from_secs(5);
/// Between two fetches that refused clients cause.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
/// How long what was fetched counts while no broker answers.
const EXPIRY: Duration = Duration::from_secs(60);

const UNKNOWN: &str = "the proxy cannot learn from any broker who may use it; see its log";

/// The way to the brokers.
pub trait AskBrokers: Send + Sync + 'static {
    /// An address for each broker name, in the order of the names.
    fn addresses(&self) -> BoxFuture<'_, Result<Vec<String>, String>>;

    /// The body of the answer SUCCESS to a request without fields, or what came instead; `None` when the broker does not
    /// support the request.
    fn ask<'a>(&'a self, address: &'a str, code: RequestCode) -> BoxFuture<'a, Result<Option<Bytes>, String>>;
}

pub(super) struct Cluster {
    brokers: Arc<dyn AskBrokers>,
    own: AuthConfig,
    has_own_file: bool,
    signs: bool,
    known: RwLock<Option<(Authority, Instant)>>,
    /// Those who wait for a fetch queue here, and share the next one.
    fetches: tokio::sync::Mutex<Fetches>,
    following: Once,
}

#[derive(Default)]
struct Fetches {
    last_begun: Option<Instant>,
    /// When the last one began that was not given up.
    last_done: Option<Instant>,
    /// Why that failed, which is said once.
    failure: String,
}

/// What a broker's settings say of access control.
enum Mode {
    Open,
    Accounts,
    Users(Checking),
}

impl Cluster {
    pub(super) fn new(brokers: Arc<dyn AskBrokers>, own: &Checks) -> Cluster {
        Cluster {
            brokers,
            own: own.auth.clone(),
            has_own_file: own.plain.is_some(),
            signs: own.signs(),
            known: RwLock::default(),
            fetches: tokio::sync::Mutex::default(),
            following: Once::new(),
        }
    }

    pub(super) fn authority(&self) -> Result<Authority, Refused> {
        match &*self.known.read() {
            Some((authority, fetched)) if fetched.elapsed() < EXPIRY => Ok(authority.clone()),
            _ => Err(Refused::Unavailable(UNKNOWN.to_owned())),
        }
    }

    /// Why the last fetch failed; empty if it succeeded. Waits for a fetch that is in progress.
    pub(super) async fn failure(&self) -> String {
        self.fetches.lock().await.failure.clone()
    }

    /// Fetches periodically from now on, until it is dropped.
    pub(super) fn follow(self: &Arc<Self>) {
        self.following.call_once(|| {
            let weak = Arc::downgrade(self);
            tokio::spawn(async move {
                loop {
                    sleep(INTERVAL).await;
                    let Some(cluster) = weak.upgrade() else { return };
                    cluster.refresh().await;
                }
            });
        });
    }

    /// Returns when a fetch is over that began after the call.
    pub(super) async fn refresh(&self) {
        let called = Instant::now();
        let mut fetches = self.fetches.lock().await;
        if fetches.last_done > Some(called) {
            return;
        }
        if let Some(last) = fetches.last_begun {
            sleep_until(last + INTERVAL_MIN).await;
        }
        fetches.last_begun = Some(Instant::now());
        match self.fetch().await {
            Ok(authority) => {
                *self.known.write() = Some((authority, Instant::now()));
                fetches.failure.clear();
            }
            Err(reason) if reason != fetches.failure => {
                tracing::warn!(
                    reason,
                    "no broker tells who may use the proxy, and clients are refused unless one has within a minute; where \
                     brokers have access control, innerClientAuthenticationCredentials must name a Super user or an admin account"
                );
                fetches.failure = reason;
            }
            Err(_) => {}
        }
        fetches.last_done = fetches.last_begun;
    }

    async fn fetch(&self) -> Result<Authority, String> {
        let addresses = self.brokers.addresses().await?;
        let settings =
            join_all(addresses.iter().map(|address| self.ask(address, RequestCode::GET_BROKER_CONFIG))).await;
        let (mut open, mut checking, mut failure) = (Vec::new(), Vec::new(), None);
        for (address, settings) in addresses.iter().zip(settings) {
            match settings.map(|text| Mode::of(&String::from_utf8_lossy(&text))) {
                Ok(Mode::Open) => open.push(address),
                Ok(mode) => checking.push((address, mode)),
                Err(reason) => failure = Some(format!("{address}: {reason}")),
            }
        }
        if checking.is_empty() && self.own.authentication_enabled {
            checking.extend(open.iter().map(|address| (*address, Mode::Users(Checking::new(&self.own)))));
        }
        // A silent broker may be the one that checks: it is passed over only where that opens nothing.
        let was_open = self.known.read().as_ref().map_or(!self.signs, |(known, _)| matches!(known, Authority::Open));
        if checking.is_empty() && !open.is_empty() && (failure.is_none() || was_open) {
            return Ok(Authority::Open);
        }
        for (address, mode) in checking {
            match self.tables(address, mode).await {
                Ok(authority) => return Ok(authority),
                Err(reason) => failure = Some(format!("{address}: {reason}")),
            }
        }
        Err(failure.unwrap_or_else(|| "no broker is registered".to_owned()))
    }

    async fn ask(&self, address: &str, code: RequestCode) -> Result<Bytes, String> {
        self.brokers.ask(address, code).await?.ok_or_else(|| format!("it does not support {code}"))
    }

    async fn tables(&self, address: &str, mode: Mode) -> Result<Authority, String> {
        let ask = |code| self.ask(address, code);
        match mode {
            Mode::Open => Ok(Authority::Open),
            Mode::Accounts => match self.brokers.ask(address, RequestCode::GET_BROKER_CLUSTER_ACL_CONFIG).await? {
                Some(body) => {
                    Ok(Authority::Accounts(Arc::new(Rules::from_answer(&body).map_err(|error| error.to_string())?)))
                }
                // RocketMQ 5 does not show its accounts. The proxy's own file takes the place of an open authority.
                None if self.has_own_file => Ok(Authority::Open),
                None => {
                    Err("it does not show its accounts; set enableACL and give the proxy its plain_acl.yml".to_owned())
                }
            },
            Mode::Users(checking) => {
                let users = ask(RequestCode::AUTH_LIST_USER).await?;
                let has_rights = checking.has_rights || self.own.authorization_enabled;
                let acls = if has_rights { ask(RequestCode::AUTH_LIST_ACL).await? } else { Bytes::new() };
                let users = Users::from_answers(&users, &acls).map_err(|error| error.to_string())?;
                Ok(Authority::Users(Arc::new(users), Arc::new(checking)))
            }
        }
    }
}

impl Mode {
    fn of(settings: &str) -> Mode {
        let value = |key: &str| {
            settings.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).unwrap_or_default().trim()
        };
        let is_on = |key: &str| value(key).eq_ignore_ascii_case("true");
        if is_on("authenticationEnabled") || is_on("authorizationEnabled") {
            return Mode::Users(Checking::new(&AuthConfig {
                authorization_enabled: is_on("authorizationEnabled"),
                authentication_whitelist: value("authenticationWhitelist").to_owned(),
                authorization_whitelist: value("authorizationWhitelist").to_owned(),
                ..AuthConfig::default()
            }));
        }
        if is_on("aclEnable") { Mode::Accounts } else { Mode::Open }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;

    use parking_lot::Mutex;

    use super::*;
    use crate::access::{Access, Caller, Origin, Want};

    const UNSUPPORTED: &str = "code 3";
    const CHECKING: &str = "aclEnable=false\nauthenticationEnabled=true\nauthorizationEnabled=true\n";
    const USERS: &str = r#"[{"username":"account","password":"12345678"}]"#;
    const ACLS: &str = r#"[{"subject":"User:account","policies":[{"entries":[{"resource":"Topic:t","actions":["Pub"],"decision":"Allow"}]}]}]"#;
    const ACCOUNTS: &str =
        r#"{"plainAccessConfigs":[{"accessKey":"account","secretKey":"12345678","topicPerms":["t=PUB"]}]}"#;

    /// Broker `a` checks nobody; `b` gives these bodies by request code, and is silent otherwise.
    struct Two(Mutex<BTreeMap<i32, &'static str>>);

    impl AskBrokers for Two {
        fn addresses(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
            Box::pin(async { Ok(vec!["a".into(), "b".into()]) })
        }

        fn ask<'a>(&'a self, address: &'a str, code: RequestCode) -> BoxFuture<'a, Result<Option<Bytes>, String>> {
            let body = if address == "a" { Some("") } else { self.0.lock().get(&code.0).copied() };
            Box::pin(async move {
                body.map(|body| (body != UNSUPPORTED).then(|| Bytes::from(body))).ok_or_else(|| "no answer".into())
            })
        }
    }

    /// A proxy that signs, and whose own settings ask for no checks.
    fn proxy(answers: &[(i32, &'static str)]) -> (Access, Arc<Two>) {
        let (brokers, mut own) = (Arc::new(Two(Mutex::new(answers.iter().copied().collect()))), Checks::default());
        own.auth.inner_client_authentication_credentials = r#"{"accessKey":"proxy","secretKey":"secret"}"#.into();
        own.auth.authentication_whitelist = "apache.rocketmq.v2.SendMessageRequest".into();
        own.auth.authorization_whitelist = own.auth.authentication_whitelist.clone();
        (Access::cluster(brokers.clone(), own), brokers)
    }

    async fn call(access: &Access, name: &str) -> Result<Caller, Refused> {
        // printf 20260801T101500Z | openssl dgst -sha1 -hmac 12345678
        let header = format!("MQv2-HMAC-SHA1 Credential={name}, Signature=89bce098a99cd2d2c3b97058610b037e4e761253");
        let from = Origin { peer: Ipv4Addr::LOCALHOST.into(), client: Ipv4Addr::LOCALHOST.into() };
        access.grpc("SendMessageRequest", Some(&header), Some("20260801T101500Z"), from).await
    }

    #[tokio::test(start_paused = true)]
    async fn it_checks_as_the_brokers_do_whatever_its_own_settings_say() {
        for answers in [&[(26, CHECKING), (3005, USERS), (3010, ACLS)][..], &[(26, "aclEnable=true"), (54, ACCOUNTS)]] {
            let (access, _) = proxy(answers);
            assert!(matches!(call(&access, "").await, Err(Refused::Unauthenticated(_))));
            let caller = call(&access, "account").await.unwrap();
            assert_eq!(caller.may(Want::publish("t")), Ok(()));
            assert!(matches!(caller.may(Want::publish("u")), Err(Refused::Forbidden(_))));
            assert!(caller.fields().contains(&("OnBehalfOf", "account".into())));
        }
        assert!(call(&proxy(&[(26, "")]).0, "").await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn its_own_accounts_stand_in_only_for_those_that_a_broker_cannot_show() {
        let (_, brokers) = proxy(&[(26, "aclEnable=true")]);
        let cluster = Cluster { has_own_file: true, ..Cluster::new(brokers.clone(), &Checks::default()) };
        assert!(cluster.fetch().await.is_err());
        brokers.0.lock().insert(54, UNSUPPORTED);
        assert!(matches!(cluster.fetch().await, Ok(Authority::Open)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_on_the_white_list_does_not_reach_brokers_with_the_rights_of_the_proxy() {
        let listing = "authenticationEnabled=true\nauthenticationWhitelist=apache.rocketmq.v2.SendMessageRequest";
        let caller = call(&proxy(&[(26, listing), (3005, USERS)]).0, "").await.unwrap();
        assert_eq!(caller.fields(), [("OnBehalfFrom", "127.0.0.1,127.0.0.1".to_owned())]);
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_is_let_in_while_the_tables_cannot_be_had() {
        let without_passwords = [(26, CHECKING), (3005, r#"[{"username":"account"}]"#), (3010, ACLS)];
        for answers in [&[][..], &[(26, CHECKING), (3005, USERS)], &[(26, "aclEnable=true")], &without_passwords] {
            assert!(matches!(call(&proxy(answers).0, "account").await, Err(Refused::Unavailable(_))), "{answers:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_user_counts_at_once_a_revoked_right_soon_and_old_tables_for_a_minute() {
        let (access, brokers) = proxy(&[(26, CHECKING), (3005, ""), (3010, ACLS)]);
        assert!(call(&access, "account").await.is_err());
        brokers.0.lock().insert(3005, USERS);
        let stream = call(&access, "account").await.unwrap();
        assert!(stream.may(Want::publish("t")).is_ok());
        brokers.0.lock().insert(3010, "");
        sleep(2 * INTERVAL).await;
        assert!(stream.may(Want::publish("t")).is_err());
        brokers.0.lock().clear();
        sleep(EXPIRY / 2).await;
        assert!(call(&access, "account").await.is_ok() && call(&access, "").await.is_err());
        sleep(EXPIRY).await;
        assert!(matches!(call(&access, "account").await, Err(Refused::Unavailable(_))));
    }
}
