//! Granting and revoking a [`ClientRole`], using only requests that RocketMQ brokers also support.

use std::time::Duration;

use raptormq_auth::AclInfo;
pub use raptormq_auth::{ClientRole, RoleChange, RolePlan, UserError};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::route::BrokerData;
use tokio::time::{Instant, sleep};

use super::Admin;
use crate::error::{Error, Result};
use crate::route::MASTER_ID;

/// In DLedger and controller mode, a slave forwards the creation of a user to its master, and responds before it has
/// the user itself. This is how long a group's slaves may take to catch up.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Admin {
    /// Plans a role change from the user's policies on each member of a broker group, without changing anything.
    /// Returns each member's address and plan, the master first. If planning fails for the master, only that error is
    /// returned.
    ///
    /// # Errors
    /// Fails if the group has no master, because a master's users would later overwrite those of its slaves.
    pub async fn plan_role(
        &self,
        broker: &BrokerData,
        username: &str,
        role: &ClientRole,
        change: RoleChange,
    ) -> Result<Vec<(String, Result<RolePlan>)>> {
        let master = broker.broker_addrs.get(&MASTER_ID).ok_or_else(|| {
            Error::invalid(format!("broker {} has no master; retry when it has one", broker.broker_name))
        })?;
        let subject = format!("User:{username}");
        let of_master = async {
            let user = self.users(master).await?.into_iter().find(|user| user.username == username);
            let user = user.ok_or_else(|| Error::invalid(format!("there is no user {username}")))?;
            let acl = self.acl(master, &subject).await?.unwrap_or_default();
            role.plan(change, &broker.cluster, &user, &acl).map_err(invalid)
        };
        let plan = match of_master.await {
            Ok(plan) => plan,
            Err(error) => return Ok(vec![(master.clone(), Err(error))]),
        };
        let mut plans = vec![(master.clone(), Ok(plan.clone()))];
        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        for (_, slave) in broker.broker_addrs.iter().filter(|(id, _)| **id != MASTER_ID) {
            let acl = self.replicated_acl(slave, &subject, deadline).await;
            plans.push((slave.clone(), acl.and_then(|acl| plan.for_slave(&acl.unwrap_or_default()).map_err(invalid))));
        }
        Ok(plans)
    }

    /// Applies a plan from [`Admin::plan_role`] to the broker that it was created for. A grant is a single request.
    /// After an error, plan again to get the remaining steps.
    pub async fn apply_role(&self, address: &str, username: &str, plan: &RolePlan) -> Result<()> {
        if let Some(acl) = &plan.put {
            self.put_acl(address, acl).await?;
        }
        let subject = format!("User:{username}");
        for resource in &plan.delete {
            self.delete_acl(address, &subject, Some(("Custom", resource))).await?;
        }
        Ok(())
    }

    /// The policies of a user that the master has. Waits until `deadline` for a slave that does not know the user.
    async fn replicated_acl(&self, slave: &str, subject: &str, deadline: Instant) -> Result<Option<AclInfo>> {
        loop {
            match self.acl(slave, subject).await {
                Err(error) if error.code() == Some(ResponseCode::NO_PERMISSION) && Instant::now() < deadline => {
                    sleep(POLL_INTERVAL).await;
                }
                result => return result,
            }
        }
    }
}

fn invalid(error: UserError) -> Error {
    Error::invalid(error.to_string())
}
