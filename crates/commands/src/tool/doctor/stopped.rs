//! Reports the brokers that are down according to the name servers' roster.

use raptormq_client::Admin;
use raptormq_client::unstable::roster::{self, GroupState, Topics, age_text};
use raptormq_config::host_port;

use super::Target;
use super::report::{Finding, Report};
use crate::tool::shell::quoted;

/// Adds a warning for each stopped member. The examined broker is left out, because `doctor` often runs before its start.
pub(super) async fn examine(report: &mut Report, target: &Target, admin: &Admin) {
    let own = &target.settings.broker;
    let own_address = host_port::join(&own.broker_ip1, target.settings.server.listen_port);
    let name_servers = quoted(admin.name_servers().join(";"));
    let roster = roster::read(admin.client(), Topics::None).await;

    for (name, group) in &roster.groups {
        for member in &group.members {
            let Some(since_ms) = member.down_since_ms else { continue };
            let is_examined = *name == own.broker_name && member.address == own_address;
            if is_examined || !member.is_alarming(roster.now_ms) {
                continue;
            }

            let age = age_text(since_ms, roster.now_ms);
            let mut text = format!("{name} at {} has been down for {age}", member.address);
            if matches!(group.state(), GroupState::Down { .. }) {
                text.push_str("; no member of its group is running, so its topics and lag were not checked");
            }
            let command = format!(
                "raptormq retire {} --forget -n {name_servers}  # only if it is gone for good; otherwise start it",
                quoted(name)
            );
            report.add("broker", Finding::Warning(text, command));
        }
    }
}
