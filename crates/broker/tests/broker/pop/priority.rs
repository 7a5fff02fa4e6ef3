//! Priority topics: the order of pops, and the ways to keep low priorities and retries from starving.

use super::waiting::patient;
use super::*;

/// A broker whose topic T has four priorities.
async fn with_priorities(change: impl FnOnce(&mut BrokerSettings)) -> Popper {
    let popper = Popper::new(0, change).await;
    let topic = "topic=T readQueueNums=4 writeQueueNums=4 perm=6 attributes=+message.type=PRIORITY";
    popper.call(RequestCode::UPDATE_AND_CREATE_TOPIC, topic).await;
    popper
}

impl Popper {
    /// Sends a message with each priority, which is also its body.
    async fn send_priorities(&self, priorities: impl IntoIterator<Item = i32>) {
        for priority in priorities.into_iter().map(|priority| priority.to_string()) {
            let message = Message::new("T").property("_SYS_MSG_PRIORITY_", &priority);
            assert!(self.peer.call(message.request(&priority)).await.is_success());
        }
    }

    /// Pops single messages while new ones of the highest priority keep arriving.
    async fn pop_under_load(&self, count: usize) -> String {
        let mut all = Vec::new();
        for _ in 0..count {
            self.send_priorities([3]).await;
            let got = self.pop(1).await.remove(0);
            self.ack(&got).await;
            all.push(got);
        }
        in_order(&all)
    }

    async fn wait_for_retries(&self, queue_id: i32, count: i64) {
        repeat_until("the retries are stored", async || {
            self.clock.advance(1000);
            offset(&self.call(RequestCode::GET_MAX_OFFSET, &format!("topic={RETRY} queueId={queue_id}")).await) == count
        })
        .await;
    }
}

fn in_order(all: &[PoppedMessage]) -> String {
    all.iter().map(|got| &*got.body).collect()
}

/// The first order was recorded from RocketMQ 5.5.1.
#[tokio::test]
async fn higher_priorities_are_popped_first() {
    for (is_ascending, expected) in [(true, "39210"), (false, "01239")] {
        let popper = with_priorities(|settings| settings.broker.priority_order_asc = is_ascending).await;
        popper.send_priorities([0, 3, 1, 9, 2]).await;
        assert_eq!(in_order(&[popper.pop(3).await, popper.pop(1).await, popper.pop(32).await].concat()), expected);
    }
}

#[tokio::test]
async fn a_lower_priority_does_not_fill_a_response_that_a_size_limit_has_cut() {
    let popper = with_priorities(|settings| settings.store.max_transfer_bytes_on_message_in_memory = 1).await;
    popper.send_priorities([0, 3, 3]).await;
    assert_eq!(in_order(&[popper.pop(32).await, popper.pop(32).await].concat()), "330");
}

#[tokio::test]
async fn a_lower_priority_waits_while_a_higher_one_skips_messages() {
    let popper = with_priorities(|settings| settings.store.max_filter_message_size = 20).await;
    popper.send_priorities([3; 70]).await;
    for priority in ["0", "3"] {
        let message = Message::new("T").property("_SYS_MSG_PRIORITY_", priority).property("TAGS", "B");
        assert!(popper.peer.call(message.request(priority)).await.is_success());
    }
    let header = PopMessageRequestHeader { exp: Some("B"), ..patient(32) };
    assert_eq!(in_order(&pop(&popper.peer, header).await), "30");
}

#[tokio::test]
async fn a_priority_factor_lets_low_priorities_and_retries_through() {
    let popper = with_priorities(|_| ()).await;
    popper.send_priorities([1]).await;
    popper.pop(1).await;
    popper.wait_for_retries(0, 1).await;
    popper.send_priorities([0]).await;
    assert_eq!(popper.pop_under_load(50).await, "3".repeat(50));

    let group = r#"{"groupName":"g","attributes":{"+priority.factor":"70"}}"#;
    let request = Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(group.as_bytes().to_vec());
    assert!(popper.peer.call(request).await.is_success());
    let got = popper.pop_under_load(100).await;
    assert!(got.contains('0') && got.contains('1'), "{got}");
}

#[tokio::test]
async fn a_share_of_the_pops_can_read_retries_first() {
    let popper = with_priorities(|settings| settings.broker.pop_from_retry_probability_for_priority = 20).await;
    popper.send_priorities([1]).await;
    popper.pop(1).await;
    popper.wait_for_retries(0, 1).await;
    assert!(popper.pop_under_load(20).await.contains('1'));
}

#[tokio::test]
async fn separate_retry_queues_keep_priorities_across_retries_and_a_restart() {
    let mut popper = with_priorities(|settings| settings.broker.use_separate_retry_queue = true).await;
    for priority in [0, 1, 3] {
        popper.send_priorities([priority]).await;
        popper.pop(1).await;
    }
    for priority in [0, 1, 3] {
        popper.wait_for_retries(priority, 1).await;
    }
    assert_eq!(in_order(&popper.pop(32).await), "310");
    popper.restart().await;
    let again = popper.after(INVISIBLE_MS).await;
    assert_eq!(again.iter().map(|got| (&*got.body, got.queue_id)).collect::<Vec<_>>(), [("3", 3), ("1", 1), ("0", 0)]);
}

#[tokio::test]
async fn a_pop_without_a_poll_time_skips_filtered_messages_of_a_higher_priority() {
    let popper = with_priorities(|settings| settings.store.max_filter_message_size = 20).await;
    let message = Message::new("T").property("_SYS_MSG_PRIORITY_", "0").property("TAGS", "B");
    assert!(popper.peer.call(message.request("0")).await.is_success());

    // More messages arrive between two pops than one pass skips.
    raptormq_testkit::until("the lowest priority is delivered", async || {
        popper.send_priorities([3; 70]).await;
        let header = PopMessageRequestHeader { exp: Some("B"), ..wanted(32) };
        in_order(&pop(&popper.peer, header).await) == "0"
    })
    .await;
}
