//! A whole broker name is down or empty while clients and tools use compacted and static topics that depend on it.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_protocol::route::TopicRouteData;
use raptormq_remoting::{Request, Response};

use super::{Scene, bucket, process};
use crate::harness::console::Console;
use crate::harness::ledger::Allowance;
use crate::harness::oracle::Kind;
use crate::harness::topology::{CLUSTER, OPERATOR, Topology, broker_name};
use crate::harness::workload::remoting::Remoting;
use crate::harness::workload::{Path, Workload};
use crate::harness::{sequence, until, within, witness};

/// Compacted topics of the first broker name, and of both.
const OWN_TABLE: &str = "ownTable";
const SHARED_TABLE: &str = "sharedTable";
/// A static topic with segments at both broker names.
pub(super) const MOVED: &str = "moved";
/// Also has the files of mappings that `mqadmin` writes.
const TOOLS_HOME: &str = "topic-tools";

/// No key may reach another queue, and a group that was reset must keep its position.
pub(super) fn stop_broker_name(scene: &mut Scene<'_>) -> Result<()> {
    for (broker, topic) in [(0, OWN_TABLE), (0, SHARED_TABLE), (1, SHARED_TABLE)] {
        let create = witness::create_topic(topic, 1).field("attributes", "+cleanup.policy=COMPACTION");
        scene.stage.brokers[broker].command(&create)?;
    }
    move_and_reset(scene)?;
    let console = Console::start(scene.stage, None)?;
    extend_table(scene, &console)?;

    process::stop_together(scene)?;
    let has_left = |route: TopicRouteData| route.broker_datas.iter().all(|data| data.broker_name != broker_name(0));
    for name_server in 0..scene.stage.name_servers.len() {
        until("the broker name has left the routes", || {
            Ok(route(scene, name_server, SHARED_TABLE).is_some_and(has_left).then_some(()))
        })?;
    }
    extend_table(scene, &console)?;
    drop(console);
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

/// The operator saves the console's form of a compacted topic for the other broker name.
fn extend_table(scene: &mut Scene<'_>, console: &Console) -> Result<()> {
    let form = serde_json::json!({
        "topic": OWN_TABLE, "brokers": [broker_name(1)], "readQueues": 1, "writeQueues": 1, "perm": 6, "compacted": true,
    });
    let is_rejection =
        |response: &str| ["would move its keys", "whose brokers are down"].iter().any(|it| response.contains(it));
    let rejected =
        within(Duration::from_secs(20), || Ok(is_rejection(&console.post("topic/save", &form)?).then_some(())))?;
    scene.replicas().expect(
        rejected.is_some(),
        Kind::Reordered,
        format!("the console does not refuse to extend {OWN_TABLE}"),
    );
    Ok(())
}

/// Only the event may send to the empty broker. With a bucket, it would reject all sends.
pub(super) fn without_other_senders(topology: &mut Topology, workload: &mut Workload) {
    bucket::without_pending_messages(topology, workload);
    (topology.is_tiered, topology.archive, topology.has_access_control) = (false, None, false);
    (topology.has_compacted_topic, topology.has_sessions) = (false, false);
}

/// The first broker runs without its volume for a while. Neither topic may become an ordinary one, or lose a segment.
pub(super) fn start_without_volume(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow(Allowance { broker: Some(scene.broker), ..Allowance::rewind() });
    scene.replicas().command(&witness::create_topic(OWN_TABLE, 1).field("attributes", "+cleanup.policy=COMPACTION"))?;
    create_moved(scene, &[0, 1])?;
    let master = scene.master;
    let store = scene.member(master).store();
    let away = store.with_extension("away");
    scene.set_sending(false);
    insist(scene, &format!("wipeWritePerm -b {}", broker_name(0)))?;
    scene.member(master).stop()?;
    fs::rename(&store, &away)?;
    // It fails for a broker that is down, but must end the drain.
    run(scene, &format!("mqadmin addWritePerm -b {}", broker_name(0)))?;
    send_without_neighbor(scene)?;
    use_empty_broker(scene)?;
    scene.member(master).stop()?;
    fs::remove_dir_all(&store)?;
    fs::rename(&away, &store)?;
    scene.member(master).start()?;
    scene.set_sending(true);
    check_moved(scene, 2)?;
    give_up_segment(scene)
}

/// A forced mapping omits the segment that has a group's only offset. The group must continue in the next one.
fn give_up_segment(scene: &mut Scene<'_>) -> Result<()> {
    scene.stage.brokers[1].command(&about_offset(RequestCode::UPDATE_CONSUMER_OFFSET).field("commitOffset", "0"))?;
    let remap = format!("remappingStaticTopic -t {MOVED} -b {}", broker_name(1));
    insist(scene, &remap)?;
    let paths = fs::read_dir(TOOLS_HOME)?.flatten().map(|entry| entry.path());
    let path =
        paths.filter(|path| path.extension().is_some_and(|it| it == "after")).max().context("no mapping file")?;
    let mut file = json::parse_value(&fs::read(&path)?)?;
    for copy in file["brokerConfigMap"].as_object_mut().context("the file has no brokers")?.values_mut() {
        if let Some(segments) = copy.pointer_mut("/mappingDetail/hostedQueues/0").and_then(|it| it.as_array_mut()) {
            segments.remove(0);
        }
    }
    fs::write(&path, file.to_string())?;
    insist(scene, &format!("{remap} -mf {} -fr true", path.display()))?;
    let leader = &mut scene.stage.brokers[1];
    let query = about_offset(RequestCode::QUERY_CONSUMER_OFFSET).field("setZeroIfNotFound", "false");
    let found = within(Duration::from_secs(10), || Ok(leader.call_master(query.clone()).filter(Response::is_success)))?;
    leader.expect(found.is_some(), Kind::Lost, format!("a group of {MOVED} has lost its offset with a segment"));
    Ok(())
}

/// The empty broker starts while no running one has the static topic.
fn send_without_neighbor(scene: &mut Scene<'_>) -> Result<()> {
    scene.stage.brokers[1].stop_all()?;
    scene.replicas().start_all()?;
    scene.replicas().command(&witness::create_topic("registered", 1))?;
    let queues = until("the empty broker has a route", || Ok(route(scene, 0, "registered")))?.queue_datas;
    let replicas = scene.replicas();
    let is_writable = queues.iter().all(|queues| queues.perm == TopicConfig::default().perm);
    replicas.expect(is_writable, Kind::Stuck, "a broker stays drained after addWritePerm".to_owned());
    let is_created = replicas.call_master(sequence::send(MOVED, "", 9)).is_some_and(|it| it.is_success());
    replicas.expect(!is_created, Kind::Lost, format!("a send has created {MOVED} while its other broker was down"));
    scene.stage.brokers[1].settle().map(drop)
}

fn use_empty_broker(scene: &mut Scene<'_>) -> Result<()> {
    let is_remapped = run(scene, &format!("mqadmin remappingStaticTopic -t {MOVED} -b {}", broker_name(1)))?;
    let replicas = scene.replicas();
    replicas.expect(!is_remapped, Kind::Lost, format!("an empty broker has got the mapping of {MOVED}"));
    for topic in [OWN_TABLE, MOVED] {
        let is_created = replicas.call_master(sequence::send(topic, "", 9)).is_some_and(|it| it.is_success());
        replicas.expect(!is_created, Kind::Lost, format!("a send has created {topic} as an ordinary topic"));
    }
    // An operator's script can still create it.
    replicas.call_master(witness::create_topic(MOVED, 1));
    let leader = &mut scene.stage.brokers[1];
    let next = |response: Response| witness::next_offset(&response).filter(|next| *next > 0);
    let next = within(Duration::from_secs(5), || Ok(leader.call_master(witness::pull(MOVED, 0, 0)).and_then(next)))?;
    leader.expect(next.is_none(), Kind::Lost, format!("a consumer of {MOVED} skips a segment, to offset {next:?}"));
    Ok(())
}

/// Creates the static topic with a segment of one message at each of these broker names.
pub(super) fn create_moved(scene: &mut Scene<'_>, leaders: &[usize]) -> Result<()> {
    insist(scene, &format!("updateStaticTopic -t {MOVED} -qn 1 -b {}", broker_name(0)))?;
    for (number, leader) in (0..).zip(leaders.iter().copied()) {
        insist(scene, &format!("remappingStaticTopic -t {MOVED} -b {}", broker_name(leader)))?;
        scene.stage.brokers[leader].command(&sequence::send(MOVED, "", number))?;
    }
    Ok(())
}

/// The second broker name leads the static topic, and must deliver the messages of all its segments.
pub(super) fn check_moved(scene: &mut Scene<'_>, count: usize) -> Result<()> {
    let leader = &scene.stage.brokers[1];
    let found = leader.read(leader.master, MOVED)?.len();
    leader.expect(found >= count, Kind::Lost, format!("{MOVED} delivers {found} of {count} messages"));
    Ok(())
}

/// Leaves the queue at the second broker name, and its group at the first message.
fn move_and_reset(scene: &mut Scene<'_>) -> Result<()> {
    create_moved(scene, &[0, 1, 0, 1])?;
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
    // Go's client ignores that, and hashes over the route's queues.
    let go = Remoting::new(Vec::new(), Path::Port8080Legacy, None);
    let count = route_for(&go, scene, 0, SHARED_TABLE).map(|route| route.queue_datas.len());
    scene.replicas().expect(count == Some(2), Kind::Reordered, format!("Go hashes keys over {count:?} of 2 brokers"));
    run(scene, &format!("send {OWN_TABLE} value -k key -o key"))?;
    run(scene, &format!("mqadmin updateTopic -t {OWN_TABLE} -c {CLUSTER} -a +cleanup.policy=COMPACTION"))?;
    let neighbor = &mut scene.stage.brokers[1];
    let config = neighbor.call_master(Request::new(RequestCode::GET_TOPIC_CONFIG).field("topic", OWN_TABLE));
    let has_spread = config.is_some_and(|response| response.is_success());
    neighbor.expect(!has_spread, Kind::Reordered, format!("{OWN_TABLE} was created at another broker name"));
    Ok(())
}

fn route(scene: &Scene<'_>, name_server: usize, topic: &str) -> Option<TopicRouteData> {
    route_for(&scene.stage.brokers[1].witness.client, scene, name_server, topic)
}

fn route_for(client: &Remoting, scene: &Scene<'_>, name_server: usize, topic: &str) -> Option<TopicRouteData> {
    let (replicas, address) = (&scene.stage.brokers[1], scene.stage.name_servers[name_server].address());
    let request = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", topic);
    json::from_slice(&replicas.runtime.block_on(client.success(&address, request))?.body).ok()
}

fn about_offset(code: RequestCode) -> Request {
    Request::new(code).field("consumerGroup", witness::GROUP).field("topic", MOVED).field("queueId", "0")
}

fn insist(scene: &Scene<'_>, line: &str) -> Result<()> {
    until(&format!("{line} succeeds"), || Ok(run(scene, &format!("mqadmin {line}"))?.then_some(())))
}

/// Runs a command of the binary as the operator. Returns whether it has succeeded.
pub(super) fn run(scene: &Scene<'_>, line: &str) -> Result<bool> {
    let home = std::path::absolute(TOOLS_HOME)?;
    fs::create_dir_all(home.join("conf"))?;
    fs::write(home.join("conf/tools.yml"), format!("accessKey: {}\nsecretKey: {}\n", OPERATOR.0, OPERATOR.1))?;
    let mut command = Command::new(&scene.stage.binary);
    command.args(line.split(' ')).args(["-n", &scene.stage.load.name_servers.join(";")]);
    let output = command.env("ROCKETMQ_HOME", &home).env("TMPDIR", &home).output()?;
    scene.log(&format!("{line}: {} {}", output.status, String::from_utf8_lossy(&output.stderr).trim()));
    Ok(output.status.success())
}
