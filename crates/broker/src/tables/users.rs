//! The users and policies of access control 2.0. A slave copies those of its master, which RocketMQ leaves to
//! `mqadmin copyUser`.

use raptormq_auth::unstable::{SealedUsers, UserTable};
use raptormq_auth::{UserError, Users};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Client, Request};
use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::declaration::{Bucket, Declaration, File, Journal, OnDeletion, Polling};
use super::peer::{INTERVAL, INTERVAL_SHORT, Link, TIMEOUT};
use super::rows::{RowAccess, Rows, decode, encode, rules};
use crate::base::last_warning::LastWarning;
use crate::core::Core;
use crate::core::access_control::Access;

/// A single row, so that a master without user management does not delete the other members' users.
pub(crate) const USERS: Declaration = Declaration {
    name: "users",
    file: File::Own("auth.json"),
    journal: Journal::Rows(RowAccess {
        read: |state| {
            let access = &state.core.access;
            encode(access.file.table(&access.control).map(|table| (ROW_KEY.to_owned(), Row::Plain(table))))
        },
        apply: |state, rows| decode(rows)?.into_values().try_for_each(|row| apply(&state.core.access, row)),
        version: Some(rules),
        feed: None,
        is_handed_over: false,
        is_perishable: false,
    }),
    polling: Polling::Task(RequestCode::AUTH_LIST_USER, |link| Box::pin(run(link))),
    bucket: Bucket::No("it has passwords"),
    topic_deleted: OnDeletion::Keep("policies apply to names"),
    group_deleted: OnDeletion::Keep("policies apply to names"),
};

pub(crate) const ROW_KEY: &str = "all";

pub(crate) const CANNOT_DECRYPT: &str = "cannot decrypt the group's users, so this member keeps its own and cannot be \
     the master; restart it with any Super user of the group and its password in innerClientAuthenticationCredentials";

/// The row in memory. The journal gives it another form in the log.
#[derive(Serialize, Deserialize)]
pub(crate) enum Row {
    Plain(UserTable),
    Sealed(SealedUsers),
}

/// Why the master's users were not copied.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum CopyError {
    #[error("the master does not manage users, so this slave uses its own; set authenticationEnabled=true there too")]
    NoUsers,
    #[error("{0}")]
    Failed(String),
}

fn apply(access: &Access, row: Row) -> serde_json::Result<()> {
    access.note_group_users();
    let Some(known) = access.control.users() else { return Ok(()) };
    let of_group = match row {
        Row::Plain(table) => Some(table),
        Row::Sealed(sealed) => sealed.open(access.control.inner.as_ref(), &known),
    };
    let of_group = of_group.ok_or_else(|| serde_json::Error::custom(CANNOT_DECRYPT))?;
    access.file.follow(&access.control, |table| *table = of_group);
    access.file.note_initial(&access.control);
    Ok(())
}

