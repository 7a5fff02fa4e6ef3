//! The users of every master and slave, with their passwords. Only a Super user can read them.

use std::collections::BTreeSet;
use std::sync::Arc;

use raptormq_auth::{BrokerReport, LatestUsers, Rotation, UserTable, Users};
use raptormq_client::{Admin, Error, ErrorKind, UserInfo};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use serde::Serialize;

use super::detail::{PolicyEntry, policy_entries};
use super::other_side::OtherSide;
use crate::cluster::{Cluster, Server, Targets, concurrently};
use crate::failure::{Code, Errors, Result};

pub struct Directory {
    /// By broker name, the master first. There is at least one.
    pub(super) members: Vec<Member>,
    /// The registered members that could not be read.
    pub errors: Errors,
    /// The newest state of each user, as proxies see it. `None` if a broker records no revisions.
    latest: Option<Users>,
    /// Empty until [`Directory::add_other_side`].
    remote_members: Vec<Member>,
}

pub(super) struct Member {
    pub(super) server: Server,
    pub(super) table: Arc<UserTable>,
    /// False at RocketMQ, whose slaves do not copy the users either.
    pub(super) has_revisions: bool,
    /// `None` if the broker cannot keep two passwords.
    pub(super) report: Option<BrokerReport>,
}

/// A user without its passwords.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedUser {
    pub user: String,
    pub is_super: bool,
    pub is_disabled: bool,
    /// Whether the user is from before 2.0.0 and has had no policy, so that brokers may allow it everything.
    pub is_exempt: bool,
    pub policies: Vec<PolicyEntry>,
    /// When the old password ends, while it is valid.
    pub old_password_until_ms: Option<i64>,
    /// The broker groups that lack the user, or its last change.
    pub outdated_brokers: Vec<String>,
    /// The addresses of the brokers that still sign with an earlier password of this user.
    pub brokers_to_restart: Vec<String>,
}

impl Directory {
    /// Reads the selected brokers. A broker that rejects the cluster's account is tried with the `fallbacks`.
    pub async fn read(cluster: &Cluster, targets: &Targets, fallbacks: &[Admin]) -> Result<Directory> {
        let servers = cluster.members(targets).await?;
        let results = concurrently(&servers, |server| Member::read(cluster, fallbacks, server)).await;

        let mut directory =
            Directory { members: Vec::new(), errors: Errors::default(), latest: None, remote_members: Vec::new() };
        for (server, result) in servers.iter().zip(results) {
            match result {
                Ok(member) => directory.members.push(member),
                Err(failure) => directory.errors.add(server.server_error(failure)),
            }
        }
        let Some(first) = directory.members.first() else {
            return Err(directory.errors.0.swap_remove(0).cause);
        };

        let mut tables = Vec::new();
        for member in directory.groups() {
            tables.push((member.server.name.clone(), member.has_revisions.then(|| Arc::clone(&member.table))));
        }
        directory.latest = LatestUsers::default().merge(&first.table.users, tables);
        Ok(directory)
    }

    /// Also reads how the brokers of the other side sign. That takes a timeout if the side is lost.
    pub async fn add_other_side(&mut self, cluster: &Cluster) -> OtherSide {
        let mut side = OtherSide::find(cluster, &self.registered()).await;
        let results = concurrently(&side.servers, |server| Member::read(cluster, &[], server)).await;

        for (server, result) in side.servers.iter().zip(results) {
            match result {
                Ok(member) => self.remote_members.push(member),
                Err(failure) => side.failures.push(Code::Cluster.because(format!("{}: {failure}", server.address))),
            }
        }
        side
    }

    /// The brokers that the name servers list, including those that could not be read.
    pub(super) fn registered(&self) -> Vec<Server> {
        let mut servers = Vec::from_iter(self.members.iter().map(|member| member.server.clone()));
        for error in &self.errors.0 {
            servers.push(Server { name: error.broker.clone(), ..Server::at(&error.address) });
        }
        servers
    }

    /// The names of the users at any broker.
    pub fn names(&self) -> BTreeSet<String> {
        self.groups().flat_map(|member| member.table.users.users()).map(|user| user.username).collect()
    }

    /// The names of the broker groups that have this user.
    pub fn brokers_of(&self, name: &str) -> Vec<String> {
        self.holders(name).map(|member| member.server.name.clone()).collect()
    }

    pub fn list(&self) -> Vec<ListedUser> {
        self.names().iter().filter_map(|name| self.describe(name)).collect()
    }

    pub fn describe(&self, name: &str) -> Option<ListedUser> {
        let users = self.newest(name)?;
        let info = users.user(name)?;
        let now_ms = self.now_ms();
        let newest = self.is_deleted(name).then(Users::default);
        let newest = state_of(newest.as_ref().unwrap_or(users), name, now_ms);
        let outdated = self.groups().filter(|member| state_of(&member.table.users, name, now_ms) != newest);

        Some(ListedUser {
            user: name.to_owned(),
            is_super: users.is_super(name),
            is_disabled: info.user_status.as_deref() == Some("disable"),
            is_exempt: users.exempt_names().any(|exempt| exempt == name),
            policies: policies_of(users, name),
            old_password_until_ms: running_rotation(users, name, now_ms).map(|rotation| rotation.old_password_until_ms),
            outdated_brokers: outdated.map(|member| member.server.name.clone()).collect(),
            brokers_to_restart: self.signers(name, |report| !report.has_current_password),
        })
    }

    /// The passwords of a user's last rotation.
    pub fn rotation(&self, name: &str) -> Option<Rotation> {
        self.newest(name)?.rotation(name)
    }

