//! Protects the registration of each group whose master has passwords, unless `namesrvWriteCredentials` protects all.
//!
//! The name server knows no password. It remembers the [public key](GroupKey) of the master's last registration, and
//! then lets only these brokers register in the group or leave it:
//!
//! - a broker that signs with that key, if only as the old one of a rotation;
//! - a broker whose ordinary signature a running member has verified;
//! - a member that comes from the same machine as before. It may be RocketMQ or an earlier release, or its password may
//!   have been changed or removed. Nobody can pose as a member that has signed and is still registered. The address of
//!   a slave that could sign may have passed to somebody else, so it counts only while no member can be asked.
//!
//! A master without inner credentials has no key, and could not prove itself at a new address. Its group is protected
//! only while a member with passwords is registered.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raptormq_auth::{GroupKey, GroupSigner};
use raptormq_config::file::rewrite_secret;
use raptormq_config::{NamesrvSettings, TERMINAL};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::Command;
use raptormq_protocol::header::{RegisterBrokerRequestHeader, UnRegisterBrokerRequestHeader};
use raptormq_protocol::route::{AUTHENTICATES_FIELD, CHECKS_ACCOUNTS_FIELD};
use serde::{Deserialize, Serialize};

use crate::file;
use crate::handlers::Call;
use crate::routes::{ConnectionId, MASTER_ID, Routes};

/// Above this number, a group forgets the members that are not registered.
const MEMBERS_MAX: usize = 16;

/// The protected groups, and their file. The lock is taken after that of the routes.
pub(crate) struct SignedGroups {
    groups: Mutex<BTreeMap<String, Group>>,
    groups_max: usize,
    path: PathBuf,
    is_unsaved: AtomicBool,
    is_failing: AtomicBool,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Group {
    key: Option<String>,
    /// The address of the master that registered last.
    master: String,
    /// By registered address.
    members: BTreeMap<String, Member>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Member {
    cluster: String,
    /// The peer's address and the client's, at its last registration.
    from: (IpAddr, IpAddr),
    /// Whether that registration was signed with the group's key.
    has_key: bool,
    /// Whether the member can verify a signature.
    has_passwords: bool,
}

/// What a request to register or unregister says about its sender.
pub(crate) struct Claim<'r> {
    pub(crate) name: &'r str,
    cluster: &'r str,
    address: &'r str,
    is_master: bool,
    signer: Option<GroupSigner<'r>>,
    has_passwords: bool,
    from: (IpAddr, IpAddr),
}

/// Whether a claim is accepted.
pub(crate) enum Verdict {
    Accepted,
    /// The member on this connection can tell.
    Unknown(ConnectionId),
    Rejected,
}

/// What a member says about the signature of a claim.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Testimony {
    Valid,
    /// Also if the member has not responded.
    Invalid,
    /// The member does not verify signatures for a name server, as during a rolling upgrade.
    Unsupported,
}

impl<'r> Claim<'r> {
    /// `None` for other requests, and for a header that the handler will reject.
    pub(crate) fn of(call: &Call<'_, 'r>) -> Option<Claim<'r>> {
        let request = call.request;
        let (name, cluster, address, is_master) = match RequestCode(request.code) {
            RequestCode::REGISTER_BROKER => {
                let header: RegisterBrokerRequestHeader<'r> = request.header().ok()?;
                (header.broker_name, header.cluster_name, header.broker_addr, header.broker_id == MASTER_ID)
            }
            RequestCode::UNREGISTER_BROKER => {
                let header: UnRegisterBrokerRequestHeader<'r> = request.header().ok()?;
                (header.broker_name, header.cluster_name, header.broker_addr, false)
            }
            _ => return None,
        };

        let signer = GroupKey::signer_of(request);
        let has_passwords = signer.is_some() || announces_passwords(request);
        Some(Claim { name, cluster, address, is_master, signer, has_passwords, from: call.from })
    }

    fn has_key_of(&self, group: &Group) -> bool {
        let Some(key) = group.key.as_deref() else { return false };
        self.signer.is_some_and(|signer| signer.key == key || signer.old_key == Some(key))
    }
}

impl SignedGroups {
    /// Reads the file. Without a valid one, each group is protected again when its master registers.
    pub(crate) fn load(settings: &NamesrvSettings) -> SignedGroups {
        let path = file::sibling(Path::new(&settings.namesrv.kv_config_path), ".signed");
        let groups = read(&path).unwrap_or_else(|error| {
            tracing::warn!(target: TERMINAL, "cannot read {}: {error}; anybody can register in a group until its master has", path.display());
            BTreeMap::new()
        });

        SignedGroups {
            groups: Mutex::new(groups),
            groups_max: settings.namesrv.brokers_max as usize,
            path,
            is_unsaved: AtomicBool::new(false),
            is_failing: AtomicBool::new(false),
        }
    }

    /// Decides on a claim. There is a `testimony` once a member has been asked.
    pub(crate) fn check(&self, routes: &Routes, claim: &Claim<'_>, testimony: Option<Testimony>) -> Verdict {
        let groups = self.groups.lock();
        // Routes know a broker by its address, so a request under another name would remove it too.
        if let Some(owner) = routes.name_at(claim.cluster, claim.address)
            && owner != claim.name
            && let Some(member) = groups.get(owner).and_then(|group| group.members.get(claim.address))
            && (member.has_key || member.from != claim.from)
        {
            return Verdict::Rejected;
        }

        let Some(group) = groups.get(claim.name) else { return Verdict::Accepted };
        if testimony == Some(Testimony::Valid) || claim.has_key_of(group) {
            return Verdict::Accepted;
        }

        let verifier = match testimony {
            Some(Testimony::Unsupported) => None,
            _ => verifier_of(routes, group),
        };
        if is_returning_member(routes, group, claim, verifier.is_some()) {
            return Verdict::Accepted;
        }

        match verifier {
            Some(connection) => Verdict::Unknown(connection),
            None if group.key.is_none() => Verdict::Accepted,
            None => Verdict::Rejected,
        }
    }

