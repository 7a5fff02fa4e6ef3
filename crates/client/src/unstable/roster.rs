//! Reads the name servers' roster of running and stopped brokers, and removes entries from it.

use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::DeleteKVConfigRequestHeader;
pub use raptormq_protocol::roster::{ALARM_MS, Group, GroupState, Member, Roster, Topics, age_text};
use raptormq_protocol::roster::{FORGET_NAMESPACE, MEMBER_FIELD};
use raptormq_remoting::{Request, read_roster};

use crate::join::join_all;
use crate::{Admin, Client, Result};

/// The merged roster of all name servers, with times on this machine's clock.
///
/// The roster is empty if no name server responds, so that it never makes an operation fail.
pub async fn read(client: &Client, topics: Topics<'_>) -> Roster {
    let name_servers = client.name_servers().addresses();
    read_roster(client.remoting(), &name_servers, topics, crate::clock::now_ms()).await.unwrap_or_default()
}

/// Forgets the stopped member of a group that had `address`, or with `None` all its stopped members.
///
/// The group's drain, its security records and its queues of compacted topics remain. `raptormq retire` removes those.
///
/// # Errors
/// A name server rejects the request, or none responds. One response is enough, because readers merge all rosters.
pub async fn forget(admin: &Admin, group: &str, address: Option<&str>) -> Result<()> {
    let header = DeleteKVConfigRequestHeader { namespace: Some(FORGET_NAMESPACE), key: Some(group) };
    let mut request = Request::new(RequestCode::DELETE_KV_CONFIG).header(&header);
    if let Some(address) = address {
        request = request.field(MEMBER_FIELD, address);
    }

    let name_servers = admin.client().name_servers().required()?;
    let mut calls = Vec::new();
    for name_server in name_servers.iter() {
        calls.push(admin.call(name_server, request.clone()));
    }
    let outcomes = join_all(calls).await;

    let has_succeeded = outcomes.iter().any(Result::is_ok);
    for error in outcomes.into_iter().filter_map(Result::err) {
        if error.code().is_some() || !has_succeeded {
            return Err(error);
        }
    }
    Ok(())
}
