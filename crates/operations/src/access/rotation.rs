//! Changes a user's password, and keeps the old one valid for a time.
//!
//! Every broker is sent the same [`Rotation`], which names both passwords. Repeating it therefore changes nothing, and a
//! broker that has missed it can get it later.

use std::collections::BTreeSet;
use std::time::Duration;

pub use raptormq_auth::Rotation;
use raptormq_auth::Users;
use raptormq_client::{Admin, Error};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::directory::{self, Directory, Member, running_rotation};
use super::generate_password;
use super::members::with_missed_brokers;
use crate::cluster::{Cluster, Server, Targets, concurrently};
use crate::failure::{Code, Outcomes, Result};

/// The longest time for which an old password can stay valid.
pub const GRACE_MAX: Duration = Duration::from_hours(30 * 24);
/// How long a slave that has rejected the change may take to copy it from its master.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct Plan {
    pub user: String,
    pub kind: Kind,
    pub rotation: Rotation,
    /// The user's other passwords that a broker has or remembers. Contexts and files may still have any of them.
    pub earlier_passwords: BTreeSet<String>,
    /// The broker groups at which the user has yet another password, which ends at once.
    pub diverged_brokers: Vec<String>,
    /// Whether the brokers will remember the rotation. RocketMQ and release 1.0.0 keep only the new password.
    pub is_recorded: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    /// The user gets another password.
    New,
    /// The last rotation is still running, or has missed a broker. Its passwords stay.
    Repeated,
    /// The old password of the last rotation ends.
    Finished,
}

impl Plan {
    /// Plans a new password, which is generated unless it is given. A rotation that is under way is repeated instead,
    /// because a third password would end the one that applications still use. Without a grace period it is not,
    /// because its new password may be the one that has leaked.
    pub fn rotate(directory: &Directory, name: &str, grace: Duration, password: Option<String>) -> Result<Plan> {
        let users = newest(directory, name)?;
        let now_ms = directory.now_ms();
        let grace_ms = grace.min(GRACE_MAX).as_millis() as i64;
        let until_ms = if grace_ms == 0 { 0 } else { now_ms + grace_ms };
        let is_running = running_rotation(users, name, now_ms).is_some();

        if let Some(last) = users.rotation(name) {
            let has_missed_broker = directory.holders(name).any(|member| !member.has_password(name, &last.password));
            let is_under_way = grace_ms > 0 && (has_missed_broker || is_running);
            if password.as_ref().map_or(is_under_way, |password| *password == last.password) {
                // A password that has ended never becomes valid again.
                let old_password_until_ms = if is_running { until_ms } else { 0 };
                return Plan::new(directory, name, Kind::Repeated, Rotation { old_password_until_ms, ..last });
            }
            if is_under_way {
                return Err(Code::Invalid
                    .because(format!("user {name} is being rotated to another password; finish that rotation first")));
            }
        }

        let password = password.map_or_else(generate_password, Ok)?;
        let mut copies = Vec::from_iter(users.user(name));
        if grace_ms == 0 {
            // Where no broker records rotations, giving the password again is how a missed broker gets it.
            copies.extend(directory.holders(name).filter_map(|member| member.user(name)));
        }
        let Some(old_password) = copies.into_iter().filter_map(|user| user.password).find(|old| *old != password)
        else {
            return Err(Code::Invalid.because(format!("user {name} already has that password; give a new one")));
        };
        Plan::new(directory, name, Kind::New, Rotation { password, old_password, old_password_until_ms: until_ms })
    }

    /// Plans to end the old password of the last rotation now.
    pub fn finish(directory: &Directory, name: &str) -> Result<Plan> {
        let Some(last) = newest(directory, name)?.rotation(name) else {
            return Err(
                Code::Invalid.because(format!("user {name} has no old password, so there is nothing to finish"))
            );
        };
        Plan::new(directory, name, Kind::Finished, Rotation { old_password_until_ms: 0, ..last })
    }

    fn new(directory: &Directory, name: &str, kind: Kind, rotation: Rotation) -> Result<Plan> {
        if rotation.old_password_until_ms > 0
            && let Some(Member { server, .. }) = directory.members.iter().find(|member| member.report.is_none())
        {
            return Err(Code::Unsupported.because(format!(
                "nothing was changed: {} at {} runs RocketMQ or RaptorMQ 1.0.0, and cannot accept two passwords. Upgrade \
                 it, move the applications to a second user, or rotate without a grace period",
                server.name, server.address
            )));
        }
        newest(directory, name)?.clone().rotate(name, &rotation).map_err(|error| Code::Invalid.because(error))?;

        let passwords = [&rotation.password, &rotation.old_password];
        let is_diverged = |member: &&Member| !passwords.iter().any(|password| member.has_password(name, password));
        let diverged = directory.holders(name).filter(is_diverged);
        let diverged_brokers = diverged.map(|member| member.server.name.clone()).collect();
        let is_recorded = directory.holders(name).all(|member| member.report.is_some());

        let mut earlier_passwords = BTreeSet::from([rotation.old_password.clone()]);
        for member in directory.holders(name) {
            earlier_passwords.extend(member.user(name).and_then(|user| user.password));
            earlier_passwords.extend(member.table.users.rotation(name).map(|last| last.old_password));
        }
        earlier_passwords.remove(&rotation.password);
        Ok(Plan { user: name.to_owned(), kind, rotation, earlier_passwords, diverged_brokers, is_recorded })
    }

