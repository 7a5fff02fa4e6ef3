//! Fetches the brokers' access control for a proxy in cluster mode. Their settings determine the kind of access
//! control. [`LatestUsers`] merges their users. [`UserSource`] chooses the broker that provides everything else.
//!
//! Anyone who can write to the name servers can pose as a broker. So a proxy with credentials accepts tables only with
//! proof that the sender knows its password: they are either sealed or contain the password.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::RwLock;
use raptormq_auth::{
    AccessError, Authority, Checking, Credentials, LatestUsers, Rules, UserCopy, UserSource, UserTable, Users,
};
use raptormq_config::{AUTHORIZATION_WITH_EXEMPTIONS, AuthConfig};
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_remoting::task;
use tokio::time::{Instant, sleep, sleep_until};

use super::Checks;

/// The interval between fetches, and so the time for which a revoked permission may remain in effect at the proxy.
const INTERVAL: Duration = Duration::from_secs(5);
/// The minimum interval between fetches that rejected clients trigger.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
/// How long fetched tables stay valid while no broker responds.
const EXPIRY: Duration = Duration::from_secs(60);

const UNAVAILABLE: &str = "the proxy cannot fetch access control data from any broker; see the proxy's log";
const UNPROVEN: &str =
    "cannot verify that the broker belongs to this cluster: its tables lack the proxy's user and password";
const UNPROVEN_OPEN: &str = "the broker reports no access control, but cannot be verified as part of this cluster; if \
                             access control was turned off, restart the proxy";

/// The requests to brokers that access control needs.
pub trait AskBrokers: Send + Sync + 'static {
    /// One address for each broker name, sorted by name.
    fn addresses(&self) -> BoxFuture<'_, Result<Vec<String>, String>>;

    /// Sends a request without fields. Returns the body of a SUCCESS response, `None` if the broker does not support
    /// the request, or a description of the error.
    fn ask<'a>(&'a self, address: &'a str, code: RequestCode) -> BoxFuture<'a, Result<Option<Bytes>, String>>;

    /// Like [`AskBrokers::ask`], but also returns whether the broker sealed the body with the proxy's password. The
    /// default implementation reports every body as unsealed.
    fn ask_sealed<'a>(
        &'a self,
        address: &'a str,
        code: RequestCode,
    ) -> BoxFuture<'a, Result<Option<(Bytes, bool)>, String>> {
        Box::pin(async move { Ok(self.ask(address, code).await?.map(|body| (body, false))) })
    }
}

pub(super) struct Cluster {
    brokers: Arc<dyn AskBrokers>,
    own: AuthConfig,
    own_checking: Checking,
    has_own_file: bool,
    signs: bool,
    credentials: Option<Credentials>,
    known: RwLock<Option<(Authority, Instant)>>,
    source: UserSource<Authority>,
    latest: LatestUsers,
    /// Callers that need a fetch queue on this lock, and share the next fetch.
    fetches: tokio::sync::Mutex<Fetches>,
    following: Once,
}

#[derive(Default)]
struct Fetches {
    last_begun: Option<Instant>,
    /// The start time of the last fetch that was not cancelled.
    last_done: Option<Instant>,
    /// Why that fetch failed. Each reason is logged once.
    failure: String,
}

/// What a broker's settings say.
struct Broker<'a> {
    address: &'a str,
    name: String,
    mode: Mode,
    /// Whether a RocketMQ broker has a store of policies.
    stores_policies: bool,
    is_sealed: bool,
}

/// A broker's access control, with its users' revisions if it records them.
type Tables = (Authority, Option<Arc<UserTable>>);

