//! The users and policies of access control 2.0. A slave copies those of its master, which RocketMQ leaves to
//! `mqadmin copyUser`.

use std::io;
use std::time::Duration;

use raptormq_auth::{SealedUsers, UserError, UserTable, Users};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{CallError, Client, Request, Response};
use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::declaration::{Bucket, Declaration, File, Journal, OnDeletion, Polling};
use super::peer::{INTERVAL, INTERVAL_SHORT, Link, TIMEOUT};
use super::rows::{RowAccess, Rows, decode, encode, rules};
use crate::base::last_warning::LastWarning;
use crate::core::Core;
use crate::core::access_control::Access;
use crate::core::obstacle::CANNOT_DECRYPT;

/// All users are one row, so that a master without user management does not delete the other members' users.
pub(crate) const USERS: Declaration = Declaration {
    name: "users",
    file: File::Own("auth.json"),
    journal: Journal::Rows(RowAccess {
        read: |state| {
            let access = &state.core.access;
            encode(access.file.table(&access.control).map(|table| (ROW_KEY.to_owned(), Row::Plain(table))))
        },
        apply: |state, rows| apply(&state.core.access, rows).map_err(serde_json::Error::custom),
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

/// The row in memory. The journal gives it another form in the log.
#[derive(Serialize, Deserialize)]
pub(crate) enum Row {
    Plain(UserTable),
    Sealed(SealedUsers),
}

/// Why the master's users were not copied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UsersError {
    #[error("the master does not manage users, so this slave uses its own; set authenticationEnabled=true there too")]
    NoUsers,
    #[error(transparent)]
    Unreachable(#[from] CallError),
    #[error(
        "the request was rejected with {code}: {remark}; innerClientAuthenticationCredentials must name a Super user \
         of the master"
    )]
    Rejected { code: ResponseCode, remark: String },
    #[error(transparent)]
    Malformed(#[from] UserError),
    #[error(
        "the master did not prove that it belongs to this cluster; innerClientAuthenticationCredentials must name a \
         Super user of the master, with the same password"
    )]
    UnprovenMaster,
}

impl UsersError {
    /// When to ask the master again. Wrong credentials or settings last until a restart.
    pub(crate) fn retry_pause(&self) -> Duration {
        match self {
            UsersError::Unreachable(_) => INTERVAL_SHORT,
            UsersError::Rejected { code, .. } if *code != ResponseCode::NO_PERMISSION => INTERVAL_SHORT,
            _ => INTERVAL,
        }
    }
}

/// Why the users in the journal were not applied. The journal applies all other tables regardless.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnreadableUsers {
    #[error("{}", CANNOT_DECRYPT)]
    CannotDecrypt,
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}

impl UnreadableUsers {
    /// The cause of a failed read of the journal, if only the users were not applied.
    pub(crate) fn cause_of(error: &io::Error) -> Option<&UnreadableUsers> {
        error.get_ref()?.downcast_ref()
    }
}

/// Replaces this member's users with the group's.
pub(crate) fn apply(access: &Access, rows: &Rows) -> Result<(), UnreadableUsers> {
    for row in decode(rows)?.into_values() {
        apply_row(access, row)?;
    }
    Ok(())
}