    /// The earlier passwords that another user has too, so that their text does not identify this user's account.
    pub fn shared_passwords(&self, directory: &Directory) -> BTreeSet<String> {
        let users = directory.groups().flat_map(|member| member.table.users.users());
        let passwords = users.filter(|user| user.username != self.user).filter_map(|user| user.password);
        passwords.filter(|password| self.earlier_passwords.contains(password)).collect()
    }

    /// Changes each broker that has the user. To rotate the cluster's own account, `fallbacks` must sign with its new
    /// and its earlier passwords.
    pub async fn apply(
        &self,
        cluster: &Cluster,
        directory: &Directory,
        targets: &Targets,
        fallbacks: &[Admin],
    ) -> Outcomes {
        let groups = directory.members.chunk_by(|one, other| one.server.name == other.server.name);
        let holders = groups.filter(|members| members[0].user(&self.user).is_some());
        let results = concurrently(holders, |members| self.apply_in_group(cluster, fallbacks, members)).await;

        let mut outcomes = Outcomes::default();
        for (server, outcome) in results.into_iter().flatten() {
            outcomes.add(&format!("{} {}", server.name, server.address), outcome);
        }
        for error in &directory.errors.0 {
            outcomes.add(&format!("{} {}", error.broker, error.address), Err(error.cause.clone()));
        }
        with_missed_brokers(cluster, targets, &directory.registered(), outcomes).await
    }

    /// The master comes first, because a slave's next copy would undo an earlier change.
    async fn apply_in_group<'m>(
        &self,
        cluster: &Cluster,
        fallbacks: &[Admin],
        members: &'m [Member],
    ) -> Vec<(&'m Server, Result<()>)> {
        let master = &members[0].server;
        if let Err(failure) = master.check_master() {
            return vec![(master, Err(failure))];
        }
        if let Err(error) = send(cluster, fallbacks, &master.address, &self.user, &self.rotation).await {
            return vec![(master, Err(error.into()))];
        }

        let mut outcomes = vec![(master, Ok(()))];
        for Member { server, .. } in &members[1..] {
            outcomes.push((server, self.apply_at_slave(cluster, fallbacks, server).await));
        }
        outcomes
    }

    /// A slave whose own password has just ended can neither forward a change nor fetch the users. So the change may
    /// have to come from here, or from the master's log.
    async fn apply_at_slave(&self, cluster: &Cluster, fallbacks: &[Admin], slave: &Server) -> Result<()> {
        let Err(error) = send(cluster, fallbacks, &slave.address, &self.user, &self.rotation).await else {
            return Ok(());
        };

        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        while Instant::now() < deadline {
            let member = Member::read(cluster, fallbacks, slave).await?;
            if member.table.users.rotation(&self.user).as_ref() == Some(&self.rotation) {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(error.into())
    }
}

/// Gives a broker the running rotations of another one, for the users that have the new password at both.
pub(crate) async fn copy_running(source: &Cluster, from: &Server, cluster: &Cluster, to: &Server) -> Result<()> {
    let model = Member::read(source, &[], from).await?;
    let Some(report) = &model.report else { return Ok(()) };

    for user in model.table.users.users() {
        let name = &user.username;
        let Some(rotation) = running_rotation(&model.table.users, name, report.now_ms) else { continue };
        let copy = Member::read(cluster, &[], to).await?;
        if !copy.has_password(name, &rotation.password) || copy.table.users.rotation(name).is_some() {
            continue;
        }
        if copy.report.is_none() {
            return Err(Code::Unsupported.because(format!(
                "{} cannot accept the old password of user {name}; finish that user's rotation first",
                to.name
            )));
        }
        send(cluster, &[], &to.address, name, &rotation).await?;
    }
    Ok(())
}

pub(super) async fn send(
    cluster: &Cluster,
    fallbacks: &[Admin],
    address: &str,
    name: &str,
    rotation: &Rotation,
) -> Result<(), Error> {
    let request = Request::new(RequestCode::AUTH_UPDATE_USER).field("username", name);
    // RocketMQ takes the name from the body.
    let mut body = json!(rotation);
    body["username"] = name.into();
    let request = request.field(Rotation::REQUEST_FIELD, "true").body(body.to_string());
    directory::call(cluster, fallbacks, address, request).await.map(drop)
}

fn newest<'d>(directory: &'d Directory, name: &str) -> Result<&'d Users> {
    if directory.is_deleted(name) {
        let holders = directory.brokers_of(name).join(", ");
        return Err(Code::Invalid.because(format!("{holders} has missed the deletion of user {name}; delete it again")));
    }
    directory.newest(name).ok_or_else(|| Code::NotFound.because(format!("user {name} does not exist")))
}