/// The kind of access control in a broker's settings.
#[derive(Clone)]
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
            own_checking: own.checking(),
            has_own_file: own.plain.is_some(),
            signs: own.signs(),
            // An invalid setting has already been rejected at startup.
            credentials: Credentials::inner(&own.auth).ok().flatten(),
            known: RwLock::default(),
            source: UserSource::default(),
            latest: LatestUsers::default(),
            fetches: tokio::sync::Mutex::default(),
            following: Once::new(),
        }
    }

    pub(super) fn authority(&self) -> Result<Authority, AccessError> {
        match &*self.known.read() {
            Some((authority, fetched)) if fetched.elapsed() < EXPIRY => Ok(authority.clone()),
            _ => Err(AccessError::Unavailable(UNAVAILABLE.to_owned())),
        }
    }

    /// Why the last fetch failed; empty if it succeeded. Waits for a fetch that is in progress.
    pub(super) async fn failure(&self) -> String {
        self.fetches.lock().await.failure.clone()
    }

    /// Starts fetching periodically, until `self` is dropped.
    pub(super) fn follow(self: &Arc<Self>) {
        self.following.call_once(|| {
            let weak = Arc::downgrade(self);
            task::spawn(async move {
                loop {
                    sleep(INTERVAL).await;
                    let Some(cluster) = weak.upgrade() else { return };
                    cluster.refresh().await;
                }
            });
        });
    }

    /// Returns once a fetch that started after this call has finished.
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
                    "cannot fetch access control data from any broker; clients are rejected unless a fetch succeeded in \
                     the last minute; if brokers have access control, innerClientAuthenticationCredentials must name a \
                     Super user or an admin account"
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
            join_all(addresses.iter().map(|address| self.fetch_body(address, RequestCode::GET_BROKER_CONFIG))).await;
        let (mut open, mut checking, mut failure) = (Vec::new(), Vec::new(), None);
        for (address, settings) in addresses.iter().zip(settings) {
            match settings.map(|(text, is_sealed)| Broker::new(address, &String::from_utf8_lossy(&text), is_sealed)) {
                Ok(broker @ Broker { mode: Mode::Open, .. }) => open.push(broker),
                Ok(broker) => checking.push(broker),
                Err(reason) => failure = Some(format!("{address}: {reason}")),
            }
        }
        if checking.is_empty() {
            // An unresponsive broker may be the one with access control. It is ignored only if that grants no new
            // access.
            let was_open = self.was_open().unwrap_or(!self.signs);
            for broker in open {
                if self.own.authentication_enabled {
                    checking.push(Broker { mode: Mode::Users(self.own_checking.clone()), ..broker });
                } else if failure.is_none() || was_open {
                    checking.push(broker);
                }
            }
        }
        self.combine(&checking).await?.ok_or(failure.unwrap_or_else(|| "no broker is registered".to_owned()))
    }

    /// The authority that results from these brokers' tables; `None` without brokers.
    async fn combine(&self, brokers: &[Broker<'_>]) -> Result<Option<Authority>, String> {
        let fetched = join_all(brokers.iter().map(|broker| self.tables(broker))).await;
        let responses = brokers.iter().zip(&fetched).filter_map(|(broker, tables)| {
            let (_, table) = tables.as_ref().ok()?;
            Some((broker.name.clone(), table.clone()))
        });
        let responses: Vec<_> = responses.collect();
        let addresses: Vec<_> = brokers.iter().map(|broker| broker.address).collect();
        let copy = |index: usize| match &fetched[index] {
            Ok((authority, _)) => ready(Ok(self.copy(authority.clone()))),
            Err(reason) => ready(Err(format!("{}: {reason}", addresses[index]))),
        };
        let runtime_info = |index: usize| self.runtime_info(brokers[index].address, &brokers[index].mode);
        let mut chosen = self.source.choose(&addresses, copy, runtime_info, have_different_users).await?;
        if let Some(Authority::Users(users, _)) = &mut chosen
            && let Some(merged) = self.latest.merge(users, responses)
        {
            *users = Arc::new(merged);
        }
        Ok(chosen)
    }

    fn copy(&self, content: Authority) -> UserCopy<Authority> {
        let Authority::Users(users, checking) = &content else {
            // Accounts are in a file, which a loss of the store does not affect.
            return UserCopy { content, has_policies: true, user_count: usize::MAX };
        };
        let needs_policies = checking.has_rights || self.own.authorization_enabled;
        let (has_policies, user_count) = (!needs_policies || !users.acls("", "").is_empty(), users.users().count());
        UserCopy { content, has_policies, user_count }
    }

    /// The status of a broker with users, if it responds.
    async fn runtime_info(&self, address: &str, mode: &Mode) -> Option<BTreeMap<String, String>> {
        let Mode::Users(_) = mode else { return None };
        let (body, _) = self.fetch_body(address, RequestCode::GET_BROKER_RUNTIME_INFO).await.ok()?;
        Some(json::from_slice::<KVTable>(&body).ok()?.table)
    }

    /// Whether the last authority, however old, admitted everyone. `None` before the first successful fetch.
    fn was_open(&self) -> Option<bool> {
        self.known.read().as_ref().map(|(known, _)| matches!(known, Authority::Open))
    }

    async fn fetch_body(&self, address: &str, code: RequestCode) -> Result<(Bytes, bool), String> {
        self.brokers.ask_sealed(address, code).await?.ok_or_else(|| format!("the broker does not support {code}"))
    }

    async fn tables(&self, broker: &Broker<'_>) -> Result<Tables, String> {
        let Broker { address, is_sealed: is_mode_sealed, .. } = *broker;
        let fetch = |code| self.fetch_body(address, code);
        match broker.mode.clone() {
            Mode::Open => Ok((self.open(is_mode_sealed)?, None)),
            Mode::Accounts => match self.brokers.ask_sealed(address, RequestCode::GET_BROKER_CLUSTER_ACL_CONFIG).await?
            {
                Some((body, is_sealed)) => {
                    let rules = Rules::from_response(&body).map_err(|error| error.to_string())?;
                    self.check_proof(is_sealed, is_mode_sealed, |own| own.is_account_of(&rules))?;
                    Ok((Authority::Accounts(Arc::new(rules)), None))
                }
                // RocketMQ 5 does not expose its accounts. The proxy's own file replaces an open authority.
                None if self.has_own_file => Ok((Authority::Open, None)),
                None => Err(
                    "the broker does not expose its accounts; set enableACL and copy its plain_acl.yml to the proxy"
                        .to_owned(),
                ),
            },
            Mode::Users(checking) => {
                let (users, is_sealed) = fetch(RequestCode::AUTH_LIST_USER).await?;
                if let Some(table) = UserTable::from_response(&users).map_err(|error| error.to_string())? {
                    self.check_proof(is_sealed, is_mode_sealed, |own| own.is_user_of(&table.users))?;
                    let authority = Authority::Users(Arc::new(table.users.clone()), Arc::new(checking));
                    return Ok((authority, Some(Arc::new(table))));
                }
                // A RocketMQ broker without a store of policies fails the request for them. That must not lock out the
                // clients of a proxy whose `authorizationEnabled` only has its default.
                let is_default =
                    self.own_checking.honors_exemptions && (checking.honors_exemptions || !checking.has_rights);
                let has_rights =
                    (checking.has_rights || self.own.authorization_enabled) && (broker.stores_policies || !is_default);
                let (acls, are_acls_sealed) =
                    if has_rights { fetch(RequestCode::AUTH_LIST_ACL).await? } else { (Bytes::new(), true) };
                let users = Users::from_responses(&users, &acls).map_err(|error| error.to_string())?;
                self.check_proof(is_sealed, is_mode_sealed && are_acls_sealed, |own| own.is_user_of(&users))?;
                Ok((Authority::Users(Arc::new(users), Arc::new(checking)), None))
            }
        }
    }

    /// A Java broker without access control cannot prove its identity, so it is trusted until a broker with access
    /// control has been seen. The requests of clients that are admitted on this basis are not signed.
    fn open(&self, is_sealed: bool) -> Result<Authority, String> {
        let needs_proof = self.credentials.is_some() && self.was_open() == Some(false);
        if needs_proof && !is_sealed { Err(UNPROVEN_OPEN.to_owned()) } else { Ok(Authority::Open) }
    }

    /// If the table is sealed, the other responses must be sealed too: an intermediary may have forwarded one request
    /// to a real broker, and responded to the others itself.
    fn check_proof(
        &self,
        is_table_sealed: bool,
        are_others_sealed: bool,
        has_password: impl FnOnce(&Credentials) -> bool,
    ) -> Result<(), String> {
        let is_proven =
            if is_table_sealed { are_others_sealed } else { self.credentials.as_ref().is_none_or(has_password) };
        if is_proven { Ok(()) } else { Err(UNPROVEN.to_owned()) }
    }
}

