//! The members of one producer or consumer group.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::{Mutex, RwLock};
use raptormq_auth::{Authority, Principal, Want};
use raptormq_protocol::body::ClientOrigin;
use raptormq_protocol::collections::DynSort;
use raptormq_protocol::command::{Language, Version};
use raptormq_remoting::Connection;

use crate::base::budget::{Budget, Exhausted, Reservation};
use crate::consume::own_limit::OwnLimit;
use crate::consume::profile::SharedProfile;

/// The memory overhead of a member, excluding its strings.
const MEMBER_BYTES: usize = 256;

/// Identifies a member: by its connection, and on a proxy's connection also by its client id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberKey {
    pub(super) connection_id: u64,
    pub(super) proxied_id: Option<Arc<str>>,
}

impl MemberKey {
    pub(crate) fn new(connection_id: u64, proxied_id: Option<&str>) -> MemberKey {
        MemberKey { connection_id, proxied_id: proxied_id.map(Arc::from) }
    }
}

/// One client of a group.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) client_id: Box<str>,
    pub(crate) connection: Connection,
    /// Displayed by tools. Behind a proxy it is the address that the proxy reports.
    pub(crate) address: SocketAddr,
    pub(crate) language: Language,
    pub(crate) version: Version,
    pub(crate) own_limit: Mutex<OwnLimit>,
    /// `None` for a client that is connected directly.
    pub(super) origin: Option<Box<ClientOrigin>>,
    /// The time of the last heartbeat.
    last_update_ms: AtomicI64,
    /// Who signed a producer's last heartbeat, if its permissions are checked.
    restricted: Mutex<Option<Box<Principal>>>,
    /// What a consumer last reported about itself.
    pub(super) profile: Mutex<Option<Arc<SharedProfile>>>,
    /// The newest version among the subscriptions of that report.
    pub(super) sub_version: AtomicI64,
    _reservation: Reservation,
}

impl Member {
    /// Whether this consumer subscribes to the topic, or its topics are unknown, as with manually assigned queues.
    pub(crate) fn may_read(&self, topic: &str) -> bool {
        let Some(shared) = self.profile() else { return true };
        shared.profile.filters.is_empty() || shared.profile.filters.contains_key(topic)
    }

    /// Whether this consumer keeps its offsets itself.
    pub(crate) fn is_broadcasting(&self) -> bool {
        self.profile().is_some_and(|shared| shared.profile.is_broadcasting)
    }

    /// `None` before the consumer's first heartbeat with subscriptions, or if the budget was exhausted.
    pub(in crate::consume) fn profile(&self) -> Option<Arc<SharedProfile>> {
        self.profile.lock().clone()
    }

    /// Whether the [profile](Member::profile) is as recent as a subscription with this version. Ask this first.
    pub(in crate::consume) fn has_reported(&self, sub_version: i64) -> bool {
        self.sub_version.load(Ordering::Acquire) >= sub_version
    }

    pub(crate) fn is_proxied(&self) -> bool {
        self.origin.is_some()
    }

    /// The time of its last heartbeat.
    pub(crate) fn last_update_ms(&self) -> i64 {
        self.last_update_ms.load(Ordering::Relaxed)
    }

    /// Whether its proxy responds to transaction checks.
    pub(crate) fn confirms_checks(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.confirms_checks)
    }

    /// Whether this producer may send to the topic now. Anybody may join a producer group.
    pub(crate) fn may_publish(&self, authority: &Authority, topic: &str) -> bool {
        let may = |principal: &Principal| authority.renew(principal)?.may(Want::publish(topic));
        self.restricted.lock().as_deref().is_none_or(|principal| may(principal).is_ok())
    }
}

/// The sender of a heartbeat.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller<'a> {
    pub(crate) client_id: &'a str,
    pub(crate) key: &'a MemberKey,
    pub(crate) connection: &'a Connection,
    pub(crate) address: SocketAddr,
    pub(crate) language: Language,
    pub(crate) version: Version,
    pub(crate) origin: Option<&'a ClientOrigin>,
    pub(crate) now_ms: i64,
    /// The fingerprint of its subscriptions; 0 from clients that do not send one.
    pub(crate) fingerprint: i32,
    /// A producer's user or account, if its permissions are checked.
    pub(crate) restricted: Option<&'a Principal>,
}

impl Caller<'_> {
    fn member(&self, reservation: Reservation) -> Arc<Member> {
        Arc::new(Member {
            client_id: self.client_id.into(),
            connection: self.connection.clone(),
            address: self.address,
            language: self.language,
            version: self.version,
            own_limit: Mutex::default(),
            origin: self.origin.cloned().map(Box::new),
            last_update_ms: AtomicI64::new(self.now_ms),
            restricted: Mutex::new(self.restricted.cloned().map(Box::new)),
            profile: Mutex::default(),
            sub_version: AtomicI64::new(0),
            _reservation: reservation,
        })
    }
}

/// Members of a group.
#[derive(Debug, Default)]
pub(super) struct Members(pub(super) RwLock<BTreeMap<MemberKey, Arc<Member>>>);

impl Members {
    /// Records a heartbeat. Returns `true` if the member is new, or its client id or origin has changed. A new member
    /// reserves `own_bytes` plus the size of those two.
    pub(super) fn touch(&self, caller: &Caller<'_>, own_bytes: usize, budget: &Budget) -> Result<bool, Exhausted> {
        if let Some(member) = self.0.read().get(caller.key)
            && *member.client_id == *caller.client_id
            && member.origin.as_deref() == caller.origin
        {
            member.last_update_ms.store(caller.now_ms, Ordering::Relaxed);
            *member.restricted.lock() = caller.restricted.cloned().map(Box::new);
            return Ok(false);
        }

        let origin_bytes = caller.origin.map_or(0, |origin| {
            size_of::<ClientOrigin>() + origin.proxy_id.len() + origin.sdk_language.len() + origin.sdk_version.len()
        });
        let reservation = budget.take(MEMBER_BYTES + own_bytes + caller.client_id.len() + origin_bytes)?;
        self.0.write().insert(caller.key.clone(), caller.member(reservation));
        Ok(true)
    }

    pub(super) fn remove(&self, key: &MemberKey) -> Option<Arc<Member>> {
        self.0.write().remove(key)
    }

    pub(super) fn all(&self) -> Vec<Arc<Member>> {
        self.0.read().values().cloned().collect()
    }

    /// One member for each client id. For a client that has reconnected, it is the most recently active connection.
    pub(super) fn clients(&self) -> Vec<Arc<Member>> {
        let mut members = self.all();
        members.dyn_sort_by_cached_key(|member| Reverse((member.last_update_ms(), member.connection.id())));
        members.dyn_sort_by(|one, other| one.client_id.cmp(&other.client_id));
        members.dedup_by(|one, other| one.client_id == other.client_id);
        members.dyn_sort_by_key(|member| member.connection.id());
        members
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }

    /// The members without a heartbeat since `before_ms`.
    pub(super) fn expired(&self, before_ms: i64) -> Vec<(MemberKey, Connection)> {
        let members = self.0.read();
        let expired = members.iter().filter(|(_, member)| member.last_update_ms() < before_ms);
        expired.map(|(key, member)| (key.clone(), member.connection.clone())).collect()
    }
}
