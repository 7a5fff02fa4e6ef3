//! A change of settings succeeds silently only if it is in effect and saved.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;
use raptormq_remoting::{Connection, Listen, Outcome, Output, Response, Server, ServerOptions, Service};
use raptormq_testkit::{Cluster, Controllers};

use crate::cluster::call;
use crate::scripts::unreachable_broker;

const BROKERS: &str = "updateBrokerConfig -c DefaultCluster";
const COLD_READS: &str = "updateColdDataFlowCtrGroupConfig -c DefaultCluster -g readers -v 1000";

/// Runs a command twice, because a repetition must get the same result.
async fn assert_result(cluster: &Cluster, line: &str, is_success: bool, notice: &str) {
    for _ in 0..2 {
        let outcome = call(cluster, line).await;
        assert_eq!(outcome.status == 0, is_success, "{line}: {outcome:?}");
        assert_eq!(outcome.errors.is_empty(), notice.is_empty(), "{line}: {outcome:?}");
        assert!(outcome.errors.contains(notice), "{line}: {outcome:?}");
    }
}

#[tokio::test]
async fn every_server_says_whether_a_setting_is_in_effect() {
    let cluster = Cluster::start().await.unwrap();
    let controllers = Controllers::start(1).unwrap();
    let controller = format!("updateControllerConfig -a {}", controllers.addresses());
    for (command, change, notice) in [
        (BROKERS, "-k fileReservedTime -v 7d", ""),
        (BROKERS, "-k maxMessageSize -v 64KiB", ""),
        (BROKERS, "-k flushDiskType -v SYNC_FLUSH", "takes effect at the next start"),
        ("updateNamesrvConfig", "-k waitSecondsForService -v 2min", ""),
        ("updateNamesrvConfig", "-k scanNotActiveBrokerInterval -v 6s", "takes effect at the next start"),
        (controller.as_str(), "-k notifyBrokerRoleChanged -v FALSE", ""),
        (controller.as_str(), "-k scanInactiveMasterInterval -v 6s", "has no effect"),
    ] {
        assert_result(&cluster, &format!("{command} {change}"), true, notice).await;
    }
    let saved = std::fs::read_to_string(cluster.directory().join("broker/broker.conf")).unwrap();
    assert!(saved.contains("fileReservedTime=168\n"), "{saved}");
}

#[tokio::test]
async fn a_setting_that_is_not_saved_gets_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    for (path, reason) in [("", "there is no config file"), (directory.path().to_str().unwrap(), "cannot write")] {
        let cluster = Cluster::builder().set("brokerConfigPath", path).start().await.unwrap();
        let notice = format!("only until the next start: {reason}");
        assert_result(&cluster, &format!("{BROKERS} -k fileReservedTime -v 7d"), true, &notice).await;
        assert!(call(&cluster, COLD_READS).await.errors.contains(&notice));
        assert_result(&cluster, &format!("{BROKERS} -k flushDiskType -v SYNC_FLUSH"), path.is_empty(), reason).await;
    }
}

#[tokio::test]
async fn brokers_that_miss_a_change_are_reported() {
    let cluster = Cluster::start().await.unwrap();
    let _slave = unreachable_broker(&cluster, "DefaultCluster", "1", "Orders").await;
    let outcome = call(&cluster, &format!("{BROKERS} -a true -k fileReservedTime -v 7d")).await;
    assert_eq!(outcome.out, format!("update broker config success, {}\n", cluster.broker_addr()));
    assert!(outcome.status == 1 && outcome.errors.contains("a-ghost has no master"), "{outcome:?}");
}

/// Reports success and keeps its value, as RocketMQ does with one that it cannot read.
struct UnchangingController;

impl Service for UnchangingController {
    type Ticket = ();

    fn handle(&self, _: &Connection, request: &Command<'_>, out: &mut Output) -> Outcome<()> {
        let is_read = RequestCode(request.code) == RequestCode::GET_CONTROLLER_CONFIG;
        let body = if is_read { "notifyBrokerRoleChanged=true\n" } else { "" };
        out.respond_with(request, &Response::new(ResponseCode::SUCCESS).body(body));
        Outcome::Done
    }

    fn end_turn(&self) {}

    fn finish(&self, _: &Connection, (): (), _: &mut Output) {}

    fn closed(&self, _: &Connection) {}
}

#[tokio::test]
async fn an_ignored_change_fails_and_names_the_servers_that_have_it() {
    let cluster = Cluster::start().await.unwrap();
    let controllers = Controllers::start(1).unwrap();
    let listen = Listen { address: ([127, 0, 0, 1], 0).into(), key: "listenPort" };
    let options = ServerOptions { listen: vec![listen], io_threads: 1, ..ServerOptions::default() };
    let server = Server::start(options, |_| UnchangingController).unwrap();
    let first = controllers.addresses();
    let second = server.local_addrs()[0];
    let line = format!("updateControllerConfig -a {first};{second} -k notifyBrokerRoleChanged -v false");
    for notice in [format!("{second} did not apply"), format!("already changed at {first};")] {
        assert_result(&cluster, &line, false, &notice).await;
    }
}
