//! A planned stop that leaves the group without a master: of the whole group, or of a member that the majority needs.
//!
//! No member takes over then, so the master writes its last records while a majority can still confirm them. Stopping
//! members wait until the master has released them.

use std::time::Duration;

use tokio::time::timeout;

use super::Node;
use crate::dledger::view::View;

/// The time for the host's last appends to reach a majority. It is longer than in a handover, because no client is
/// waiting.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(node: &Node) {
    loop {
        node.shared.view.until(|view| view.is_closing() && !view.is_drained).await;

        let drained = node.shared.view.run_while(View::is_closing, timeout(DRAIN_TIMEOUT, node.host.drain())).await;
        if let Some(Err(_)) = drained {
            tracing::warn!("no majority confirmed the last consumer offsets within {DRAIN_TIMEOUT:?}");
        }
        node.shared.change(|view| view.is_drained = drained.is_some());
    }
}
