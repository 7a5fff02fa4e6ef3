//! The log positions of the other members. Heartbeats do not carry them, because they change with every message.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::Node;
use super::calls::Call;
use crate::dledger::election::Ballot;
use crate::{MemberId, Position};

/// The polling interval while a member catches up.
const POLL: Duration = Duration::from_millis(5);
/// How long a member may take to respond, or to catch up, and still count as current.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// The last known position of each member's log.
pub(super) type Positions = BTreeMap<MemberId, Position>;

/// Updates the positions of those members that respond in time. Returns whether any has changed.
pub(super) async fn update(node: &Node, ids: &[MemberId], positions: &mut Positions) -> bool {
    let logs = join_all(ids.iter().map(|id| timeout(CATCH_UP_TIMEOUT, position(node, *id)))).await;

    let before = positions.clone();
    for (id, log) in ids.iter().zip(logs) {
        if let Ok(Some(log)) = log {
            positions.insert(*id, log);
        }
    }
    *positions != before
}

/// Waits until enough of `ids` have reached `log`. Returns false if too many are down.
pub(super) async fn reached_by(
    node: &Node,
    ids: &[MemberId],
    log: Position,
    is_enough: impl Fn(&[MemberId]) -> bool,
) -> bool {
    let mut waiting: FuturesUnordered<_> = ids.iter().map(|id| reached(node, *id, log)).collect();
    let mut holders = Vec::new();
    while let Some(holder) = waiting.next().await {
        if let Some(id) = holder {
            holders.push(id);
        }
        if is_enough(&holders) {
            return true;
        }
    }
    false
}

async fn reached(node: &Node, id: MemberId, log: Position) -> Option<MemberId> {
    while position(node, id).await? < log {
        sleep(POLL).await;
    }
    Some(id)
}

async fn position(node: &Node, id: MemberId) -> Option<Position> {
    let ballot: Ballot = node.shared.request(id, Call::Look).await.ok()?;
    Some(ballot.log)
}
