//! A persistent MQTT session at each broker name, with the requests of Apache's gateway.
//!
//! The device reconnects every few seconds and continues at its stored offset. It must get every message. Another LMQ
//! is idle until the end, and must continue at its offset even if it has expired and was removed meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;

use super::oracle::Kind;
use super::replicas::Replicas;
use super::sequence::{self, Sequence};
use super::workload::remoting::{Remoting, decode, offset};
use super::{until, witness};

pub(super) const TOPIC: &str = "home";
pub(super) const KEYS: &str = "enableLmq=true\nenableMultiDispatch=true\n";
const BUSY_LMQ: &str = "%LMQ%home%lamp%";
const IDLE_LMQ: &str = "%LMQ%home%door%";
const GROUP: &str = "%LMQ%GID@@@device";
const PULLS_PER_CONNECTION: usize = 10;
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Session {
    sequence: Arc<Sequence>,
    received: Arc<Mutex<BTreeSet<u64>>>,
}

pub(super) fn publish_to_idle_lmq() -> Request {
    sequence::send(TOPIC, &dispatch_to(IDLE_LMQ), 0)
}

fn dispatch_to(lmq: &str) -> String {
    format!("INNER_MULTI_DISPATCH\u{1}{lmq}\u{2}")
}

fn about(code: RequestCode, lmq: &str) -> Request {
    Request::new(code).field("topic", lmq).field("consumerGroup", GROUP).field("queueId", "0")
}

impl Session {
    /// Starts the publisher and the device on the current runtime.
    pub(super) fn start(replicas: &Replicas) -> Session {
        let sequence = Sequence::start(TOPIC, std::slice::from_ref(replicas), |_| dispatch_to(BUSY_LMQ));
        let session = Session { sequence, received: Arc::default() };
        let addresses: Vec<_> = replicas.members.iter().map(|member| member.address()).collect();
        let (client, received) = (replicas.witness.client.clone(), session.received.clone());
        tokio::spawn(async move {
            for address in addresses.iter().cycle() {
                connect(&client, address, &received).await;
                client.call(address, Request::new(RequestCode::CLEAN_EXPIRED_CONSUMEQUEUE)).await;
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        });
        session
    }

    pub(super) fn check(&self, replicas: &mut Replicas) -> Result<()> {
        let acknowledged = self.sequence.finish()?;
        let has_last = || acknowledged.last().is_none_or(|last| self.received.lock().contains(last));
        until("the device has its last message", || Ok(has_last().then_some(())))?;
        let has_gaps = replicas.witness.record.lock().has_gaps;
        let lost: Vec<_> = acknowledged.iter().filter(|number| !self.received.lock().contains(number)).collect();
        replicas.expect(lost.is_empty() || has_gaps, Kind::Lost, format!("the device has missed {lost:?}"));

        replicas.command(&publish_to_idle_lmq())?;
        let end = offset(&replicas.command(&about(RequestCode::GET_MAX_OFFSET, IDLE_LMQ))?).context("no offset")?;
        replicas.expect(end > 1, Kind::Lost, format!("{IDLE_LMQ} has reused an offset"));
        Ok(())
    }
}

/// One connection of the device, which ends early if a request fails.
async fn connect(client: &Remoting, address: &str, received: &Mutex<BTreeSet<u64>>) -> Option<()> {
    let stored = client.call(address, about(RequestCode::QUERY_CONSUMER_OFFSET, BUSY_LMQ)).await?;
    let mut next = offset(&stored).unwrap_or(0).max(0);
    for _ in 0..PULLS_PER_CONNECTION {
        let response = client.call(address, witness::pull(BUSY_LMQ, next, 300)).await?;
        let numbers =
            decode(&response)?.into_iter().filter_map(|it| str::from_utf8(&it.body).ok()?.parse::<u64>().ok());
        received.lock().extend(numbers);
        next = witness::next_offset(&response)?;
        let commit = about(RequestCode::UPDATE_CONSUMER_OFFSET, BUSY_LMQ).field("commitOffset", &next.to_string());
        client.success(address, commit).await?;
    }
    Some(())
}