    /// Whether a broker has this user in its `innerClientAuthenticationCredentials`.
    pub fn is_servers_account(&self, name: &str) -> bool {
        !self.signers(name, |_| true).is_empty()
    }

    /// Whether a broker has this user in its `initAuthenticationUser`, and so creates it at each start.
    pub fn is_initial_user(&self, name: &str) -> bool {
        let mut reports = self.members.iter().filter_map(|member| member.report.as_ref());
        reports.any(|report| report.initial_user.as_deref() == Some(name))
    }

    /// One member of each broker group: the master, if it has responded.
    pub(super) fn groups(&self) -> impl Iterator<Item = &Member> {
        self.members.chunk_by(|one, other| one.server.name == other.server.name).map(|members| &members[0])
    }

    pub(super) fn has_group(&self, broker: &str) -> bool {
        self.members.iter().any(|member| member.server.name == broker)
    }

    pub(super) fn holders(&self, name: &str) -> impl Iterator<Item = &Member> {
        self.groups().filter(move |member| member.user(name).is_some())
    }

    /// The users among which this one has its newest state. `None` if no broker has it.
    pub(super) fn newest(&self, name: &str) -> Option<&Users> {
        let held = self.holders(name).map(|member| &member.table.users);
        self.latest.iter().chain(held).find(|users| users.user(name).is_some())
    }

    /// Whether the user is left over at brokers that have missed its deletion.
    pub(super) fn is_deleted(&self, name: &str) -> bool {
        let is_gone = self.latest.as_ref().is_some_and(|latest| latest.user(name).is_none());
        is_gone && self.groups().any(|member| member.table.revisions.has_deletion(name))
    }

    /// The brokers' time, by which old passwords end.
    pub(super) fn now_ms(&self) -> i64 {
        let reported = self.members.iter().filter_map(|member| Some(member.report.as_ref()?.now_ms)).max();
        reported.unwrap_or_else(|| jiff::Timestamp::now().as_millisecond())
    }

    /// The addresses of those brokers that sign as this user, and whose report matches.
    fn signers(&self, name: &str, matches: impl Fn(&BrokerReport) -> bool) -> Vec<String> {
        let signs = |report: &BrokerReport| report.inner_user.as_deref() == Some(name) && matches(report);
        let members = self.members.iter().chain(&self.remote_members);
        members
            .filter(|member| member.report.as_ref().is_some_and(signs))
            .map(|member| member.server.address.clone())
            .collect()
    }
}

impl Member {
    pub(super) async fn read(cluster: &Cluster, fallbacks: &[Admin], server: &Server) -> Result<Member> {
        let request = Request::new(RequestCode::AUTH_LIST_USER).field(UserTable::REQUEST_FIELD, "true");
        let body = call(cluster, fallbacks, &server.address, request).await?;
        let unreadable = |error| Code::Cluster.because(format!("{}: {error}", server.name));
        if let Some(table) = UserTable::from_response(&body).map_err(unreadable)? {
            let report = BrokerReport::from_response(&body);
            return Ok(Member { server: server.clone(), table: Arc::new(table), has_revisions: true, report });
        }

        let acls = call(cluster, fallbacks, &server.address, Request::new(RequestCode::AUTH_LIST_ACL)).await?;
        let users = Users::from_responses(&body, &acls).map_err(|_| {
            Code::Forbidden.because(format!("{} does not show the users' passwords; sign as a Super user", server.name))
        })?;
        let table = Arc::new(UserTable::unrecorded(users));
        Ok(Member { server: server.clone(), table, has_revisions: false, report: None })
    }

    pub(super) fn user(&self, name: &str) -> Option<UserInfo> {
        self.table.users.user(name)
    }

    pub(super) fn has_password(&self, name: &str, password: &str) -> bool {
        self.user(name).is_some_and(|user| user.password.as_deref() == Some(password))
    }
}

/// Sends a request with the cluster's account, and then with each fallback while the broker rejects the signature.
pub(super) async fn call(
    cluster: &Cluster,
    fallbacks: &[Admin],
    address: &str,
    request: Request,
) -> Result<bytes::Bytes, Error> {
    let mut result = raptormq_client::unstable::call(&cluster.admin, address, request.clone()).await;
    for admin in fallbacks {
        if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotPermitted) {
            result = raptormq_client::unstable::call(admin, address, request.clone()).await;
        }
    }
    result.map(|response| response.body)
}

/// The user's rotation, while its old password is valid.
pub(super) fn running_rotation(users: &Users, name: &str, now_ms: i64) -> Option<Rotation> {
    users.rotation(name).filter(|rotation| rotation.old_password_until_ms > now_ms)
}

/// What brokers must agree on about a user.
#[derive(PartialEq)]
struct State {
    account: [Option<String>; 3],
    rotation: Option<Rotation>,
    policies: Vec<PolicyEntry>,
}

fn state_of(users: &Users, name: &str, now_ms: i64) -> Option<State> {
    let UserInfo { password, user_type, user_status, .. } = users.user(name)?;
    Some(State {
        account: [password, user_type, user_status],
        rotation: running_rotation(users, name, now_ms),
        policies: policies_of(users, name),
    })
}

/// Sorted, because the order of entries and actions has no effect.
fn policies_of(users: &Users, name: &str) -> Vec<PolicyEntry> {
    let Ok(Some(acl)) = users.acl(&format!("User:{name}")) else { return Vec::new() };
    let mut entries = Vec::from_iter(policy_entries(&acl));
    for entry in &mut entries {
        entry.actions.sort();
    }
    entries.sort();
    entries
}
