//! Settings that are changed while the broker runs.

use raptormq_config::BrokerRole;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::Request;

use crate::support::*;

/// Changes settings, and returns the remark.
async fn set(peer: &Peer, text: &'static str) -> String {
    let response = peer.call(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(text)).await;
    assert_eq!(response.code, ResponseCode::SUCCESS, "{text}: {:?}", response.remark);
    response.remark.unwrap_or_default()
}

#[tokio::test]
async fn role_replicas_and_limits_take_effect_at_once() {
    let rig = Rig::with(|settings| settings.store.broker_role = BrokerRole::SyncMaster);
    let peer = rig.peer();
    for (change, code) in [
        ("brokerRole=ASYNC_MASTER", ResponseCode::SUCCESS),
        ("brokerRole=SYNC_MASTER", ResponseCode::SLAVE_NOT_AVAILABLE),
        ("inSyncReplicas=1", ResponseCode::SUCCESS),
        ("maxMessageSize=4", ResponseCode::MESSAGE_ILLEGAL),
        ("maxMessageSize=5\nmaxTransferCountOnMessageInMemory=2", ResponseCode::SUCCESS),
    ] {
        assert_eq!(
            set(&peer, change).await,
            "the change lasts only until the next start: there is no config file (-c)"
        );
        let response = peer.try_send("T", "12345").await;
        assert_eq!(response.code, code, "{change}");
        let names_key = response.remark.is_some_and(|remark| remark.contains("inSyncReplicas=1"));
        assert_eq!(names_key, code == ResponseCode::SLAVE_NOT_AVAILABLE, "{change}");
    }
    assert_eq!(bodies(&peer.try_pull(Pull::new("T", 0)).await).len(), 2);
    // mqadmin changes one key at a time.
    assert!(set(&peer, "brokerId=1").await.ends_with("; brokerId takes effect with brokerRole=SLAVE"));
    for (change, is_active) in [("brokerRole=SLAVE", "false"), ("brokerRole=ASYNC_MASTER", "true")] {
        set(&peer, change).await;
        until(change, async || peer.runtime().await["brokerActive"] == is_active).await;
    }
}

#[tokio::test]
async fn a_change_applies_without_a_writable_file_and_shows_no_secret() {
    let rig = Rig::with(|settings| {
        settings.broker.broker_config_path = settings.store.store_path_root_dir.clone();
        settings.store.ha_shared_secret = "not-for-everybody".to_owned();
    });
    let peer = rig.peer();
    assert!(set(&peer, "fileReservedTime=31").await.contains("only until the next start: cannot write"));
    let shown = peer.call(Request::new(RequestCode::GET_BROKER_CONFIG)).await.body;
    let shown = String::from_utf8_lossy(&shown);
    assert!(shown.contains("\nfileReservedTime=31\n") && !shown.contains("not-for-everybody"), "{shown}");
}
