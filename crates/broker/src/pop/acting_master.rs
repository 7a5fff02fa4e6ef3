//! Pops at a slave that acts for its master (`enableSlaveActingMaster`).
//!
//! Its log is a copy of the master's and must stay one, so checkpoints stay in memory and there are no retry topics to
//! write to. A message without an ack is popped again from its own queue, and the stored offset stays before it. The
//! returning master adopts the stored offsets and redelivers everything after them.

use std::time::Duration;

use super::PopTerm;
use super::cursor::State;

/// The interval between steps, and so the lag of the stored offsets behind the acks.
pub(crate) const STEP_INTERVAL: Duration = Duration::from_millis(200);

/// Advances the stored offsets to the first messages without an ack.
pub(crate) fn store_offsets(pops: &PopTerm) {
    for cursor in pops.active.take() {
        if let Some(settled) = cursor.with(State::settle_in_memory) {
            cursor.commit(&pops.core.offsets, settled, pops.core.now_ms());
        }
    }
}
