//! Reads the roster from all name servers. Clients, proxies and brokers share this code.

use std::time::Duration;

use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_protocol::roster::{ALL_TOPICS_FIELD, ROSTER_FIELD, Roster, TOPIC_FIELD, Topics};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::{Client, Request, Response};

/// How long to wait for the first response.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the other name servers after that, so that a silent one delays a command only briefly.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks all name servers at once, and merges their responses. Returns `None` if no name server responds.
///
/// `now_ms` is the caller's current time. All times of the result are on that clock.
pub async fn read_roster(client: &Client, name_servers: &[String], topics: Topics<'_>, now_ms: i64) -> Option<Roster> {
    let started = Instant::now();
    let mut calls = JoinSet::new();
    for address in name_servers {
        let client = client.clone();
        let address = address.clone();
        let request = roster_request(topics);
        calls.spawn(async move { client.call(&address, request, TIMEOUT).await });
    }

    let mut rosters = Vec::new();
    let mut deadline = started + TIMEOUT;
    while let Ok(Some(outcome)) = timeout_at(deadline, calls.join_next()).await {
        let Ok(Ok(response)) = outcome else { continue };
        let elapsed_ms = i64::try_from(started.elapsed().as_millis()).unwrap_or_default();
        if let Some(roster) = decode_roster(&response, now_ms.saturating_add(elapsed_ms)) {
            rosters.push(roster);
            deadline = deadline.min(Instant::now() + STRAGGLER_TIMEOUT);
        }
    }
    // Other requests may share a connection attempt, so the remaining calls run until their own timeout.
    calls.detach_all();

    if rosters.is_empty() { None } else { Some(Roster::merge(rosters)) }
}

fn roster_request(topics: Topics<'_>) -> Request {
    let request = Request::new(RequestCode::GET_BROKER_CLUSTER_INFO).field(ROSTER_FIELD, "true");
    match topics {
        Topics::None => request,
        Topics::One(topic) => request.field(TOPIC_FIELD, topic),
        Topics::OfUnavailableGroups => request.field(ALL_TOPICS_FIELD, "true"),
    }
}

/// Reads one name server's response, with its times on the clock that shows `now_ms`.
pub fn decode_roster(response: &Response, now_ms: i64) -> Option<Roster> {
    if !response.is_success() {
        return None;
    }
    if response.fields.get(ROSTER_FIELD).is_none() {
        let cluster = json::from_slice(&response.body).ok()?;
        return Some(Roster::of_running(cluster, now_ms));
    }

    let mut roster: Roster = json::from_slice(&response.body).ok()?;
    roster.convert_times(now_ms);
    Some(roster)
}
