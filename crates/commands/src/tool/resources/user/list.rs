//! `raptormq user list`.

use raptormq_operations::access::detail::PolicyEntry;
use raptormq_operations::access::directory::ListedUser;
use serde_json::json;

use super::lookup;
use crate::tool::page::Column::Left;
use crate::tool::page::Page;
use crate::tool::resources::scope::ClusterScope;
use crate::tool::resources::session::{Session, with_spinner};
use crate::tool::resources::{figures, warn};

pub(super) async fn run(session: &mut Session, cluster: &ClusterScope) -> anyhow::Result<()> {
    let (_, mut directory) = lookup::read(session, cluster).await?;
    session.warn_within(&cluster.scope(), &directory.errors).await;
    let other_side = with_spinner("waiting for the brokers", directory.add_other_side(&session.cluster)).await;
    for failure in &other_side.failures {
        warn(format!("cannot check with which passwords the other side signs: {failure}"));
    }
    let users = directory.list();

    let mut page = Page::default();
    add_table(&mut page, &users);
    session.print(&json!({ "users": users }), &page);

    for ListedUser { user, outdated_brokers, brokers_to_restart, .. } in &users {
        if !outdated_brokers.is_empty() {
            warn(format!("{} has missed a change of user {user}; repeat that change", outdated_brokers.join(", ")));
        }
        if !brokers_to_restart.is_empty() {
            warn(format!(
                "these brokers still sign with an old password of {user}; restart them with the new one: {}",
                brokers_to_restart.join(", ")
            ));
        }
    }
    Ok(())
}

/// Each permission has a row of its own.
pub(super) fn add_table(page: &mut Page, users: &[ListedUser]) {
    let mut rows = Vec::new();
    for user in users {
        let mut permissions = permissions(user).into_iter();
        rows.push([
            user.user.clone(),
            if user.is_super { "super" } else { "normal" }.to_owned(),
            if user.is_disabled { "disabled" } else { "enabled" }.to_owned(),
            figures::time(user.old_password_until_ms.unwrap_or(0)),
            figures::or_none(&permissions.next().unwrap_or_default()),
        ]);
        for permission in permissions {
            rows.push([String::new(), String::new(), String::new(), String::new(), permission]);
        }
    }
    page.table(["USER", "TYPE", "STATUS", "OLD PASSWORD ENDS", "PERMISSIONS"].map(Left), rows);
}

fn permissions(user: &ListedUser) -> Vec<String> {
    if user.is_super {
        return vec!["everything".to_owned()];
    }
    if user.is_exempt {
        return vec!["everything, unless authorizationEnabled=true".to_owned()];
    }
    user.policies.iter().map(permission).collect()
}

fn permission(entry: &PolicyEntry) -> String {
    let mut text = format!("{} on {}", entry.actions.join(","), entry.resource);
    if entry.decision != "Allow" {
        text.insert_str(0, "deny ");
    }
    if !entry.source_ips.is_empty() {
        text.push_str(&format!(" from {}", entry.source_ips.join(",")));
    }
    if entry.policy_type != "Custom" {
        text.push_str(" by default");
    }
    text
}
