//! Messages in the bucket are cold, however close to the end of the log they were.

use super::*;
use crate::flow_control::{configure, info};

#[tokio::test]
async fn a_group_over_its_threshold_gets_local_messages_but_no_archived_ones() {
    let (tiered, _) = Tiered::with_archived(3).await;
    let peer = &tiered.peer;
    tiered.send(3..4).await;
    configure(peer, "coldDataFlowControlEnable=true\ncgColdReadThreshold=1").await;
    peer.heartbeat("c", &[("push", &[("T", "*")])]).await;
    let pull = |offset| peer.try_pull(Pull { group: "push", ..Pull::new("T", offset) });
    assert_eq!(bodies(&pull(0).await)[0], "0");
    assert_eq!(pull(0).await.code, ResponseCode::SYSTEM_BUSY);
    assert_eq!(bodies(&pull(3).await), ["3"]);

    assert_eq!(names(&pop(peer, long_pop(1)).await), "0");
    assert_eq!(names(&pop(peer, wanted(1)).await), "");
    assert!(info(peer).await["runtimeTable"]["g"]["coldAcc"].as_u64().unwrap() > 0);
    configure(peer, "coldDataFlowControlEnable=false").await;
    assert_eq!(names(&pop(peer, long_pop(1)).await), "1");
}
