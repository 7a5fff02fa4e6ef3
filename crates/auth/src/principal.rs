//! Who has sent a request, and whether they may do what it wants.

use std::net::IpAddr;
use std::sync::Arc;

use raptormq_protocol::command::Command;

use crate::account::Account;
use crate::error::{Denied, Refused};
use crate::permission::Permissions;
use crate::requests;
use crate::signature::{Invalid, Secret};
use crate::users::User;
use crate::want::{Action, Kind, Want};

/// Where a request comes from. Anybody can write a PROXY header, and anybody can come through a load balancer: what depends
/// on the address must hold for both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The other end of the socket.
    pub peer: IpAddr,
    /// The source that a PROXY header names, else `peer` again.
    pub client: IpAddr,
}

impl Origin {
    pub(crate) fn addresses(self) -> impl Iterator<Item = IpAddr> {
        std::iter::once(self.client).chain((self.peer != self.client).then_some(self.peer))
    }
}

/// The sender of a request, with the rights of the moment when it came. The default may do everything.
#[derive(Clone, Debug, Default)]
pub struct Principal(pub(crate) Who);

#[derive(Clone, Debug, Default)]
pub(crate) enum Who {
    /// Nobody is checked, or the address is on a white list.
    #[default]
    Trusted,
    /// The request is on the white lists of 2.0.
    Anybody,
    Account(Arc<Account>),
    /// With the origin that policies are asked with; none when this request needs no rights.
    User(Arc<User>, Option<Origin>),
}

impl Principal {
    /// The user's name or the account's access key.
    pub fn name(&self) -> Option<&str> {
        match &self.0 {
            Who::Trusted | Who::Anybody => None,
            Who::Account(account) => Some(account.access_key()),
            Who::User(user, _) => Some(&user.username),
        }
    }

    /// The account, under access control 1.0.
    pub fn account(&self) -> Option<&Account> {
        if let Who::Account(account) = &self.0 { Some(account) } else { None }
    }

    /// Whether it may see secrets, and so act as anybody.
    pub fn is_admin(&self) -> bool {
        match &self.0 {
            Who::Trusted => true,
            Who::Anybody => false,
            Who::Account(account) => account.is_admin(),
            Who::User(user, _) => user.is_super(),
        }
    }

    /// Whether its rights are looked at.
    #[inline]
    pub fn is_restricted(&self) -> bool {
        match &self.0 {
            Who::Trusted | Who::Anybody | Who::User(_, None) => false,
            Who::Account(_) => true,
            Who::User(user, Some(_)) => !user.is_super(),
        }
    }

    /// Whether it has a right.
    ///
    /// # Errors
    /// It has not.
    pub fn may(&self, want: Want<'_>) -> Result<(), Refused> {
        match &self.0 {
            Who::Trusted | Who::Anybody | Who::User(_, None) => Ok(()),
            Who::Account(account) => account_may(account, want),
            Who::User(user, Some(from)) => from.addresses().try_for_each(|address| user.may(want, address)),
        }
    }

    /// Whether it has all rights that a remoting request needs in the cluster of that name.
    ///
    /// # Errors
    /// It lacks one, or the body that names them cannot be read.
    pub fn may_ask(&self, request: &Command<'_>, cluster: &str) -> Result<(), Refused> {
        if self.is_restricted() { requests::check(self, request, cluster) } else { Ok(()) }
    }

    /// Itself, if it needs no signature or its secret has made the one that is there.
    pub(crate) fn proven(self, verify: impl Fn(&Secret) -> Result<(), Invalid>) -> Result<Principal, Refused> {
        match &self.0 {
            Who::Account(account) => verify(&account.secret).map_err(|invalid| match invalid {
                Invalid::Signature => Denied::Signature(account.access_key().to_owned()).into(),
                Invalid::Binding(reason) => Refused::Unauthenticated(reason),
            })?,
            Who::User(user, _) => verify(&user.password.secret).map_err(|invalid| match invalid {
                Invalid::Signature => Refused::Unauthenticated("check signature failed.".to_owned()),
                Invalid::Binding(reason) => Refused::Unauthenticated(reason),
            })?,
            Who::Trusted | Who::Anybody => {}
        }
        Ok(self)
    }
}

/// Access control 1.0 knows sending and consuming. Any account may look at topics and groups; the rest is for administrators.
fn account_may(account: &Account, want: Want<'_>) -> Result<(), Refused> {
    match (want.kind, want.actions) {
        (Kind::Topic, [Action::Pub]) => Ok(account.check_topic(want.name, Permissions::PUB)?),
        (Kind::Topic, [Action::Sub, ..]) => Ok(account.check_topic(want.name, Permissions::SUB)?),
        (Kind::Group, [Action::Sub, ..]) => Ok(account.check_group(want.name)?),
        (Kind::Topic | Kind::Group, [Action::Pub, Action::Sub, ..] | [Action::Get | Action::List]) => Ok(()),
        _ if account.is_admin() => Ok(()),
        _ => Err(Refused::Forbidden(format!(
            "Need admin permission for {want}, but accessKey={} is not",
            account.access_key()
        ))),
    }
}
