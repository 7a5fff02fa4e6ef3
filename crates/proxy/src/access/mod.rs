//! Who may use the proxy, and for what.
//!
//! Brokers trust the proxy, so it checks its clients as the brokers would: by the tables of the broker in its process, or by
//! those that [`cluster`] fetches. Its own settings can add checks, and take none away.

mod cluster;
mod readiness;

use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_auth::{AccessControl, Authority, Checking, PlainAcl, Principal, Receiver};
pub use raptormq_auth::{Origin, Refused, Want};
use raptormq_config::AuthConfig;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::Command;
use raptormq_remoting::RejectionLog;
use tokio::time::Instant;

pub use self::cluster::AskBrokers;
use self::cluster::Cluster;

/// How often the proxy's own `plain_acl.yml` is looked at while it is used.
const FILE_INTERVAL: Duration = Duration::from_secs(1);

const NO_USERS: &str =
    "the proxy has authenticationEnabled, but its broker keeps no users; set that key in broker.conf too";

/// The proxy's access control. The default checks nobody.
#[derive(Clone, Default)]
pub struct Access(Option<Arc<Checker>>);

/// What `rmq-proxy.json` says of access control.
#[derive(Default)]
pub struct Checks {
    /// The keys of 2.0.
    pub auth: AuthConfig,
    /// The proxy's own accounts, with `enableACL`. They count where the brokers have no access control, or do not show
    /// their accounts.
    pub plain: Option<PlainAcl>,
}

struct Checker {
    source: Source,
    own: Checks,
    /// Whether the proxy signs its requests, and so has rights that its clients lack.
    signs: bool,
    file_seen: Mutex<Instant>,
    rejections: RejectionLog,
}

enum Source {
    Local(Arc<AccessControl>),
    Cluster(Arc<Cluster>),
}

/// A client that was let in. The default may do everything.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    access: Access,
    principal: Principal,
    /// Where it comes from, if brokers are to be told.
    from: Option<Origin>,
    /// The origin and name of its gRPC call, to log if a permission is missing.
    call: Option<(Origin, &'static str)>,
}

impl Access {
    /// Checks nobody.
    pub fn open() -> Access {
        Access(None)
    }

    /// For a proxy in a broker's process.
    pub fn local(broker: Arc<AccessControl>, own: Checks) -> Access {
        let signs = own.signs() || broker.inner.is_some();
        let is_open =
            matches!(broker.authority(), Authority::Open) && !own.auth.authentication_enabled && own.plain.is_none();
        if is_open && !signs { Access::open() } else { Access::new(Source::Local(broker), own, signs) }
    }

    /// For a proxy of its own. Nobody is let in until brokers have said how they check.
    pub fn cluster(brokers: Arc<dyn AskBrokers>, own: Checks) -> Access {
        let signs = own.signs();
        Access::new(Source::Cluster(Arc::new(Cluster::new(brokers, &own))), own, signs)
    }

    fn new(source: Source, own: Checks, signs: bool) -> Access {
        let is_checked_by_broker = matches!(&source, Source::Local(broker) if match broker.authority() {
            Authority::Open => false,
            Authority::Accounts(_) => true,
            Authority::Users(_, checking) => checking.has_rights,
        });
        if (own.auth.authorization_enabled || own.plain.is_some()) && !is_checked_by_broker {
            tracing::warn!(
                "unless the brokers check rights too, a consumer can have any message copied into its retries or dead \
                 letters; set authorizationEnabled or aclEnable in broker.conf"
            );
        }
        let (file_seen, rejections) = (Mutex::new(Instant::now()), RejectionLog::default());
        Access(Some(Arc::new(Checker { source, own, signs, file_seen, rejections })))
    }

    /// Who makes a gRPC call with this message, such as `SendMessageRequest`, by the headers `authorization` and
    /// `x-mq-date-time`.
    ///
    /// # Errors
    /// Nobody who is let in.
    pub async fn grpc(
        &self,
        request: &str,
        authorization: Option<&str>,
        date_time: Option<&str>,
        from: Origin,
    ) -> Result<Caller, Refused> {
        let admit = || self.admit(from, |authority| authority.caller(request, authorization, date_time, from));
        if let Ok(caller) = admit() {
            return Ok(caller);
        }
        // The user may be newer than what was fetched.
        Box::pin(self.refresh()).await;
        admit()
    }

    /// Who sends a remoting request.
    ///
    /// # Errors
    /// Nobody who is let in and has the rights for it.
    pub fn remoting(&self, request: &Command<'_>, from: Origin) -> Result<Caller, Refused> {
        let caller = self.admit(from, |authority| authority.signer_at(request, from, receiver(request)))?;
        // No request that the proxy serves is about one cluster.
        caller.principal.may_ask(request, "*").map(|()| caller)
    }

    /// Asks the brokers now, and from the first call on periodically. Does nothing in a broker's process.
    pub async fn refresh(&self) {
        if let Some(Checker { source: Source::Cluster(cluster), .. }) = self.0.as_deref() {
            cluster.follow();
            cluster.refresh().await;
        }
    }

