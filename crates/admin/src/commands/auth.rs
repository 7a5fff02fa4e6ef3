//! Users and policies of access control 2.0. Java: `command/auth/*.java`.

use std::collections::BTreeSet;

use raptormq_client::{AclInfo, PolicyEntryInfo, PolicyInfo, UserInfo};
use raptormq_protocol::broker_status::BrokerMode;
use raptormq_protocol::collections::CollectTree;

use crate::cluster::permissions::warn_if_unenforced;
use crate::cluster::targets::{self, MASTER_ID};
use crate::command::{Arguments, Command, Kind, Opt, Run};
use crate::failure::{Failure, Result};
use crate::rules::Rule;
use crate::session::{Session, line, record};

const CLUSTER: Opt =
    Opt::value("c", "clusterName", "All brokers of this cluster").one_of().with(&[Rule::IgnoredWith("b")]);
const POLICY_TYPE: Opt = Opt::value("", "policyType", "Custom (the default) or Default; not in RocketMQ").extension();

pub(crate) const CREATE_USER: Command = Command {
    name: "createUser",
    about: "Create a user",
    kind: Kind::Changes,
    options: &[
        CLUSTER,
        Opt::value("b", "brokerAddr", "The broker, host:port").one_of(),
        Opt::value("u", "username", "Name of the user").required(),
        Opt::value("p", "password", "The password").required(),
        Opt::value("t", "userType", "Super or Normal"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(create_user(session, arguments))),
};

pub(crate) const UPDATE_USER: Command = Command {
    name: "updateUser",
    about: "Change a user",
    kind: Kind::Changes,
    options: &[
        CLUSTER,
        Opt::value("b", "brokerAddr", "The broker, host:port").one_of(),
        Opt::value("u", "username", "Name of the user").required(),
        Opt::value("p", "password", "The password").one_of_second_group(),
        Opt::value("t", "userType", "Super or Normal").one_of_second_group(),
        Opt::value("s", "userStatus", "enable or disable").one_of_second_group(),
    ],
    run: Run::Handler(|session, arguments| Box::pin(update_user(session, arguments))),
};

pub(crate) const DELETE_USER: Command = Command {
    name: "deleteUser",
    about: "Delete a user",
    kind: Kind::Changes,
    options: &[
        CLUSTER,
        Opt::value("b", "brokerAddr", "The broker, host:port").one_of(),
        Opt::value("u", "username", "Name of the user").required(),
    ],
    run: Run::Handler(|session, arguments| Box::pin(delete_user(session, arguments))),
};

pub(crate) const GET_USER: Command = Command {
    name: "getUser",
    about: "Show a user",
    kind: Kind::Shows,
    options: &[
        Opt::value("b", "brokerAddr", "The broker, host:port").one_of(),
        CLUSTER,
        Opt::value("u", "username", "Name of the user"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(get_user(session, arguments))),
};

pub(crate) const LIST_USER: Command = Command {
    name: "listUser",
    about: "List users",
    kind: Kind::Shows,
    options: &[
        Opt::value("b", "brokerAddr", "The broker, host:port").one_of(),
        CLUSTER,
        Opt::value("f", "filter", "Only names that contain this text"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(list_users(session, arguments))),
};

pub(crate) const COPY_USER: Command = Command {
    name: "copyUser",
    about: "Copy users from one broker to another",
    kind: Kind::Changes,
    options: &[
        Opt::value("f", "fromBroker", "Source broker, host:port").required(),
        Opt::value("t", "toBroker", "Destination broker, host:port").required(),
        Opt::value("u", "usernames", "Names, comma-separated").with(&[Rule::Means("", "all users")]),
    ],
    run: Run::Handler(|session, arguments| Box::pin(copy_users(session, arguments))),
};

pub(crate) const CREATE_ACL: Command = Command {
    name: "createAcl",
    about: "Create an access control policy",
    kind: Kind::Changes,
    options: &[
        CLUSTER,
        Opt::value("b", "brokerAddr", "The broker, host:port").one_of(),
        Opt::value("s", "subject", "The user: User:name").required(),
        Opt::value("r", "resources", "Topic:NAME, Group:PREFIX*, Cluster:NAME or *, comma-separated").required(),
        Opt::value("a", "actions", "Pub, Sub, Create, Update, Delete, Get, List or All, comma-separated").required(),
        Opt::value("i", "sourceIp", "Addresses and networks that the entry applies to, comma-separated")
            .with(&[Rule::Means("", "all addresses")]),
        Opt::value("d", "decision", "Allow or Deny").required(),
        POLICY_TYPE,
    ],
    run: Run::Handler(|session, arguments| Box::pin(put_acl(session, arguments, "create"))),
};

pub(crate) const UPDATE_ACL: Command = Command {
    name: "updateAcl",
    about: "Change an access control policy",
    kind: Kind::Changes,
    options: &[
        CLUSTER,
        Opt::value("b", "brokerAddr", "The broker, host:port").one_of(),
        Opt::value("s", "subject", "The user: User:name").required(),
        Opt::value("r", "resources", "Topic:NAME, Group:PREFIX*, Cluster:NAME or *, comma-separated").required(),
        Opt::value("a", "actions", "Pub, Sub, Create, Update, Delete, Get, List or All, comma-separated").required(),
        Opt::value("d", "decision", "Allow or Deny").required(),
        Opt::value("i", "sourceIp", "Addresses and networks that the entry applies to, comma-separated")
            .with(&[Rule::Means("", "all addresses")]),
        POLICY_TYPE,
    ],
    run: Run::Handler(|session, arguments| Box::pin(put_acl(session, arguments, "update"))),
};

pub(crate) const DELETE_ACL: Command = Command {
    name: "deleteAcl",
    about: "Delete an access control policy",
    kind: Kind::Changes,
    options: &[
        CLUSTER,
        Opt::value("b", "brokerAddr", "The broker, host:port").one_of(),
        Opt::value("s", "subject", "The user: User:name").required(),
        Opt::value("r", "resources", "The one resource whose entry is deleted (default: all entries)")
            .with(&[Rule::Means("", "all entries")]),
        POLICY_TYPE,
    ],
    run: Run::Handler(|session, arguments| Box::pin(delete_acl(session, arguments))),
};

pub(crate) const GET_ACL: Command = Command {
    name: "getAcl",
    about: "Show the policies of a user",
    kind: Kind::Shows,
    options: &[
        Opt::value("b", "brokerAddr", "The broker, host:port").one_of(),
        CLUSTER,
        Opt::value("s", "subject", "The user: User:name"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(get_acl(session, arguments))),
};

pub(crate) const LIST_ACL: Command = Command {
    name: "listAcl",
    about: "List access control policies",
    kind: Kind::Shows,
    options: &[
        Opt::value("b", "brokerAddr", "The broker, host:port").one_of(),
        CLUSTER,
        Opt::value("s", "subject", "Only subjects that contain this text"),
        Opt::value("r", "resource", "Only resources that contain this text"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(list_acls(session, arguments))),
};

pub(crate) const COPY_ACL: Command = Command {
    name: "copyAcl",
    about: "Copy policies from one broker to another",
    kind: Kind::Changes,
    options: &[
        Opt::value("f", "fromBroker", "Source broker, host:port").required(),
        Opt::value("t", "toBroker", "Destination broker, host:port").required(),
        Opt::value("s", "subjects", "Users, comma-separated").with(&[Rule::Means("", "all users")]),
    ],
    run: Run::Handler(|session, arguments| Box::pin(copy_acls(session, arguments))),
};

async fn create_user(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let user = user_of(arguments)?;
    change_all(session, arguments, "create user", async |address| session.admin.create_user(address, &user).await).await
}

async fn update_user(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let user = user_of(arguments)?;
    change_all(session, arguments, "update user", async |address| session.admin.update_user(address, &user).await).await
}

async fn delete_user(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let name = arguments.require("u")?;
    let check = async |address: &str| Ok(session.admin.check_delete_user(address, name).await);
    change_checked(session, arguments, "delete user", check, async |address| {
        session.admin.delete_user(address, name).await
    })
    .await
}

async fn get_user(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let name = arguments.require("u")?;
    print_users(session, arguments, |known| known == name).await.map(drop)
}

async fn list_users(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let part = arguments.get("f").unwrap_or_default();
    let source = print_users(session, arguments, |name| name.contains(part)).await?;
    if let Some(address) = source.filter(|_| arguments.has("c")) {
        line!(session, "get user from {address} success.");
    }
    Ok(())
}

async fn copy_users(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (from, to, admin) = (arguments.require("f")?, arguments.require("t")?, &session.admin);
    let (names, mut users) = (arguments.list("u"), admin.users(from).await?);
    for name in names.iter().filter(|name| users.iter().all(|user| user.username != **name)) {
        session.report_failure(&Failure::argument(format!("nothing to copy: {from} has no user {name}")));
    }
    users.retain(|user| names.is_empty() || names.contains(&user.username));
    if users.iter().any(|user| user.password.is_none()) {
        return Err(Failure::argument(format!(
            "{from} returns passwords only to a Super user; use the credentials of one"
        )));
    }
    let existing: BTreeSet<String> = admin.users(to).await?.into_iter().map(|user| user.username).collect_tree();
    for user in &users {
        let name = &user.username;
        let put = async {
            if existing.contains(name) { admin.update_user(to, user).await } else { admin.create_user(to, user).await }
        };
        session.change(format_args!("copy user {name} to broker {to}"), put).await?;
        line!(session, "copy user of {name} from {from} to {to} success.");
    }
    warn_if_unenforced(session, to).await;
    Ok(())
}

async fn put_acl(session: &Session<'_>, arguments: &Arguments, verb: &str) -> Result<()> {
    let decision = arguments.require("d")?;
    let entry = |resource| PolicyEntryInfo {
        resource,
        actions: arguments.list("a"),
        source_ips: arguments.list("i"),
        decision: decision.to_owned(),
    };
    let policy = PolicyInfo {
        policy_type: policy_type(arguments)?.to_owned(),
        entries: arguments.list("r").into_iter().map(entry).collect(),
    };
    let acl = AclInfo { subject: arguments.require("s")?.to_owned(), policies: vec![policy] };
    let check = async |address: &str| Ok(session.admin.check_put_acl(address, &acl).await);
    change_checked(session, arguments, &format!("{verb} acl"), check, async |address| {
        session.admin.put_acl(address, &acl).await
    })
    .await
}

async fn delete_acl(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (subject, policy_type) = (arguments.require("s")?, policy_type(arguments)?);
    let rule = arguments.get("r").filter(|resource| !resource.is_empty()).map(|resource| (policy_type, resource));
    if rule.is_none() && arguments.has("policyType") {
        return Err(Failure::argument("--policyType needs -r; without both, all entries are deleted"));
    }
    // RocketMQ reports success without deleting any of them.
    if arguments.list("r").len() > 1 {
        return Err(Failure::argument("option -r takes one resource; repeat the command for each"));
    }
    let check = async |address: &str| Ok(session.admin.check_delete_acl(address, subject, rule).await?);
    change_checked(session, arguments, "delete acl", check, async |address| {
        session.admin.delete_acl(address, subject, rule).await
    })
    .await
}

async fn get_acl(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let subject = arguments.require("s")?;
    for address in masters(session, arguments).await? {
        print_acls(session, &address, session.admin.acl(&address, subject).await?.as_slice(), "")?;
    }
    Ok(())
}

/// Filters on the client, because a 5.3.3 broker ignores the resource filter.
async fn list_acls(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let [subject_part, resource_part] = ["s", "r"].map(|key| arguments.get(key).unwrap_or_default());
    for address in masters(session, arguments).await? {
        let mut acls = session.admin.acls(&address).await?;
        acls.retain(|acl| acl.subject.contains(subject_part));
        print_acls(session, &address, &acls, resource_part)?;
    }
    Ok(())
}

async fn copy_acls(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (from, to, subjects) = (arguments.require("f")?, arguments.require("t")?, arguments.list("s"));
    let mut acls = if subjects.is_empty() { session.admin.acls(from).await? } else { Vec::new() };
    for subject in &subjects {
        match session.admin.acl(from, subject).await? {
            Some(acl) => acls.push(acl),
            None => session
                .report_failure(&Failure::argument(format!("nothing to copy: {subject} has no policies on {from}"))),
        }
    }
    for acl @ AclInfo { subject, .. } in &acls {
        session
            .change(format_args!("copy the policies of {subject} to broker {to}"), session.admin.put_acl(to, acl))
            .await?;
        line!(session, "copy acl of {subject} from {from} to {to} success.");
    }
    warn_if_unenforced(session, to).await;
    Ok(())
}

/// Validated here, because RocketMQ's brokers treat an unknown type as Custom.
fn policy_type(arguments: &Arguments) -> Result<&'static str> {
    let given = arguments.get("policyType").unwrap_or("Custom");
    let known = ["Custom", "Default"].into_iter().find(|known| known.eq_ignore_ascii_case(given));
    known.ok_or_else(|| Failure::argument(format!("--policyType {given}: expected Custom or Default")))
}

fn user_of(arguments: &Arguments) -> Result<UserInfo> {
    let [password, user_type, user_status] = ["p", "t", "s"].map(|key| arguments.get(key).map(str::to_owned));
    Ok(UserInfo { username: arguments.require("u")?.to_owned(), password, user_type, user_status })
}

/// The brokers whose users or policies are shown. Warns of those that do not enforce them.
async fn masters(session: &Session<'_>, arguments: &Arguments) -> Result<BTreeSet<String>> {
    let addresses = match arguments.get("b") {
        Some(address) => BTreeSet::from([address.to_owned()]),
        None => targets::masters(session, arguments.require("c")?).await?,
    };
    for address in &addresses {
        warn_if_unenforced(session, address).await;
    }
    Ok(addresses)
}

async fn change_all(
    session: &Session<'_>,
    arguments: &Arguments,
    what: &str,
    change: impl AsyncFn(&str) -> raptormq_client::Result<()>,
) -> Result<()> {
    change_checked(session, arguments, what, async |_| Ok(Vec::new()), change).await
}

/// The beginning of the warning about a deletion that finds nothing.
const NOTHING_TO_DELETE: &str = "nothing to delete";

/// Changes one broker, or all brokers of a cluster including slaves. A failure on one broker does not stop the others
/// from being changed, so it cannot leave a revoked permission in place there.
///
/// Brokers report success for some changes that have no effect. `check` finds those and returns warnings, which go to
/// standard error and do not affect the exit status. It runs on every broker before the first change, because
/// replication would carry that change to the others.
async fn change_checked(
    session: &Session<'_>,
    arguments: &Arguments,
    what: &str,
    check: impl AsyncFn(&str) -> Result<Vec<String>>,
    change: impl AsyncFn(&str) -> raptormq_client::Result<()>,
) -> Result<()> {
    let name = arguments.get("u").or(arguments.get("s")).unwrap_or_default();
    let mut checked = Vec::new();
    for address in members(session, arguments).await? {
        checked.push((check(&address).await, address));
    }
    for (warnings, address) in checked {
        let outcome = async {
            let warnings = warnings?;
            session.change(format_args!("{what} {name} on broker {address}"), change(&address)).await?;
            let is_changed = !warnings.iter().any(|warning| warning.starts_with(NOTHING_TO_DELETE));
            line!(session, "{what} to {address} {}.", if is_changed { "success" } else { "changed nothing" });
            warnings.iter().for_each(|warning| session.report(&format!("{name} on {address}: {warning}")));
            warn_if_unenforced(session, &address).await;
            Ok(())
        };
        session.continue_after(outcome.await)?;
    }
    Ok(())
}

/// The brokers to change. Reports slaves that are changed without their master.
async fn members(session: &Session<'_>, arguments: &Arguments) -> Result<BTreeSet<String>> {
    const UNDONE: &str = "a RaptorMQ slave replaces its users and policies with its master's";
    if let Some(address) = arguments.get("b") {
        let config = session.admin.broker_config(address).await.unwrap_or_default();
        let is_slave = config.get("brokerRole").is_some_and(|role| role == "SLAVE");
        let forwards_changes = BrokerMode::parse(&config).is_some_and(BrokerMode::is_elected);
        if is_slave && !forwards_changes {
            session.report(&format!("{address} is a slave, and {UNDONE}; change the master too"));
        }
        return Ok([address.to_owned()].into());
    }
    let groups = targets::groups_with_users(session, arguments.require("c")?).await?;
    for group in groups.iter().filter(|group| !group.broker_addrs.contains_key(&MASTER_ID)) {
        let name = &group.broker_name;
        session.report_failure(&Failure::argument(format!(
            "broker {name} has no master, and {UNDONE}; retry when it has one"
        )));
    }
    Ok(groups.into_iter().flat_map(|group| group.broker_addrs.into_values()).collect_tree())
}

/// Prints the chosen users of the first broker that has any, and returns its address. Warns of other brokers
/// at which they differ.
async fn print_users(
    session: &Session<'_>,
    arguments: &Arguments,
    is_chosen: impl Fn(&str) -> bool,
) -> Result<Option<String>> {
    let masters = masters(session, arguments).await?;
    for address in &masters {
        let mut users = session.admin.users(address).await?;
        users.retain(|user| is_chosen(&user.username));
        if users.is_empty() {
            continue;
        }
        line!(session, "{:<16}  {:<22}  {:<22}  {:<22}", "#UserName", "#Password", "#UserType", "#UserStatus");
        for UserInfo { username, password, user_type, user_status } in &users {
            record!(session, "username": username, "password": password, "userType": user_type, "userStatus": user_status);
            let [password, kind, status] =
                [password, user_type, user_status].map(|text| text.as_deref().unwrap_or("null"));
            line!(session, "{username:<16}  {password:<22}  {kind:<22}  {status:<22}");
        }
        for other in masters.iter().filter(|other| *other != address) {
            match session.admin.users(other).await {
                Ok(mut others) => {
                    others.retain(|user| is_chosen(&user.username));
                    report_differences(session, (address, &users), (other, &others));
                }
                Err(error) => session.report_failure(&Failure::argument(format!(
                    "cannot compare the users with those of {other}: {error}"
                ))),
            }
        }
        return Ok(Some(address.clone()));
    }
    Ok(None)
}

/// A broker that is down misses changes, so a user that is not listed may still have access there.
fn report_differences(session: &Session<'_>, (one, users): (&str, &[UserInfo]), (other, others): (&str, &[UserInfo])) {
    let rows = |users: &[UserInfo]| -> BTreeSet<_> {
        let row = |user: UserInfo| (user.username, user.password, user.user_type, user.user_status);
        users.iter().cloned().map(row).collect()
    };
    let (users, others) = (rows(users), rows(others));
    let mut names: Vec<&str> = users.symmetric_difference(&others).map(|(name, ..)| name.as_str()).collect();
    names.dedup();
    if !names.is_empty() {
        let names = names.join(", ");
        session.report(&format!("these users differ between {one} and {other}; repeat their last changes: {names}"));
    }
}

fn print_acls(session: &Session<'_>, address: &str, acls: &[AclInfo], resource_part: &str) -> Result<()> {
    let row = |[subject, kind, resource, actions, sources, decision]: [&str; 6]| {
        session.print(format_args!(
            "{subject:<16}  {kind:<10}  {resource:<22}  {actions:<20}  {sources:<24}  {decision:<10}\n"
        ))
    };
    let shown = |list: &[String]| if list.is_empty() { "null".to_owned() } else { format!("[{}]", list.join(", ")) };
    let policies = acls.iter().flat_map(|acl| acl.policies.iter().map(|policy| (&acl.subject, policy)));
    let rules = policies
        .flat_map(|(subject, policy)| policy.entries.iter().map(move |rule| (subject, &policy.policy_type, rule)));
    for (number, (subject, kind, rule)) in rules.filter(|(.., rule)| rule.resource.contains(resource_part)).enumerate()
    {
        if number == 0 {
            row(["#Subject", "#PolicyType", "#Resource", "#Actions", "#SourceIp", "#Decision"])?;
        }
        record!(session, "address": address, "subject": subject, "policyType": kind, "entry": rule);
        row([subject, kind, &rule.resource, &shown(&rule.actions), &shown(&rule.source_ips), &rule.decision])?;
    }
    Ok(())
}
