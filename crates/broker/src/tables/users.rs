//! The users and policies of access control 2.0. A slave copies those of its master, which RocketMQ leaves to
//! `mqadmin copyUser`.

use raptormq_auth::Users;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::message::record::RecordView;
use raptormq_remoting::{Client, Request};

use super::declaration::{Bucket, Declaration, File, Journal, OnDeletion, Polling};
use super::peer::{INTERVAL, INTERVAL_SHORT, Link, TIMEOUT};
use super::rows::{RowAccess, decode, encode, rules};
use crate::core::Core;
use crate::core::access_control::Access;

/// How long a running slave takes at most to copy a change of the users.
const COPIED_WITHIN_MS: i64 = 30_000;

/// A single row, so that a master without user management does not delete the other members' users.
pub(super) const USERS: Declaration = Declaration {
    name: "users",
    file: File::Own("auth.json"),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.core.access.control.users().as_deref().map(|users| ("all".to_owned(), users))),
        apply: |state, rows| {
            let access = &state.core.access;
            for all in decode(rows)?.into_values() {
                access.file.follow(&access.control, |users| *users = all);
                access.file.note_initial(&access.control);
                access.note_group_users();
            }
            Ok(())
        },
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

/// Why the master's users were not copied.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum CopyError {
    #[error("the master does not manage users, so this slave uses its own; set authenticationEnabled=true there too")]
    NoUsers,
    #[error("{0}")]
    Failed(String),
}

/// Copies periodically until the future is dropped.
async fn run(link: &dyn Link) {
    let (access, mut last_logged) = (&link.state().core.access, None);
    while let Some(before) = access.control.users() {
        let Some(master) = link.master_address() else {
            tokio::time::sleep(INTERVAL_SHORT).await;
            continue;
        };
        let copied = fetch(access, link.client(), &master).await.map(|of_master| {
            access.file.follow(&access.control, |users| {
                // `mqadmin -c` changes slaves too, and may have done so since the master responded.
                if *users == *before {
                    access.file.back_up_replaced(users, &of_master);
                    *users = of_master;
                }
            });
        });
        if let Some(reason) = copied.as_ref().err().filter(|reason| last_logged.as_ref() != Some(*reason)) {
            tracing::warn!(
                master,
                reason = reason.to_string(),
                "cannot copy users and policies from the master; retrying"
            );
        }
        // A master without users is not a failed copy: a rolling restart that enables authentication at the slaves
        // first must be able to proceed to the master.
        let missed = copied.as_ref().err().filter(|reason| **reason != CopyError::NoUsers);
        link.users_copied(missed.map_or(Ok(()), |reason| Err(reason.to_string())));
        last_logged = copied.err();
        tokio::time::sleep(INTERVAL).await;
    }
}

/// At a master that lacks a part of a slave's log, which ends with `last`: adopts that slave's users, unless the local
/// ones may be newer. The slave would otherwise replace them with this broker's.
pub(crate) async fn merge_from_slave(core: &Core, client: &Client, slave: &str, last: &[u8]) -> Result<(), String> {
    let access = &core.access;
    let last = RecordView::parse(last).map_err(|error| error.to_string())?;
    let own = core.store.last_record_offset().and_then(|offset| core.store.local_record(offset).ok());
    let has_had_successor = last.store_host != core.identity.store_host
        && own.is_some_and(|own| RecordView::parse(&own).is_ok_and(|own| own.store_host != last.store_host));
    // A crash can cost the end of the log, but no change of the users. The slave may not have copied the last ones.
    let was_copied = |changed_ms: i64| last.store_timestamp_ms > changed_ms.saturating_add(COPIED_WITHIN_MS);
    let is_outdated =
        has_had_successor || core.store.recovered().was_clean || access.file.changed_ms().is_ok_and(was_copied);
    if access.control.users().is_none() || !is_outdated {
        return Ok(());
    }
    let mut theirs = match fetch(access, client, slave).await {
        Err(CopyError::NoUsers) => return Ok(()),
        fetched => fetched.map_err(|error| error.to_string())?,
    };
    access.file.follow(&access.control, |users| {
        // Only a successor proves a deletion. A slave may never have had this broker's users.
        if !has_had_successor {
            theirs.add_missing(users);
        }
        access.file.back_up_replaced(users, &theirs);
        *users = theirs;
    });
    tracing::info!(slave, "copied users and policies from a slave");
    Ok(())
}

/// The master's users. Its address comes from a name server, so it must prove that it knows this broker's password.
async fn fetch(access: &Access, client: &Client, master: &str) -> Result<Users, CopyError> {
    let list = |code| async move {
        match client
            .call(master, Request::new(code), TIMEOUT)
            .await
            .map_err(|error| CopyError::Failed(error.to_string()))?
        {
            response if response.is_success() => Ok(response),
            response if response.code == ResponseCode::REQUEST_CODE_NOT_SUPPORTED => Err(CopyError::NoUsers),
            rejection => Err(CopyError::Failed(format!(
                "the request was rejected with {}: {}; innerClientAuthenticationCredentials must name a Super user of the master",
                rejection.code,
                rejection.remark.unwrap_or_default()
            ))),
        }
    };
    let (users, acls) = (list(RequestCode::AUTH_LIST_USER).await?, list(RequestCode::AUTH_LIST_ACL).await?);
    let table = Users::from_responses(&users.body, &acls.body).map_err(|error| CopyError::Failed(error.to_string()))?;
    let is_proven = match &access.control.inner {
        // A peer in between may have passed one request on to the real master, and responded to the other itself.
        Some(_) if users.was_sealed() => acls.was_sealed(),
        Some(inner) => inner.is_user_of(&table),
        None => !access.is_on,
    };
    is_proven.then_some(table).ok_or_else(|| {
        CopyError::Failed("the master did not prove that it belongs to this cluster; innerClientAuthenticationCredentials must name a Super user of \
         the master, with the same password".to_owned())
    })
}
