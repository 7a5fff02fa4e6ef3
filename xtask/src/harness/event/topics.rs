//! A whole broker name is down while clients and tools use a compacted and a static topic that depend on it.

use std::fs;
use std::process::Command;

use anyhow::Result;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_protocol::route::TopicRouteData;
use raptormq_remoting::Request;

use super::{Scene, process};
use crate::harness::oracle::Kind;
use crate::harness::topology::{CLUSTER, OPERATOR, broker_name};
use crate::harness::{sequence, until, witness};

/// Compacted topics of the first broker name, and of both.
const OWN_TABLE: &str = "ownTable";
const SHARED_TABLE: &str = "sharedTable";
/// A static topic with two segments at each broker name.
const MOVED: &str = "moved";

/// No key may reach another queue, and a group that was reset must keep its position.
pub(super) fn stop_broker_name(scene: &mut Scene<'_>) -> Result<()> {
    for (broker, topic) in [(0, OWN_TABLE), (0, SHARED_TABLE), (1, SHARED_TABLE)] {
        let create = witness::create_topic(topic, 1).field("attributes", "+cleanup.policy=COMPACTION");
        scene.stage.brokers[broker].command(&create)?;
    }
    move_and_reset(scene)?;

    process::stop_together(scene)?;
    let has_left = |route: TopicRouteData| route.broker_datas.iter().all(|data| data.broker_name != broker_name(0));
    for name_server in 0..scene.stage.name_servers.len() {
        until("the broker name has left the routes", || {
            Ok(route(scene, name_server, SHARED_TABLE).is_some_and(has_left).then_some(()))
        })?;
    }
    check_keys(scene)?;
    let commit = about_offset(RequestCode::UPDATE_CONSUMER_OFFSET).field("commitOffset", "0");
    scene.stage.brokers[1].call_master(commit);

    scene.replicas().settle()?;
    let leader = &mut scene.stage.brokers[1];
    let response = leader.command(&about_offset(RequestCode::QUERY_CONSUMER_OFFSET))?;
    let offset = response.fields.get("offset");
    leader.expect(offset == Some("0"), Kind::Lost, format!("a group of {MOVED} was reset to 0, but is at {offset:?}"));
    Ok(())
}

/// Leaves the queue at the second broker name, and its group at the first message.
fn move_and_reset(scene: &mut Scene<'_>) -> Result<()> {
    insist(scene, &format!("updateStaticTopic -t {MOVED} -qn 1 -b {}", broker_name(0)))?;
    for (number, leader) in (0..).zip([0, 1, 0, 1]) {
        insist(scene, &format!("remappingStaticTopic -t {MOVED} -b {}", broker_name(leader)))?;
        scene.stage.brokers[leader].command(&sequence::send(MOVED, "", number))?;
    }
    insist(scene, &format!("resetOffsetByTime -t {MOVED} -g {} -s 1000", witness::GROUP))?;
    // Commits are ignored until a pull has learned of the reset.
    scene.stage.brokers[1].command(&witness::pull(MOVED, 0, 0)).map(drop)
}

fn check_keys(scene: &mut Scene<'_>) -> Result<()> {
    // The witness speaks Java, whose client hashes over the order configuration.
    for (topic, count) in [(OWN_TABLE, 1), (SHARED_TABLE, 2)] {
        let order = route(scene, 0, topic).and_then(|route| route.order_topic_conf);
        let is_whole = order.as_ref().is_some_and(|order| order.split(';').count() == count);
        scene.replicas().expect(is_whole, Kind::Reordered, format!("Java hashes the keys of {topic} over {order:?}"));
    }
    run(scene, &format!("send {OWN_TABLE} value -k key -o key"))?;
    run(scene, &format!("mqadmin updateTopic -t {OWN_TABLE} -c {CLUSTER} -a +cleanup.policy=COMPACTION"))?;
    let neighbor = &mut scene.stage.brokers[1];
    let config = neighbor.call_master(Request::new(RequestCode::GET_TOPIC_CONFIG).field("topic", OWN_TABLE));
    let has_spread = config.is_some_and(|response| response.is_success());
    neighbor.expect(!has_spread, Kind::Reordered, format!("{OWN_TABLE} was created at another broker name"));
    Ok(())
}

fn route(scene: &Scene<'_>, name_server: usize, topic: &str) -> Option<TopicRouteData> {
    let (replicas, address) = (&scene.stage.brokers[1], scene.stage.name_servers[name_server].address());
    let request = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", topic);
    json::from_slice(&replicas.runtime.block_on(replicas.witness.client.success(&address, request))?.body).ok()
}

fn about_offset(code: RequestCode) -> Request {
    Request::new(code).field("consumerGroup", witness::GROUP).field("topic", MOVED).field("queueId", "0")
}

fn insist(scene: &Scene<'_>, line: &str) -> Result<()> {
    until(&format!("{line} succeeds"), || Ok(run(scene, &format!("mqadmin {line}"))?.then_some(())))
}

/// Runs a command of the binary as the operator. Returns whether it has succeeded.
fn run(scene: &Scene<'_>, line: &str) -> Result<bool> {
    let home = std::path::absolute("topic-tools")?;
    fs::create_dir_all(home.join("conf"))?;
    fs::write(home.join("conf/tools.yml"), format!("accessKey: {}\nsecretKey: {}\n", OPERATOR.0, OPERATOR.1))?;
    let mut command = Command::new(&scene.stage.binary);
    command.args(line.split(' ')).args(["-n", &scene.stage.load.name_servers.join(";")]);
    let output = command.env("ROCKETMQ_HOME", &home).env("TMPDIR", &home).output()?;
    scene.log(&format!("{line}: {} {}", output.status, String::from_utf8_lossy(&output.stderr).trim()));
    Ok(output.status.success())
}
