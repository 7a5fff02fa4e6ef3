//! `--list` and `--forget`: shows the name servers' roster, and removes stopped brokers from it.

use anyhow::{bail, ensure};
use raptormq_client::Admin;
use raptormq_client::unstable::roster::{self, Group, GroupState, Member, Roster, Topics, age_text};
use raptormq_protocol::route::MASTER_ID;
use serde_json::{Value, json};

use super::Options;
use super::output::{State, report};

const NOT_KEPT: &str = "no name server that responds keeps a roster, which needs RaptorMQ 1.0.0";

pub(super) async fn list(admin: &Admin, options: &Options) -> anyhow::Result<()> {
    let roster = read(admin).await?;
    if !roster.is_kept {
        eprintln!("warning: {NOT_KEPT}; stopped brokers and drains are not shown");
    }

    if options.json {
        for group in roster.groups.values() {
            say!("{}", to_json(group));
        }
        return Ok(());
    }

    if roster.groups.is_empty() {
        say!("the name servers know no broker");
    }

    for group in roster.groups.values() {
        let drain = if group.is_drained && group.master().is_none() { ", and is drained" } else { "" };
        say!("{}: {}{drain}", group.cluster, group.describe(roster.now_ms));
        let mut members = Vec::from_iter(&group.members);
        members.sort_by_key(|member| (!member.is_running(), member.broker_id));
        for member in members {
            say!("  {:<21}  {}", member.address, describe(group, member, roster.now_ms));
        }
    }
    Ok(())
}

/// Forgets the stopped members of a group, or only the one that `--member` names.
pub(super) async fn forget(admin: &Admin, options: &Options) -> anyhow::Result<()> {
    let name = options.name.as_str();
    let known = read(admin).await?;
    ensure!(known.is_kept, NOT_KEPT);
    let Some(group) = known.groups.get(name) else {
        bail!("the roster has no broker group {name}; `raptormq retire --list` shows its entries");
    };

    let mut stopped = Vec::from_iter(group.members.iter().filter(|member| !member.is_running()));
    if let Some(address) = options.member.as_deref() {
        stopped.retain(|member| member.address == address);
        ensure!(
            !stopped.is_empty(),
            "{name} has no stopped member at {address}; `raptormq retire --list` shows its members"
        );
    }
    ensure!(!stopped.is_empty(), "all members of {name} are running; only a stopped broker can be forgotten");

    // Forgetting the whole group also covers former addresses that only an outdated name server has.
    if stopped.len() == group.members.len() {
        roster::forget(admin, name, None).await?;
        let text = format!("forgot {name}; if it is gone for good, also run `raptormq retire {name} --force`");
        report(options, State::Forgotten, text);
        return Ok(());
    }
    for member in stopped {
        roster::forget(admin, name, Some(&member.address)).await?;
        report(options, State::Forgotten, format!("forgot the member of {name} at {}", member.address));
    }
    Ok(())
}

pub(super) async fn warn_of_unavailable_groups(admin: &Admin) {
    let roster = roster::read(admin.client(), Topics::None).await;
    for group in roster.unavailable() {
        eprintln!("warning: {}, so it does not count as a remaining group", group.describe(roster.now_ms));
    }
}

async fn read(admin: &Admin) -> anyhow::Result<Roster> {
    // Unlike the roster, this request explains why no name server responds.
    admin.cluster_info().await?;
    Ok(roster::read(admin.client(), Topics::None).await)
}

/// Scripts depend on these names, so they do not follow the roster's own format.
fn to_json(group: &Group) -> Value {
    let state = match group.state() {
        GroupState::Serving => "serving",
        GroupState::Drained => "drained",
        GroupState::NoMaster { .. } => "noMaster",
        GroupState::Down { .. } => "down",
    };
    let members = Vec::from_iter(group.members.iter().map(|member| {
        json!({ "address": member.address, "brokerId": member.broker_id, "downSinceMs": member.down_since_ms })
    }));
    json!({ "group": group.name, "cluster": group.cluster, "state": state, "drained": group.is_drained, "members": members })
}

fn describe(group: &Group, member: &Member, now_ms: i64) -> String {
    let role = if member.broker_id == MASTER_ID { "master".to_owned() } else { format!("slave {}", member.broker_id) };
    let Some(since_ms) = member.down_since_ms else { return role };
    let age = age_text(since_ms, now_ms);
    if member.is_presumed_down {
        format!("not registered since a name server started {age} ago, was {role}")
    } else if member.broker_id == MASTER_ID && group.master().is_some() {
        // A master that steps aside unregisters, so name servers cannot tell it from one that has stopped.
        format!("not registered for {age}, was master; it has stopped or stepped aside")
    } else {
        format!("down for {age}, was {role}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_master_is_not_called_down() {
        let former = Member { broker_id: MASTER_ID, down_since_ms: Some(0), ..Member::default() };
        let mut group = Group { members: vec![former.clone()], ..Group::default() };
        assert!(describe(&group, &former, 8_000).starts_with("down for"));

        group.members.push(Member { broker_id: MASTER_ID, ..Member::default() });
        assert!(describe(&group, &former, 8_000).contains("stepped aside"));
    }
}
