//! Unacknowledged messages in the lag: their number and their age.

use raptormq_protocol::body::{ConsumeStats, QueryConsumeTimeSpanBody};
use raptormq_protocol::json;

use super::*;
use crate::metrics;

impl Popper {
    /// The messages in flight and the age of the oldest unconsumed message, on which metrics and tools must agree.
    async fn in_flight_and_age(&self) -> (i64, i64) {
        let page = metrics::get(&self.rig, "/metrics").1;
        let value = |name: &str| -> i64 {
            let labels = [r#"topic="T""#, r#"is_retry="false""#];
            let line =
                page.lines().find(|line| line.starts_with(name) && labels.iter().all(|part| line.contains(part)));
            line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
        };
        let found = (value("rocketmq_consumer_inflight_messages"), value("rocketmq_consumer_lag_latency"));
        let stats = self.call(RequestCode::GET_CONSUME_STATS, "consumerGroup=g topic=T countUnacked=true").await;
        let stats: ConsumeStats = json::from_slice(&stats.body).unwrap();
        let in_flight = stats.offset_table.values().map(|queue| queue.pull_offset - queue.consumer_offset).sum();
        let spans = self.call(RequestCode::QUERY_CONSUME_TIME_SPAN, "group=g topic=T").await;
        let spans: QueryConsumeTimeSpanBody = json::from_slice(&spans.body).unwrap();
        assert_eq!((in_flight, spans.consume_time_span_set.iter().map(|span| span.delay_time).max().unwrap()), found);
        found
    }
}

#[tokio::test]
async fn a_message_that_hangs_shows_its_own_age_while_later_ones_are_acknowledged() {
    let popper = Popper::new(1, metrics::serve).await;
    let hanging = popper.pop(1).await.remove(0);
    popper.clock.advance(4000);
    // Its checkpoint is in the log now.
    popper.stored(1).await;
    popper.peer.try_send("T", "later").await;
    let later = popper.pop(1).await.remove(0);
    assert_eq!(popper.in_flight_and_age().await, (2, 4000));
    popper.ack(&later).await;
    popper.ack(&later).await;
    assert_eq!(popper.in_flight_and_age().await, (1, 4000));
    let hanging = popper.change(&hanging, DAY_MS).await;
    assert_eq!(popper.in_flight_and_age().await, (1, 4000));
    popper.ack(&hanging).await;
    assert_eq!(popper.in_flight_and_age().await, (0, 0));
}

#[tokio::test]
async fn a_fifo_message_is_in_flight_until_its_ack() {
    let popper = Popper::new(1, metrics::serve).await;
    popper.clock.advance(3000);
    popper.peer.try_send("T", "later").await;
    let got = pop(&popper.peer, PopMessageRequestHeader { order: true, ..wanted(2) }).await;
    popper.clock.advance(1000);
    assert_eq!(popper.in_flight_and_age().await, (2, 4000));
    popper.ack(&got[0]).await;
    assert_eq!(popper.in_flight_and_age().await, (1, 1000));
}

#[tokio::test]
async fn a_revived_message_leaves_the_lag_of_its_queue() {
    let popper = Popper::new(1, metrics::serve).await;
    popper.pop(1).await;
    popper.clock.advance(INVISIBLE_MS + 3000);
    let has_retry = async || {
        popper.clock.advance(100);
        popper.end_of(RETRY).await == 1
    };
    until("the message is revived", has_retry).await;
    assert_eq!(popper.in_flight_and_age().await, (0, 0));
}

#[tokio::test]
async fn a_dead_letter_from_a_pop_retry_topic_counts_for_its_origin() {
    let popper = Popper::new(1, metrics::serve).await;
    popper.pop(1).await;
    assert_eq!(names(&popper.after(INVISIBLE_MS).await), "0");
    let retries = popper.peer.try_pull(Pull::new(RETRY, 0)).await;
    let log_offset = raptormq_protocol::message::record::RecordView::parse(&retries.body).unwrap().log_offset;
    popper.call(RequestCode::CONSUMER_SEND_MSG_BACK, &format!("group=g offset={log_offset} delayLevel=-1")).await;
    let page = metrics::get(&popper.rig, "/metrics").1;
    let line = page.lines().find(|line| line.starts_with("rocketmq_send_to_dlq_messages_total")).unwrap();
    assert!(line.contains(r#"topic="T""#), "{line}");
}

#[tokio::test]
async fn a_message_that_fails_after_it_was_skipped_is_no_lag() {
    let popper = Popper::new(1, metrics::serve).await;
    let skipped = popper.pop(1).await.remove(0);
    popper.call(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET, "group=g topic=T timestamp=-1 isForce=true").await;
    popper.change(&skipped, INVISIBLE_MS).await;
    assert_eq!(popper.in_flight_and_age().await, (0, 0));
}
