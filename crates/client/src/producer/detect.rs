//! Probes unreachable brokers until they respond again.
//!
//! Java: `latency/LatencyFaultToleranceImpl.java` (`detectByOneRound`), and the detector of `DefaultMQProducerImpl`.

use std::sync::Weak;
use std::time::Duration;

use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::GetMaxOffsetRequestHeader;
use raptormq_remoting::Request;
use tokio::time::Instant;

use super::Shared;
use crate::join::join_all;

/// The interval between probes of a broker (Java: `detectInterval`).
const INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a probe (Java: `detectTimeout`).
const TIMEOUT: Duration = Duration::from_millis(200);

/// Probes until the producer is dropped.
pub(super) async fn run(producer: Weak<Shared>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(shared) = producer.upgrade() else { return };
        let Some(faults) = &shared.faults else { return };
        let due = faults.due(INTERVAL, Instant::now());
        let probe = |broker: String| {
            let shared = &shared;
            async move {
                if responds(shared, &broker).await {
                    faults.reached(&broker, Instant::now());
                }
            }
        };
        join_all(due.into_iter().map(probe)).await;
    }
}

/// Whether a broker responds to a max offset query. The response itself is ignored.
async fn responds(shared: &Shared, broker: &str) -> bool {
    let Some((topic, address)) = shared.client.master_of(broker) else { return false };
    let header = GetMaxOffsetRequestHeader { topic: &topic, queue_id: 0, ..GetMaxOffsetRequestHeader::default() };
    let request = Request::new(RequestCode::GET_MAX_OFFSET).header(&header);
    shared.client.remoting().call(&address, request, TIMEOUT).await.is_ok()
}