    /// Records a registration that the routes have taken. A master's registration begins or ends the protection.
    pub(crate) fn record(&self, routes: &Routes, claim: &Claim<'_>) {
        // The routes ignore a master that has been replaced.
        if routes.name_at(claim.cluster, claim.address) != Some(claim.name) {
            return;
        }

        let mut groups = self.groups.lock();
        let before = groups.get(claim.name).cloned();
        let mut after = before.clone();
        if claim.is_master {
            let group = after.unwrap_or_else(|| registered_members(routes, claim));
            after = claim.has_passwords.then(|| with_master(group, claim));
        }

        if let Some(group) = &mut after {
            let member = Member {
                cluster: claim.cluster.to_owned(),
                from: claim.from,
                has_key: claim.has_key_of(group),
                has_passwords: claim.has_passwords,
            };
            group.members.insert(claim.address.to_owned(), member);
            if group.members.len() > MEMBERS_MAX {
                group.members.retain(|address, member| routes.connection_of(&member.cluster, address).is_some());
            }
        }
        if after == before {
            return;
        }

        match after {
            Some(_) if before.is_none() && groups.len() >= self.groups_max => {
                tracing::warn!(
                    broker = claim.name,
                    "cannot protect the registration of another group; raise brokersMax"
                );
            }
            Some(group) => drop(groups.insert(claim.name.to_owned(), group)),
            None => drop(groups.remove(claim.name)),
        }
        self.is_unsaved.store(true, Ordering::Release);
    }

    /// Forgets the members that are not registered, and with the last one the group. Returns the address of a member
    /// that keeps the group protected.
    pub(crate) fn release(&self, routes: &Routes, name: &str) -> Option<String> {
        let mut groups = self.groups.lock();
        let members = &mut groups.get_mut(name)?.members;
        members.retain(|address, member| routes.name_at(&member.cluster, address) == Some(name));
        self.is_unsaved.store(true, Ordering::Release);

        let registered = members.keys().next().cloned();
        if registered.is_none() {
            groups.remove(name);
        }
        registered
    }

    /// Saves a change. Only the persister calls this, and its next call repeats a failed attempt.
    pub(crate) fn save(&self) {
        if !self.is_unsaved.swap(false, Ordering::AcqRel) {
            return;
        }

        let content = serde_json::to_vec(&*self.groups.lock());
        let outcome = content.map_err(io::Error::from).and_then(|content| rewrite_secret(&self.path, &content));
        let was_failing = self.is_failing.swap(outcome.is_err(), Ordering::Relaxed);
        let Err(error) = outcome else { return };
        self.is_unsaved.store(true, Ordering::Release);
        if !was_failing {
            tracing::warn!(
                path = %self.path.display(),
                %error,
                "cannot save the keys of broker groups; after a restart, anybody can register in a group until its master has"
            );
        }
    }
}

fn read(path: &Path) -> io::Result<BTreeMap<String, Group>> {
    let Some(content) = file::read(path)? else { return Ok(BTreeMap::new()) };
    Ok(serde_json::from_slice(&content)?)
}

/// Whether a registration says that its broker has access control.
pub(crate) fn announces_passwords(registration: &Command<'_>) -> bool {
    [AUTHENTICATES_FIELD, CHECKS_ACCOUNTS_FIELD].iter().any(|field| registration.fields.get(field) == Some("true"))
}

/// The connection of a registered member with passwords. One that has the key is sure to verify signatures.
fn verifier_of(routes: &Routes, group: &Group) -> Option<ConnectionId> {
    let candidates = group.members.iter().filter(|(_, member)| member.has_passwords).filter_map(|(address, member)| {
        let preference = (member.has_key, *address == group.master);
        Some((preference, routes.connection_of(&member.cluster, address)?))
    });
    candidates.max().map(|(_, connection)| connection)
}

/// Whether the claim's address and machine are proof enough.
fn is_returning_member(routes: &Routes, group: &Group, claim: &Claim<'_>, can_verify: bool) -> bool {
    let Some(member) = group.members.get(claim.address) else { return false };
    if member.from != claim.from {
        return false;
    }

    if routes.connection_of(&member.cluster, claim.address).is_some() {
        return !member.has_key;
    }
    // Without inner credentials, the members have nothing to sign with.
    let can_sign = member.has_passwords && group.key.is_some();
    !can_sign || !can_verify || claim.address == group.master
}

fn with_master(mut group: Group, master: &Claim<'_>) -> Group {
    master.address.clone_into(&mut group.master);
    let key = master.signer.map(|signer| signer.key);
    if group.key.as_deref() != key {
        group.key = key.map(str::to_owned);
        group.members.values_mut().for_each(|member| member.has_key = false);
    }
    group
}

/// The brokers that have registered before their master has signed. One of them may have to succeed it at once.
fn registered_members(routes: &Routes, claim: &Claim<'_>) -> Group {
    let mut group = Group::default();
    for address in routes.member_group(claim.cluster, claim.name).broker_addrs.into_values() {
        let Some(endpoints) = routes.endpoints(claim.cluster, &address) else { continue };
        let from = (endpoints.peer, endpoints.peer);
        let member = Member { cluster: claim.cluster.to_owned(), from, has_key: false, has_passwords: false };
        group.members.insert(address, member);
    }
    group
}
