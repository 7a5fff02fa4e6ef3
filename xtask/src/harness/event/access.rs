//! Mishaps that concern the users of access control.

use std::fs;
use std::time::Duration;

use anyhow::Result;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::heartbeat::HeartbeatData;
use raptormq_remoting::Request;
use raptormq_testkit::peer::heartbeat_request;
use serde_json::json;

use super::{Scene, routing, topics};
use crate::harness::console::Console;
use crate::harness::oracle::Kind;
use crate::harness::topology::{APPLICATION, CLUSTER, Topology};
use crate::harness::workload::remoting::Remoting;
use crate::harness::workload::{Path, Workload};
use crate::harness::{until, within};

const PASSWORD: &str = "password of a former employee";

pub(super) fn with_users(topology: &mut Topology, _: &mut Workload) {
    (topology.has_access_control, topology.is_tiered) = (true, false);
}

pub(super) fn with_users_and_proxy(topology: &mut Topology, workload: &mut Workload) {
    with_users(topology, workload);
    routing::with_current_clients(topology, workload);
}

/// The master starts before its volume is mounted, and so has only the users of its settings.
pub(super) fn start_without_volume(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let (master, slave) = (scene.master, scene.slave());
    let store = scene.member(master).store();
    let unmounted = store.with_extension("unmounted");
    scene.member(master).stop()?;
    fs::rename(&store, &unmounted)?;
    scene.member(master).start()?;
    // The slave copies the users every ten seconds.
    scene.wait(12_000..14_000);
    let replicas = scene.replicas();
    let user = replicas.call(slave, Request::new(RequestCode::AUTH_GET_USER).field("username", APPLICATION.0));
    let has_user = user.is_some_and(|user| user.is_success() && !user.body.is_empty());
    replicas.expect(has_user, Kind::Metadata, "the slave has lost the application's user".to_owned());
    scene.member(master).kill()?;
    fs::remove_dir_all(&store)?;
    Ok(fs::rename(&unmounted, &store)?)
}

/// A new slave's file lacks the keys of access control. It would serve its master's messages to everybody.
pub(super) fn start_slave_without_keys(scene: &mut Scene<'_>) -> Result<()> {
    let slave = scene.slave();
    let node = scene.member(slave);
    node.stop()?;
    let keys = std::mem::take(&mut node.keys);
    node.keys = keys.lines().filter(|line| !line.starts_with("auth")).flat_map(|line| [line, "\n"]).collect();
    node.keys += &format!("storePathRootDir={}\n", node.home.join("other-store").display());
    // Otherwise the master could count its copy of a message.
    node.keys += &format!("haMasterAddress={}:1\n", node.host.address);
    let failure = node.start().err().map(|error| error.to_string());
    node.kill()?;
    node.keys = keys;
    let detail = format!("a slave's start without its group's access control must fail; it gave {failure:?}");
    scene.replicas().expect(
        failure.is_some_and(|it| it.contains("authenticationEnabled=false")),
        Kind::Metadata,
        detail,
    );
    scene.replicas().settle().map(drop)
}

/// The proxy and the console copy the users of one broker name. They must not stay with one that has lost them or missed
/// a deletion.
pub(super) fn miss_changes_of_users(scene: &mut Scene<'_>) -> Result<()> {
    (0..2).for_each(|broker| scene.allow(scene.crash(broker)));
    lose_users(scene)?;
    mistype_policy(scene);
    for (user, stale) in [("ann", 1), ("bob", 0)] {
        let create = create_user(user);
        scene.stage.brokers.iter_mut().try_for_each(|replicas| replicas.command(&create).map(drop))?;
        until("the proxy admits a new user", || Ok(is_admitted(scene, (user, PASSWORD)).filter(|it| *it)))?;
        let console = (stale == 1).then(|| Console::start(scene.stage, Some((user, PASSWORD)))).transpose()?;
        let (delete, current) = (about(RequestCode::AUTH_DELETE_USER, user), 1 - stale);
        scene.stage.brokers[stale].stop_all()?;
        let is_deleted = topics::run(scene, &format!("mqadmin deleteUser -c {CLUSTER} -u {user}"))?;
        scene.replicas().expect(!is_deleted, Kind::Misreported, "deleteUser misses a broker, but succeeds".to_owned());
        scene.stage.brokers[current].command(&delete)?;
        // An unknown user makes the proxy copy the users now. A rejection of the deleted one may come from the broker.
        expect_admission(scene, ("unknown", PASSWORD), false)?;
        expect_admission(scene, (user, PASSWORD), false)?;
        expect_logout(scene, console.as_ref())?;
        scene.stage.brokers[stale].settle()?;
        if stale == 0 {
            // The stale broker is the first by name.
            scene.proxy()?.stop()?;
            scene.proxy()?.start()?;
        } else {
            scene.stage.brokers[current].stop_all()?;
            // Only the stale broker has this user, so its admission shows that the proxy has copied from there.
            scene.stage.brokers[stale].command(&create_user("cat"))?;
            expect_admission(scene, ("cat", PASSWORD), true)?;
            expect_admission(scene, (user, PASSWORD), false)?;
            expect_logout(scene, console.as_ref())?;
            scene.stage.brokers[current].settle()?;
            expect_logout(scene, console.as_ref())?;
        }
        expect_admission(scene, APPLICATION, true)?;
        expect_admission(scene, (user, PASSWORD), false)?;
        scene.stage.brokers[stale].command(&delete)?;
    }
    Ok(())
}