fn have_different_users(one: &Authority, other: &Authority) -> bool {
    matches!((one, other), (Authority::Users(one, _), Authority::Users(other, _)) if one != other)
}

fn setting<'a>(settings: &'a str, key: &str) -> &'a str {
    settings.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).unwrap_or_default().trim()
}

impl<'a> Broker<'a> {
    fn new(address: &'a str, settings: &str, is_sealed: bool) -> Broker<'a> {
        let name = setting(settings, "brokerName").to_owned();
        let stores_policies = !setting(settings, "authorizationMetadataProvider").is_empty();
        Broker { address, name, mode: Mode::of(settings), stores_policies, is_sealed }
    }
}

impl Mode {
    fn of(settings: &str) -> Mode {
        let value = |key: &str| setting(settings, key);
        let is_on = |key: &str| value(key).eq_ignore_ascii_case("true");
        if is_on("authenticationEnabled") || is_on("authorizationEnabled") {
            let honors_exemptions = value("authorizationEnabled") == AUTHORIZATION_WITH_EXEMPTIONS;
            let mut checking = Checking::new(&AuthConfig {
                authorization_enabled: is_on("authorizationEnabled") || honors_exemptions,
                authentication_whitelist: value("authenticationWhitelist").to_owned(),
                authorization_whitelist: value("authorizationWhitelist").to_owned(),
                ..AuthConfig::default()
            });
            checking.honors_exemptions = honors_exemptions;
            return Mode::Users(checking);
        }
        if is_on("aclEnable") { Mode::Accounts } else { Mode::Open }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;

    use parking_lot::Mutex;
    use raptormq_testkit::grpc_signature;

    use super::*;
    use crate::access::{Access, Caller, Origin, Want};

    const UNSUPPORTED: &str = "code 3";
    const CHECKING: &str = "aclEnable=false\nauthenticationEnabled=true\nauthorizationEnabled=true\n";
    const USERS: &str = r#"[{"username":"account","password":"12345678"},{"username":"the-proxy","password":"its-secret"},
        {"username":"admin","password":"87654321"}]"#;
    const ONLY_PROXY: &str = r#"[{"username":"the-proxy","password":"its-secret"}]"#;
    const ACLS: &str = r#"[{"subject":"User:account","policies":[{"entries":[{"resource":"Topic:t","actions":["Pub"],"decision":"Allow"}]}]}]"#;
    const ACCOUNTS: &str = r#"{"plainAccessConfigs":[{"accessKey":"account","secretKey":"12345678","topicPerms":["t=PUB"]},
        {"accessKey":"the-proxy","secretKey":"its-secret"}]}"#;

    /// Broker `a` has no access control. Broker `b` returns these bodies by request code, and does not respond
    /// otherwise.
    struct TwoBrokers(Mutex<BTreeMap<i32, &'static str>>);

    impl AskBrokers for TwoBrokers {
        fn addresses(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
            Box::pin(async { Ok(vec!["a".into(), "b".into()]) })
        }

        fn ask<'a>(&'a self, address: &'a str, code: RequestCode) -> BoxFuture<'a, Result<Option<Bytes>, String>> {
            let body = if address == "a" { Some("") } else { self.0.lock().get(&code.0).copied() };
            Box::pin(async move {
                body.map(|body| (body != UNSUPPORTED).then(|| Bytes::from(body))).ok_or_else(|| "no response".into())
            })
        }
    }

    /// A proxy that signs its requests, and whose own settings enable no checks.
    fn proxy(responses: &[(i32, &'static str)]) -> (Access, Arc<TwoBrokers>) {
        let (brokers, mut own) =
            (Arc::new(TwoBrokers(Mutex::new(responses.iter().copied().collect()))), Checks::default());
        own.auth.inner_client_authentication_credentials =
            r#"{"accessKey":"the-proxy","secretKey":"its-secret"}"#.into();
        own.auth.authentication_whitelist = "apache.rocketmq.v2.SendMessageRequest".into();
        own.auth.authorization_whitelist = own.auth.authentication_whitelist.clone();
        (Access::cluster(brokers.clone(), own), brokers)
    }

    async fn call(access: &Access, name: &str) -> Result<Caller, AccessError> {
        let date = grpc_signature::date(0);
        let header = grpc_signature::authorization(&date, name, "12345678");
        let from = Origin { peer: Ipv4Addr::LOCALHOST.into(), client: Ipv4Addr::LOCALHOST.into() };
        access.grpc("SendMessageRequest", Some(&header), Some(&date), from).await
    }

    #[tokio::test(start_paused = true)]
    async fn the_brokers_checks_apply_regardless_of_the_proxys_settings() {
        for responses in [&[(26, CHECKING), (3005, USERS), (3010, ACLS)][..], &[(26, "aclEnable=true"), (54, ACCOUNTS)]]
        {
            let (access, _) = proxy(responses);
            assert!(matches!(call(&access, "").await, Err(AccessError::Unauthenticated(_))));
            let caller = call(&access, "account").await.unwrap();
            assert_eq!(caller.may(Want::publish("t")), Ok(()));
            assert!(matches!(caller.may(Want::publish("u")), Err(AccessError::Forbidden(_))));
            assert!(caller.fields().contains(&("OnBehalfOf", "account".into())));
        }
        assert!(call(&proxy(&[(26, "")]).0, "").await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn own_accounts_apply_only_if_the_broker_cannot_expose_its_accounts() {
        let (_, brokers) = proxy(&[(26, "aclEnable=true")]);
        let cluster = Cluster { has_own_file: true, ..Cluster::new(brokers.clone(), &Checks::default()) };
        assert!(cluster.fetch().await.is_err());
        brokers.0.lock().insert(54, UNSUPPORTED);
        assert!(matches!(cluster.fetch().await, Ok(Authority::Open)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_white_listed_call_does_not_get_the_proxys_permissions() {
        let listing = "authenticationEnabled=true\nauthenticationWhitelist=apache.rocketmq.v2.SendMessageRequest";
        let caller = call(&proxy(&[(26, listing), (3005, USERS)]).0, "").await.unwrap();
        assert_eq!(caller.fields(), [("OnBehalfFrom", "127.0.0.1,127.0.0.1".to_owned())]);
    }

    #[tokio::test(start_paused = true)]
    async fn all_clients_are_rejected_while_the_tables_are_unavailable() {
        let without_passwords = [(26, CHECKING), (3005, r#"[{"username":"account"}]"#), (3010, ACLS)];
        for responses in [&[][..], &[(26, CHECKING), (3005, USERS)], &[(26, "aclEnable=true")], &without_passwords] {
            assert!(
                matches!(call(&proxy(responses).0, "account").await, Err(AccessError::Unavailable(_))),
                "{responses:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn tables_without_the_password_of_the_proxy_are_rejected() {
        let guessed = r#"[{"username":"account","password":"12345678"},{"username":"the-proxy","password":"a-guess"}]"#;
        let accounts = r#"{"globalWhiteAddrs":["*"],"plainAccessConfigs":[]}"#;
        for responses in
            [&[(26, CHECKING), (3005, guessed), (3010, ACLS)][..], &[(26, "aclEnable=true"), (54, accounts)]]
        {
            assert!(
                matches!(call(&proxy(responses).0, "account").await, Err(AccessError::Unavailable(_))),
                "{responses:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_unverified_broker_cannot_turn_access_control_off() {
        let (access, brokers) = proxy(&[(26, CHECKING), (3005, USERS), (3010, ACLS)]);
        assert!(call(&access, "account").await.is_ok());
        brokers.0.lock().insert(26, "");
        sleep(2 * EXPIRY).await;
        assert!(matches!(call(&access, "").await, Err(AccessError::Unavailable(_))));
    }

    /// The users and policies of each broker, by address.
    struct Groups(Mutex<BTreeMap<&'static str, (&'static str, &'static str)>>);

    impl AskBrokers for Groups {
        fn addresses(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
            Box::pin(async { Ok(self.0.lock().keys().map(|address| (*address).to_owned()).collect()) })
        }

        fn ask<'a>(&'a self, address: &'a str, code: RequestCode) -> BoxFuture<'a, Result<Option<Bytes>, String>> {
            let (users, acls) = self.0.lock()[address];
            let body = BTreeMap::from([(26, CHECKING), (28, ""), (3005, users), (3010, acls)])[&code.0];
            Box::pin(async move { Ok(Some(body.into())) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_that_is_added_takes_no_permission_away_even_if_its_name_sorts_first() {
        let other_acls = ACLS.replace("Topic:t", "Topic:other").leak();
        for (added, is_before_start) in [((ONLY_PROXY, ""), true), ((USERS, ""), true), ((USERS, &*other_acls), false)]
        {
            let groups = Arc::new(Groups(Mutex::new([("b", (USERS, ACLS))].into())));
            let access = Access::cluster(groups.clone(), Checks::default());
            if !is_before_start {
                call(&access, "account").await.unwrap();
            }
            groups.0.lock().insert("a", added);
            sleep(2 * INTERVAL).await;
            assert!(call(&access, "account").await.unwrap().may(Want::publish("t")).is_ok(), "{added:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_users_apply_at_once_revocations_soon_and_stale_tables_for_a_minute() {
        let (access, brokers) = proxy(&[(26, CHECKING), (3005, ONLY_PROXY), (3010, ACLS)]);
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
        assert!(matches!(call(&access, "account").await, Err(AccessError::Unavailable(_))));
    }
}