    /// Logs a final rejection, under the name that the request claims.
    pub(crate) fn log_rejection(&self, from: Origin, user: Option<&str>, request: impl Display, reason: impl Display) {
        if let Some(checker) = &self.0 {
            checker.rejections.record((from.peer, from.client), user, request, reason);
        }
    }

    fn admit(
        &self,
        from: Origin,
        identify: impl Fn(&Authority) -> Result<Principal, Refused>,
    ) -> Result<Caller, Refused> {
        let Some(checker) = &self.0 else { return Ok(Caller::default()) };
        let (authority, is_own_file) = checker.authority()?;
        let principal = identify(&authority)?;
        let tells_brokers = match authority {
            // A broker may check after all: one that has just been started, or is set up differently.
            Authority::Open => checker.signs,
            Authority::Users(..) => true,
            // A white address may do everything at a broker too.
            Authority::Accounts(_) => !is_own_file && principal.name().is_some(),
        };
        Ok(Caller { access: self.clone(), principal, from: tells_brokers.then_some(from), call: None })
    }
}

/// The server in whose place the proxy receives a remoting request.
fn receiver<'r>(request: &Command<'r>) -> Receiver<'r> {
    let named = || Receiver::named_in(|key| request.fields.get(key));
    Receiver::of_code(RequestCode(request.code)).or_else(named).unwrap_or(Receiver::AnyBroker)
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

impl Checks {
    fn signs(&self) -> bool {
        !self.auth.inner_client_authentication_credentials.trim().is_empty()
    }
}

impl Checker {
    /// Who is let in now, and whether that is by the proxy's own file, of which brokers know nothing.
    fn authority(&self) -> Result<(Authority, bool), Refused> {
        let own = &self.own.auth;
        let of_brokers = match &self.source {
            Source::Cluster(cluster) => cluster.authority()?,
            Source::Local(broker) => match broker.authority() {
                Authority::Open if own.authentication_enabled => {
                    let users = broker.users().ok_or_else(|| Refused::Unavailable(NO_USERS.to_owned()))?;
                    Authority::Users(users, Arc::new(Checking::new(own)))
                }
                authority => authority,
            },
        };
        Ok(match (of_brokers, &self.own.plain) {
            (Authority::Open, Some(plain)) => {
                self.follow(plain);
                (Authority::Accounts(Arc::clone(&plain.rules())), true)
            }
            (Authority::Users(users, mut checking), _) if own.authorization_enabled && !checking.has_rights => {
                Arc::make_mut(&mut checking).has_rights = true;
                (Authority::Users(users, checking), false)
            }
            (authority, _) => (authority, false),
        })
    }

    fn follow(&self, plain: &PlainAcl) {
        let due = self
            .file_seen
            .try_lock()
            .filter(|seen| seen.elapsed() >= FILE_INTERVAL)
            .map(|mut seen| *seen = Instant::now());
        // The time only dates the version of a file, which no proxy is asked for.
        if let Some(Err(error)) = due.map(|()| plain.follow(0)) {
            tracing::warn!(%error, "accounts have changed and cannot be used; the earlier ones count");
        }
    }
}

impl Caller {
    /// The same caller, whose missing permissions are logged as rejections of this gRPC call.
    pub(crate) fn in_call(self, from: Origin, name: &'static str) -> Caller {
        Caller { call: Some((from, name)), ..self }
    }

    /// Whether it has a right now: a stream loses what was revoked since it began.
    ///
    /// # Errors
    /// It has not.
    pub fn may(&self, want: Want<'_>) -> Result<(), Refused> {
        self.check(want).inspect_err(|refused| {
            if let Some((from, call)) = self.call {
                self.access.log_rejection(from, self.name(), call, refused);
            }
        })
    }

    /// As [`Caller::may`], for a choice among clients that rejects no request.
    pub(crate) fn has(&self, want: Want<'_>) -> bool {
        self.check(want).is_ok()
    }

    fn check(&self, want: Want<'_>) -> Result<(), Refused> {
        match &self.access.0 {
            Some(checker) if self.name().is_some() => checker.authority()?.0.renew(&self.principal)?.may(want),
            _ => Ok(()),
        }
    }

    /// Whether it may consume the topic in the group.
    ///
    /// # Errors
    /// It may not.
    pub fn may_consume(&self, group: &str, topic: &str) -> Result<(), Refused> {
        self.may(Want::group(group))?;
        self.may(Want::subscribe(topic))
    }

    /// The user's name or the account's access key.
    pub fn name(&self) -> Option<&str> {
        self.principal.name()
    }

    /// Header fields for what the proxy asks of a broker for this client. The broker then checks the request as the client's,
    /// also against a message that it names by its log offset. Java's brokers ignore them.
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        self.from.map_or_else(Vec::new, |from| from.on_behalf_of(self.name()))
    }
}