/// The first broker returns without its users before the proxy has noticed its absence.
fn lose_users(scene: &mut Scene<'_>) -> Result<()> {
    expect_admission(scene, APPLICATION, true)?;
    scene.proxy()?.signal("STOP")?;
    scene.replicas().stop_all()?;
    fs::remove_file(scene.member(0).store().join("config/auth.json"))?;
    scene.replicas().settle()?;
    scene.proxy()?.signal("CONT")?;
    // The proxy copies the users every five seconds.
    scene.wait(6_000..7_000);
    expect_admission(scene, APPLICATION, true)?;
    for request in scene.stage.user_requests() {
        scene.replicas().command(&request)?;
    }
    // The proxy now has the second broker's users. It chooses again when it starts.
    scene.stage.brokers[1].stop_all()?;
    scene.stage.brokers[1].settle()?;
    scene.proxy()?.stop()?;
    scene.proxy()?.start()
}

/// A prefix ends at the first `*`, so this entry would allow every topic.
fn mistype_policy(scene: &mut Scene<'_>) {
    let subject = format!("User:{}", APPLICATION.0);
    let entry = json!({ "resource": "Topic:*test*", "actions": ["Pub"], "decision": "Allow" });
    let acl = json!({ "subject": subject, "policies": [{ "policyType": "Custom", "entries": [entry] }] });
    let request = Request::new(RequestCode::AUTH_UPDATE_ACL).field("subject", &subject).body(acl.to_string());
    let is_accepted = scene.replicas().call_master(request).is_some_and(|response| response.is_success());
    scene.replicas().expect(!is_accepted, Kind::Metadata, "an Allow for Topic:*test* is accepted".to_owned());
}

pub(super) fn create_user(user: &str) -> Request {
    about(RequestCode::AUTH_CREATE_USER, user).body(json!({ "password": PASSWORD }).to_string())
}

fn about(code: RequestCode, user: &str) -> Request {
    Request::new(code).field("username", user)
}

/// `None` if the proxy does not respond.
fn is_admitted(scene: &Scene<'_>, user: (&str, &str)) -> Option<bool> {
    let (client, address) = (Remoting::new(Vec::new(), Path::Port8080, Some(user)), scene.stage.load.proxy_address());
    let heartbeat = heartbeat_request(&HeartbeatData { client_id: user.0.to_owned(), ..Default::default() });
    Some(scene.stage.brokers[0].runtime.block_on(client.call(&address, heartbeat))?.is_success())
}

fn expect_admission(scene: &mut Scene<'_>, user: (&str, &str), expected: bool) -> Result<()> {
    let outcome = within(Duration::from_secs(20), || Ok(is_admitted(scene, user).filter(|it| *it == expected)))?;
    let detail = format!("the proxy {} {}", if expected { "rejects the user" } else { "admits the deleted" }, user.0);
    scene.replicas().expect(outcome.is_some(), Kind::Metadata, detail);
    Ok(())
}

fn expect_logout(scene: &mut Scene<'_>, console: Option<&Console>) -> Result<()> {
    let Some(console) = console else { return Ok(()) };
    let outcome = within(Duration::from_secs(30), || Ok((!console.is_logged_in()?).then_some(())))?;
    scene.replicas().expect(outcome.is_some(), Kind::Metadata, "the console admits a deleted user".to_owned());
    Ok(())
}
