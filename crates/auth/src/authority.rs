//! Finds out who has sent a remoting request or a gRPC call.

use std::sync::Arc;

use raptormq_config::AuthConfig;
use raptormq_protocol::command::Command;

use crate::binding::{BOUND, Receiver};
use crate::error::Refused;
use crate::principal::{Origin, Principal, Who};
use crate::rules::Rules;
use crate::signature::{ACCESS_KEY, GrpcSignature, Invalid, SIGNATURE};
use crate::users::Users;

/// Header fields by which a proxy or a broker says whose request it passes on: the name, and the addresses `peer,client`.
const ON_BEHALF_OF: &str = "OnBehalfOf";
const ON_BEHALF_FROM: &str = "OnBehalfFrom";

/// What the names of gRPC messages begin with in a white list.
const GRPC_PACKAGE: &str = "apache.rocketmq.v2.";

/// Who is let in, at one time.
#[derive(Clone, Debug)]
pub enum Authority {
    /// Everybody.
    Open,
    /// The accounts of access control 1.0.
    Accounts(Arc<Rules>),
    /// The users of access control 2.0.
    Users(Arc<Users>, Arc<Checking>),
}

/// Which requests need a signature and rights under access control 2.0.
#[derive(Clone, Debug)]
pub struct Checking {
    /// `authorizationEnabled`.
    pub has_rights: bool,
    without_signature: Vec<String>,
    without_rights: Vec<String>,
}

impl Checking {
    /// As the settings say.
    pub fn new(config: &AuthConfig) -> Checking {
        let list =
            |text: &str| text.split(',').map(str::trim).filter(|one| !one.is_empty()).map(str::to_owned).collect();
        Checking {
            has_rights: config.authorization_enabled,
            without_signature: list(&config.authentication_whitelist),
            without_rights: list(&config.authorization_whitelist),
        }
    }
}

impl Authority {
    /// Who has signed a remoting request, whichever receiver the signature is bound to. A server uses [`Authority::signer_at`].
    ///
    /// # Errors
    /// Nobody who is let in.
    pub fn signer(&self, request: &Command<'_>, from: Origin) -> Result<Principal, Refused> {
        self.named_by(request, from)?.proven(|secret| secret.verify(request, None).map(drop))
    }

    /// Who has signed a remoting request that arrives at `receiver`.
    ///
    /// # Errors
    /// Nobody who is let in, or the signature is bound to another request or receiver.
    pub fn signer_at(&self, request: &Command<'_>, from: Origin, receiver: Receiver<'_>) -> Result<Principal, Refused> {
        self.named_by(request, from)?.proven(|secret| secret.verify(request, Some(receiver)).map(drop))
    }

    /// The same for a request that has passed [`Authority::signer`]. The signature is not checked again.
    ///
    /// # Errors
    /// It names nobody who is let in.
    pub fn named_by(&self, request: &Command<'_>, from: Origin) -> Result<Principal, Refused> {
        self.named(request.fields.get(ACCESS_KEY), from, |listed| listed.parse() == Ok(request.code))
    }

    /// Who has signed a gRPC call with this message, by its headers `authorization` and `x-mq-date-time`.
    ///
    /// # Errors
    /// Nobody who is let in.
    pub fn caller(
        &self,
        message: &str,
        authorization: Option<&str>,
        date_time: Option<&str>,
        from: Origin,
    ) -> Result<Principal, Refused> {
        if matches!(self, Authority::Open) {
            return Ok(Principal::default());
        }
        let signature = GrpcSignature::parse(authorization, date_time)?;
        let named = self.named(signature.name, from, |listed| listed.strip_prefix(GRPC_PACKAGE) == Some(message))?;
        named.proven(|secret| secret.has_signed_call(&signature).then_some(()).ok_or(Invalid::Signature))
    }

