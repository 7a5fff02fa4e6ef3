//! Trimming: the [head](super::wheel) moves past finished and [void](super::carry) entries, so that the next flush
//! releases their part of both logs.

use std::io;

use super::Timer;

impl Timer {
    /// Moves the head through at most one span. Returns whether there was work to do.
    pub(super) fn trim(&self) -> io::Result<bool> {
        let mut state = self.state.lock();
        if state.is_slot_ending {
            return Ok(false);
        }
        let carried_to = state.carried_to;
        let Some(span) = state.wheel.span_to_trim(carried_to) else { return Ok(false) };
        let block = state.log.block(span.positions.clone());
        drop(state);
        let entries = span.read(block)?;
        let state = &mut *self.state.lock();
        for (position, entry) in entries {
            let is_in_slot = state.is_in_slot(position, &entry);
            if is_in_slot && entry.log_offset >= carried_to {
                state.wheel.set_head(position, &entry);
                break;
            }
            state.wheel.pass(position);
            if is_in_slot {
                state.wheel.cut(&entry);
                state.uncount(&[entry]);
                if state.wheel.last_of(entry.slot_ms) == position {
                    state.remove_slot(entry.slot_ms);
                }
            }
        }
        Ok(true)
    }
}
