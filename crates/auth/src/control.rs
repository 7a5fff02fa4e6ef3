//! A broker's access control state, shared with a proxy in its process.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use raptormq_config::AuthConfig;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::Command;

use crate::authority::{Authority, Checking};
use crate::binding::{BOUND, Receiver};
use crate::plain::PlainAcl;
use crate::seal::{self, Seal};
use crate::signature::{ACCESS_KEY, Credentials, Verified};
use crate::users::Users;

/// A broker's accounts or users, and whether requests are checked against them.
pub struct AccessControl {
    /// The accounts, with `aclEnable`.
    pub plain: Option<PlainAcl>,
    /// The credentials for the broker's own requests.
    pub inner: Option<Credentials>,
    /// The name in `initAuthenticationUser`.
    pub(crate) initial_user: Option<String>,
    users: ArcSwapOption<Users>,
    /// The master's users, which are in force instead of `users` while those are older.
    master_users: ArcSwapOption<Users>,
    /// With `authenticationEnabled`.
    checking: Option<Arc<Checking>>,
}

impl AccessControl {
    /// Without `users` the broker stores none. If authentication is enabled all the same, every request is rejected.
    pub fn new(
        config: &AuthConfig,
        plain: Option<PlainAcl>,
        users: Option<Users>,
        inner: Option<Credentials>,
    ) -> AccessControl {
        let checking = config.authentication_enabled.then(|| Arc::new(Checking::new(config)));
        let initial_user = Users::initial_name(config);
        AccessControl {
            plain,
            inner,
            initial_user,
            users: ArcSwapOption::from_pointee(users),
            master_users: ArcSwapOption::empty(),
            checking,
        }
    }

    /// Sets [`Checking::honors_exemptions`].
    #[must_use]
    pub fn honoring_exemptions(mut self, honors_exemptions: bool) -> AccessControl {
        if let Some(checking) = &mut self.checking {
            Arc::make_mut(checking).honors_exemptions = honors_exemptions;
        }
        self
    }

    /// The access control that is currently in force.
    pub fn authority(&self) -> Authority {
        match (&self.checking, &self.plain) {
            (Some(checking), _) => Authority::Users(self.users_in_force().unwrap_or_default(), Arc::clone(checking)),
            (None, Some(plain)) => Authority::Accounts(Arc::clone(&plain.rules())),
            (None, None) => Authority::Open,
        }
    }

    /// Whether the inner credentials are an administrator's, with which a broker can name the sender of a request that it
    /// forwards.
    pub fn is_inner_admin(&self) -> bool {
        let Some(inner) = &self.inner else { return false };
        match (&self.checking, &self.plain) {
            (None, Some(plain)) => plain.rules().account(inner.access_key()).is_ok_and(|account| account.is_admin()),
            (_, None) => self.users().is_some_and(|users| users.is_super(inner.access_key())),
            (Some(_), Some(_)) => false,
        }
    }

    /// The inner user with the password that its last rotation has replaced, even after its end. That is only for signing
    /// a request to a server that has missed the rotation.
    pub fn former_inner(&self) -> Option<Credentials> {
        let name = self.inner.as_ref()?.access_key();
        let rotation = self.users_in_force()?.rotation(name)?;
        Some(Credentials::new(name, &rotation.old_password))
    }

    /// How to send the response to a request that arrives at `receiver`. Users, policies and settings are sealed if the
    /// request has a bound signature that this broker can verify, even if it requires none.
    pub fn seal(&self, request: &Command<'_>, receiver: Receiver<'_>) -> Seal {
        let (Some(name), Some(binding)) = (request.fields.get(ACCESS_KEY), request.fields.get(BOUND)) else {
            return Seal::default();
        };
        if !seal::applies_to(RequestCode(request.code)) {
            return Seal::default();
        }
        let user = self.users_in_force().and_then(|users| users.enabled(name).ok());
        let account = self.plain.as_ref().and_then(|plain| Some(plain.rules().account(name).ok()?.secret.clone()));
        let inner = self.inner.as_ref().filter(|inner| inner.access_key() == name).map(|inner| inner.secret().clone());
        let mut secrets = user.iter().flat_map(|user| user.secrets().cloned()).chain(account).chain(inner);
        let secret = secrets.find(|secret| matches!(secret.verify(request, Some(receiver)), Ok(Verified::Bound)));
        secret.map_or_else(Seal::default, |secret| Seal::new(&secret, binding))
    }

    /// The users, if the broker stores any.
    pub fn users(&self) -> Option<Arc<Users>> {
        self.users.load_full()
    }

    /// The users whose passwords are valid: the master's while the stored ones are older.
    #[inline]
    pub(crate) fn users_in_force(&self) -> Option<Arc<Users>> {
        self.master_users.load_full().or_else(|| self.users())
    }

    /// Replaces the users, effective from the next request.
    pub fn replace_users(&self, users: Users) {
        self.users.store(Some(Arc::new(users)));
    }

    /// Checks requests against the master's users instead of the stored ones, or with `None` ends that.
    pub fn set_master_users(&self, users: Option<Users>) {
        self.master_users.store(users.map(Arc::new));
    }
}