fn apply_row(access: &Access, row: Row) -> Result<(), UnreadableUsers> {
    access.note_group_users();
    let Some(known) = access.control.users() else { return Ok(()) };
    let of_group = match row {
        Row::Plain(table) => Some(table),
        Row::Sealed(sealed) => sealed.open(access.control.inner.as_ref(), &known),
    };
    let of_group = of_group.ok_or(UnreadableUsers::CannotDecrypt)?;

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
        match copied {
            Ok(_) | Err(UsersError::NoUsers) => link.users_copied(Ok(())),
            Err(error) => link.users_copied(Err(error)),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Copies the users now. Returns whether this slave then has the master's users, or the master manages none.
pub(super) async fn copy(link: &dyn Link, master: &str) -> bool {
    match try_copy(link, master).await {
        Ok(false) => matches!(try_copy(link, master).await, Ok(true)),
        Ok(true) | Err(UsersError::NoUsers) => true,
        Err(_) => false,
    }
}

/// Copies the users once. Returns `false`, and copies nothing, if this slave's users changed during the request.
/// That happens because `mqadmin -c` changes slaves too.
async fn try_copy(link: &dyn Link, master: &str) -> Result<bool, UsersError> {
    let access = &link.state().core.access;
    let Some(before) = access.control.users() else { return Ok(true) };
    let of_master = fetch(access, link.client(), master).await?;

    let mut is_copied = false;
    access.file.replace(&access.control, |table| {
        is_copied = table.users == *before;
        if is_copied {
            *table = of_master;
        }
    });
    Ok(is_copied)
}

/// The users of another broker of the group; `None` unless both brokers manage users.
pub(crate) async fn of_peer(core: &Core, client: &Client, address: &str) -> Result<Option<UserTable>, UsersError> {
    if core.access.control.users().is_none() {
        return Ok(None);
    }

    match fetch(&core.access, client, address).await {
        Err(UsersError::NoUsers) => Ok(None),
        fetched => fetched.map(Some),
    }
}

/// One row for each user, with its policies.
pub(crate) fn split(users: &Users) -> serde_json::Result<Rows> {
    let all: Vec<Value> = serde_json::from_value(serde_json::to_value(users)?["users"].take())?;
    encode(all.into_iter().map(|user| (user["username"].as_str().unwrap_or_default().to_owned(), user)))
}

/// Replaces the users with rows from [`split`].
pub(super) fn replace(core: &Core, rows: &Rows) -> serde_json::Result<()> {
    let users: Vec<Value> = decode::<Value>(rows)?.into_values().collect();
    let all = serde_json::from_value(serde_json::json!({ "users": users }))?;
    core.access.file.replace(&core.access.control, |table| table.users = all);
    Ok(())
}

/// Adds the revisions of a broker whose users were merged into this broker's users.
pub(crate) fn add_revisions(core: &Core, theirs: &UserTable) {
    core.access.file.follow(&core.access.control, |table| table.revisions.raise_to(&theirs.revisions));
}

/// Fetches the master's users. The master's address comes from a name server, so the master must prove that it knows
/// this broker's password.
async fn fetch(access: &Access, client: &Client, master: &str) -> Result<UserTable, UsersError> {
    let request = Request::new(RequestCode::AUTH_LIST_USER).field(UserTable::REQUEST_FIELD, "true");
    let users = list(client, master, request).await?;
    let (table, are_acls_sealed) = match UserTable::from_response(&users.body)? {
        Some(table) => (table, users.was_sealed()),
        None => {
            let acls = list(client, master, Request::new(RequestCode::AUTH_LIST_ACL)).await?;
            let all = Users::from_responses(&users.body, &acls.body)?;
            (UserTable::unrecorded(all), acls.was_sealed())
        }
    };

    let is_proven = match &access.control.inner {
        // A peer in between may have passed one request on to the real master, and responded to the other itself.
        Some(_) if users.was_sealed() => are_acls_sealed,
        Some(inner) => inner.is_user_of(&table.users),
        None => !access.is_on,
    };
    if !is_proven {
        return Err(UsersError::UnprovenMaster);
    }
    Ok(table)
}

/// Sends a request for the users or the policies, and returns the response if it is a success.
async fn list(client: &Client, master: &str, request: Request) -> Result<Response, UsersError> {
    let response = client.call(master, request, TIMEOUT).await?;
    match response.code {
        ResponseCode::SUCCESS => Ok(response),
        ResponseCode::REQUEST_CODE_NOT_SUPPORTED => Err(UsersError::NoUsers),
        code => Err(UsersError::Rejected { code, remark: response.remark.unwrap_or_default() }),
    }
}