    /// Whose rights count for a request of `signer`: those of the client that an administrator names by
    /// [`Origin::on_behalf_of`], else the signer's own.
    ///
    /// # Errors
    /// That client is not let in.
    pub fn behind(&self, signer: Principal, request: &Command<'_>) -> Result<Principal, Refused> {
        let Some(text) = signer.is_admin().then(|| request.fields.get(ON_BEHALF_FROM)).flatten() else {
            return Ok(signer);
        };
        let origin =
            |(peer, client): (&str, &str)| Some(Origin { peer: peer.parse().ok()?, client: client.parse().ok()? });
        let from = text.split_once(',').and_then(origin).ok_or_else(|| {
            Refused::Unauthenticated(format!("{ON_BEHALF_FROM} must be two IP addresses with a comma between them"))
        })?;
        self.named(request.fields.get(ON_BEHALF_OF), from, |listed| listed.parse() == Ok(request.code))
    }

    /// Somebody who was let in earlier, with the rights of now.
    ///
    /// # Errors
    /// The user or account is gone or disabled, or the user's password is another.
    pub fn renew(&self, earlier: &Principal) -> Result<Principal, Refused> {
        let outdated = || Refused::Unauthenticated("the credentials have changed since this call began".to_owned());
        match (self, &earlier.0) {
            (Authority::Open, _) | (_, Who::Trusted | Who::Anybody) => Ok(earlier.clone()),
            (Authority::Accounts(rules), Who::Account(account)) => {
                Ok(Principal(Who::Account(Arc::clone(rules.account(account.access_key())?))))
            }
            (Authority::Users(users, _), Who::User(user, from)) => {
                let now = users.enabled(&user.username)?;
                (now.password == user.password).then_some(Principal(Who::User(now, *from))).ok_or_else(outdated)
            }
            _ => Err(outdated()),
        }
    }

    /// `is_request` says whether an entry of a white list names the request.
    fn named(&self, name: Option<&str>, from: Origin, is_request: impl Fn(&str) -> bool) -> Result<Principal, Refused> {
        let is_in = |list: &[String]| list.iter().any(|listed| is_request(listed));
        Ok(Principal(match self {
            Authority::Open => Who::Trusted,
            Authority::Accounts(rules) => {
                let account = from.addresses().find_map(|address| rules.named(name, address).transpose());
                account.transpose()?.cloned().map_or(Who::Trusted, Who::Account)
            }
            Authority::Users(users, checking) => {
                let needs_rights = checking.has_rights && !is_in(&checking.without_rights);
                match !needs_rights && is_in(&checking.without_signature) {
                    true => Who::Anybody,
                    false => Who::User(users.enabled(name.unwrap_or_default())?, needs_rights.then_some(from)),
                }
            }
        }))
    }
}

impl Origin {
    /// The header fields that make a broker check a request as one of this client, not of the administrator who signs it.
    pub fn on_behalf_of(self, name: Option<&str>) -> Vec<(&'static str, String)> {
        let name = name.map(|name| (ON_BEHALF_OF, name.to_owned()));
        name.into_iter().chain([(ON_BEHALF_FROM, format!("{},{}", self.peer, self.client))]).collect()
    }
}

/// Whether a request is passed on for a client that has no name. `field` returns the value of a key.
pub fn is_for_anonymous_client<'f>(field: impl Fn(&str) -> Option<&'f str>) -> bool {
    field(ON_BEHALF_OF).is_none() && field(ON_BEHALF_FROM).is_some()
}

/// Whether a header field says who sends a request. Whoever signs a client's request anew leaves these out.
pub fn is_identity_field(key: &str) -> bool {
    is_signature_field(key) || matches!(key, "SecurityToken" | ON_BEHALF_OF | ON_BEHALF_FROM)
}

/// Whether a header field is part of a signature, or would sort before its binding.
pub fn is_signature_field(key: &str) -> bool {
    key <= BOUND || matches!(key, ACCESS_KEY | SIGNATURE)
}
