//! A master and its standby that an earlier release has switched, so that neither has its configured role.

use std::path::Path;
use std::sync::Arc;

use raptormq_broker::RunningBroker;
use raptormq_config::{Environment, NamesrvSettings};
use raptormq_namesrv::RunningNamesrv;
use raptormq_store::{Clock as _, SystemClock};
use raptormq_testkit::{Peer, until};

use super::brokers::members;
use super::fixtures::fixtures_from;
use super::{Home, MINUTE_MS, assert_recorded_response, broker_settings, check_store, request};

const FIRST_WITH_STANDBY: u32 = 6;

#[tokio::test]
async fn switched_sides_that_a_release_stopped_keep_their_roles() {
    assert_every_release_resumes("standby-stopped").await;
}

#[tokio::test]
async fn switched_sides_of_a_release_that_were_killed_keep_their_roles() {
    assert_every_release_resumes("standby-killed").await;
}

async fn assert_every_release_resumes(case: &str) {
    for fixture in fixtures_from(FIRST_WITH_STANDBY, case) {
        println!("{fixture}");
        let home = Home::copy_of(fixture);
        let states = &home.recording["states"];
        let directories: Vec<_> = members(&home).collect();
        let east = start_namesrv(&directories[0]);
        let west = start_namesrv(&directories[1]);

        // The standby is asked while it is alone, so that it cannot have learned its state from the other side.
        let (standby_broker, standby) = start_broker(&home, &directories[0], &east, &west);
        assert_recorded_response(&standby.call(request(&states[0]["request"])).await, &states[0]);
        let (master_broker, master) = start_broker(&home, &directories[1], &west, &east);
        assert_recorded_response(&master.call(request(&states[1]["request"])).await, &states[1]);

        until("the promoted broker serves", async || master.runtime().await["brokerActive"] == "true").await;
        master.send("Orders", 0, "after the upgrade").await;
        let pulled = master.pull("Orders", 0, 0).await;
        assert_eq!(pulled.texts(), ["before the switch", "after the switch", "after the upgrade"]);
        until("the standby has the new message", async || standby.max_offset("Orders", 0).await == 3).await;
        assert!(!standby.try_send("Orders", "rejected").await.is_success());

        standby_broker.shutdown().await;
        master_broker.shutdown().await;
        east.shutdown().await;
        west.shutdown().await;
        for directory in &directories {
            check_store(directory);
        }
    }
}

/// The recording has no name servers, so this one starts empty.
fn start_namesrv(directory: &Path) -> RunningNamesrv {
    let home = directory.to_str().unwrap().to_owned();
    let mut settings = NamesrvSettings::new(&Environment { home, ..Environment::default() });
    settings.server.listen_port = 0;
    raptormq_namesrv::start(settings, Arc::new(|| SystemClock.now_ms())).unwrap()
}

fn start_broker(home: &Home, directory: &Path, own: &RunningNamesrv, peer: &RunningNamesrv) -> (RunningBroker, Peer) {
    let mut settings = broker_settings(directory);
    settings.broker.namesrv_addr = format!("127.0.0.1:{}", own.local_addr().port());
    settings.broker.peer_namesrv_addr = format!("127.0.0.1:{}", peer.local_addr().port());
    home.start(settings, MINUTE_MS)
}