/// Copies periodically until the future is dropped.
async fn run(link: &dyn Link) {
    let access = &link.state().core.access;
    let mut warning = LastWarning::default();
    while access.control.users().is_some() {
        let Some(master) = link.master_address() else {
            tokio::time::sleep(INTERVAL_SHORT).await;
            continue;
        };
        let copied = try_copy(link, &master).await;
        if let Err(error) = &copied {
            if warning.is_new(error) {
                let reason = error.to_string();
                tracing::warn!(master, reason, "cannot copy users and policies from the master; retrying");
            }
        } else {
            warning.clear();
        }
        // A master without users is not a failed copy: a rolling restart that enables authentication at the slaves
        // first must be able to proceed to the master.
        let missed = copied.as_ref().err().filter(|reason| **reason != CopyError::NoUsers);
        link.users_copied(missed.map_or(Ok(()), |reason| Err(reason.to_string())));
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Copies now, and returns whether this slave has any users that the master has.
pub(super) async fn copy(link: &dyn Link, master: &str) -> bool {
    match try_copy(link, master).await {
        Ok(false) => try_copy(link, master).await == Ok(true),
        Ok(true) | Err(CopyError::NoUsers) => true,
        Err(CopyError::Failed(_)) => false,
    }
}

/// Returns `false` if the users have changed here since the master responded. `mqadmin -c` changes slaves too.
async fn try_copy(link: &dyn Link, master: &str) -> Result<bool, CopyError> {
    let access = &link.state().core.access;
    let Some(before) = access.control.users() else { return Ok(true) };
    let (of_master, mut is_copied) = (fetch(access, link.client(), master).await?, false);
    access.file.replace(&access.control, |table| {
        is_copied = table.users == *before;
        if is_copied {
            *table = of_master;
        }
    });
    Ok(is_copied)
}

/// The users of another broker of the group; `None` unless both manage users.
pub(crate) async fn of_peer(core: &Core, client: &Client, address: &str) -> Result<Option<UserTable>, String> {
    if core.access.control.users().is_none() {
        return Ok(None);
    }
    match fetch(&core.access, client, address).await {
        Err(CopyError::NoUsers) => Ok(None),
        fetched => fetched.map(Some).map_err(|error| error.to_string()),
    }
}

/// One row for each user, with its policies.
pub(crate) fn split(users: &Users) -> serde_json::Result<Rows> {
    let all: Vec<Value> = serde_json::from_value(serde_json::to_value(users)?["users"].take())?;
    encode(all.into_iter().map(|user| (user["username"].as_str().unwrap_or_default().to_owned(), user)))
}

/// Replaces the users with rows from [`split`].
pub(super) fn replace(core: &Core, rows: &Rows) -> serde_json::Result<()> {
    let all =
        serde_json::from_value(serde_json::json!({ "users": Vec::from_iter(decode::<Value>(rows)?.into_values()) }))?;
    core.access.file.replace(&core.access.control, |table| table.users = all);
    Ok(())
}

/// Adds the revisions of a broker whose users were merged into this one's.
pub(crate) fn add_revisions(core: &Core, theirs: &UserTable) {
    core.access.file.follow(&core.access.control, |table| table.revisions.raise_to(&theirs.revisions));
}

/// The master's users. Its address comes from a name server, so it must prove that it knows this broker's password.
async fn fetch(access: &Access, client: &Client, master: &str) -> Result<UserTable, CopyError> {
    let list = |request| async move {
        match client.call(master, request, TIMEOUT).await.map_err(|error| CopyError::Failed(error.to_string()))? {
            response if response.is_success() => Ok(response),
            response if response.code == ResponseCode::REQUEST_CODE_NOT_SUPPORTED => Err(CopyError::NoUsers),
            rejection => Err(CopyError::Failed(format!(
                "the request was rejected with {}: {}; innerClientAuthenticationCredentials must name a Super user of the master",
                rejection.code,
                rejection.remark.unwrap_or_default()
            ))),
        }
    };
    let invalid = |error: UserError| CopyError::Failed(error.to_string());
    let users = list(Request::new(RequestCode::AUTH_LIST_USER).field(UserTable::REQUEST_FIELD, "true")).await?;
    let (table, are_acls_sealed) = match UserTable::from_response(&users.body).map_err(invalid)? {
        Some(table) => (table, users.was_sealed()),
        None => {
            let acls = list(Request::new(RequestCode::AUTH_LIST_ACL)).await?;
            let all = Users::from_responses(&users.body, &acls.body).map_err(invalid)?;
            (UserTable::unrecorded(all), acls.was_sealed())
        }
    };
    let is_proven = match &access.control.inner {
        // A peer in between may have passed one request on to the real master, and responded to the other itself.
        Some(_) if users.was_sealed() => are_acls_sealed,
        Some(inner) => inner.is_user_of(&table.users),
        None => !access.is_on,
    };
    is_proven.then_some(table).ok_or_else(|| {
        CopyError::Failed("the master did not prove that it belongs to this cluster; innerClientAuthenticationCredentials must name a Super user of \
         the master, with the same password".to_owned())
    })
}
