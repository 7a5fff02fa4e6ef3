//! When the state of a message needs the checkpoints in the log.

use super::*;

#[tokio::test]
async fn checkpoints_are_searched_only_for_a_group_that_may_have_popped() {
    let mut popper = Popper::new(1, |_| ()).await;
    popper.pop(1).await;
    popper.peer.heartbeat("client", &[("h", &[("T", "*")])]).await;
    popper.restart().await;
    popper.call(RequestCode::UPDATE_CONSUMER_OFFSET, "consumerGroup=h topic=T queueId=0 commitOffset=1").await;
    // From now on, a search fails at its first read.
    std::fs::write(popper.rig.store_path(&format!("consumequeue/{TIMER}/0/{:020}", 0)), "").unwrap();

    for (group, is_searched) in [("g", true), ("h", false)] {
        let request = Request::new(RequestCode::QUERY_MESSAGE_STATE).field("topic", "T").field("offset", "0");
        let response = popper.peer.call(request.field("group", group)).await;
        assert_eq!(response.is_success(), !is_searched, "{group}: {response:?}");
    }
}
