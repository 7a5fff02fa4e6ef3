//! Granting and revoking a [`ClientRole`], using only requests that RocketMQ brokers also support.

use std::time::Duration;

pub use raptormq_auth::{ClientRole, RoleChange, RolePlan, UserError};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::route::BrokerData;
use tokio::time::{Instant, sleep};

use super::Admin;
use crate::error::{Error, Result};
use crate::route::MASTER_ID;

/// In DLedger and controller mode, a slave forwards a change of users to its master, and responds before it has
/// the change itself. This is how long a group's slaves may take to catch up.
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
            plans.push((slave.clone(), self.plan_at_slave(slave, &subject, &plan, deadline).await));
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

    /// Waits until `deadline` for a slave that does not know the user, or has an entry that conflicts with the role. The
    /// master has accepted the role, so such a slave is behind.
    async fn plan_at_slave(&self, slave: &str, subject: &str, plan: &RolePlan, deadline: Instant) -> Result<RolePlan> {
        loop {
            let result = match self.acl(slave, subject).await {
                Ok(acl) => plan.for_slave(&acl.unwrap_or_default()).map_err(invalid),
                Err(error) if error.code() == Some(ResponseCode::NO_PERMISSION) => Err(error),
                Err(error) => return Err(error),
            };
            if result.is_ok() || Instant::now() >= deadline {
                return result;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn invalid(error: UserError) -> Error {
    Error::invalid(error.to_string())
}
