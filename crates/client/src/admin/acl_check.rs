//! Checks before a change of users or policies. Brokers report success for some changes that have no effect.
//!
//! Each check returns warnings for the operator. If the current state cannot be read, there are no warnings: the change
//! may still be allowed, and it reports its own errors.

use std::time::Duration;

use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::GetKVListByNamespaceRequestHeader;
use raptormq_protocol::route::AUTHENTICATING_BROKERS;
use raptormq_remoting::Request;

use super::{AclInfo, Admin};
use crate::error::{Error, Result};
use crate::join::join_all;

/// How long a silent name server delays a change after another name server has responded.
const OTHER_NAME_SERVERS_TIMEOUT: Duration = Duration::from_secs(1);

impl Admin {
    /// The entries of a namespace at this name server, or else at any; none if it does not exist.
    pub(crate) async fn kv_table(&self, address: Option<&str>, namespace: &str) -> Result<KVTable> {
        const WHAT: &str = "a list of keys";
        let header = GetKVListByNamespaceRequestHeader { namespace };
        let request = Request::new(RequestCode::GET_KVLIST_BY_NAMESPACE).header(&header);
        let table: Result<KVTable> = match address {
            Some(address) => self.fetch(address, request, WHAT).await,
            None => self.fetch_from_name_server(request, WHAT).await,
        };
        match table {
            Err(error) if error.code() == Some(ResponseCode::QUERY_NOT_FOUND) => Ok(KVTable::default()),
            table => table,
        }
    }

    /// The name of each broker with users that a change misses, and a warning about it. `is_missed` gets the cluster and
    /// the name of each broker that a name server remembers, whether it is running or not. If no name server responds,
    /// the only warning says so.
    #[doc(hidden)]
    pub async fn check_missed_brokers(&self, is_missed: impl Fn(&str, &str) -> bool) -> Vec<(String, String)> {
        let known = match self.authenticating_brokers().await {
            Ok(known) => known,
            Err(error) => {
                let warning = format!("cannot tell whether a broker with users is down: {error}; repeat the change");
                return vec![("name server".to_owned(), warning)];
            }
        };
        let with_warning = |(name, _): (String, String)| {
            let warning = format!(
                "broker {name} is down, and keeps its users and policies; repeat the change when it is back, or if it \
                 is gone for good, run raptormq retire {name} --force"
            );
            (name, warning)
        };
        known.table.into_iter().filter(|(name, cluster)| is_missed(cluster, name)).map(with_warning).collect()
    }

    /// The security records of all name servers that respond, because a name server may have lost its files.
    async fn authenticating_brokers(&self) -> Result<KVTable> {
        let mut known = self.kv_table(None, AUTHENTICATING_BROKERS).await?;

        let current = self.client.name_servers().current_address();
        let addresses = self.name_servers();
        let admin = self.client.admin().with_timeout(OTHER_NAME_SERVERS_TIMEOUT);
        let mut queries = Vec::new();
        for address in &addresses {
            if *address != current {
                queries.push(admin.kv_table(Some(address), AUTHENTICATING_BROKERS));
            }
        }
        for other in join_all(queries).await.into_iter().flatten() {
            for (name, cluster) in other.table {
                known.table.entry(name).or_insert(cluster);
            }
        }
        Ok(known)
    }

    /// Warnings about [`Admin::delete_user`] with these arguments.
    pub async fn check_delete_user(&self, address: &str, username: &str) -> Vec<String> {
        let is_missing = self.users(address).await.is_ok_and(|all| all.iter().all(|user| user.username != username));
        Vec::from_iter(is_missing.then(|| "nothing to delete: there is no such user".to_owned()))
    }

    /// Warnings about [`Admin::put_acl`] with these arguments.
    pub async fn check_put_acl(&self, address: &str, acl: &AclInfo) -> Vec<String> {
        let Ok(known) = self.acl(address, &acl.subject).await else { return Vec::new() };
        let mut warnings = known.unwrap_or_default().check_addition(acl);
        warnings.extend(self.super_warning(address, &acl.subject).await);
        warnings
    }

    /// Warnings about [`Admin::delete_acl`] with these arguments.
    ///
    /// # Errors
    /// Fails if the call would delete nothing while a Default entry for the resource continues to allow access.
    pub async fn check_delete_acl(
        &self,
        address: &str,
        subject: &str,
        rule: Option<(&str, &str)>,
    ) -> Result<Vec<String>> {
        let Ok(known) = self.acl(address, subject).await else { return Ok(Vec::new()) };
        let warning = match rule {
            Some((policy_type, resource)) => known.unwrap_or_default().check_deletion(policy_type, resource),
            None => Ok(None),
        };
        let warning = warning.map_err(|error| Error::invalid(format!("broker {address}: {error}")))?;
        Ok(warning.into_iter().chain(self.super_warning(address, subject).await).collect())
    }

    async fn super_warning(&self, address: &str, subject: &str) -> Option<String> {
        let (name, users) = (subject.split_once(':')?.1, self.users(address).await.ok()?);
        let is_super = users.iter().any(|user| user.username == name && user.user_type.as_deref() == Some("Super"));
        is_super.then(|| "policies do not limit a Super user".to_owned())
    }
}
