//! The findings of the console's dashboard, for the cluster that is running.

use raptormq_client::Admin;
use raptormq_console::observer::Observer;

use super::report::{Finding, Report};
use crate::tool::shell::quoted;

const SUBJECT: &str = "cluster";

/// Each is only a warning, because none keeps this broker from starting.
pub(super) async fn examine(report: &mut Report, admin: &Admin) {
    let announce = |count| eprintln!("watching the groups that are behind ({count}) for up to a minute");
    let found = Observer::new(admin).findings(announce).await;
    if found.is_complete && found.problems.is_empty() {
        report.add(SUBJECT, Finding::Ok("no findings about its brokers, topics and groups".to_owned()));
    }
    let name_servers = quoted(admin.name_servers().join(";"));
    for problem in found.problems {
        let arguments = Vec::from_iter(problem.mqadmin.iter().map(quoted)).join(" ");
        report.add(SUBJECT, Finding::Warning(problem.sentence, format!("mqadmin {arguments} -n {name_servers}")));
    }
}
