//! The order in which one pass reads a topic's queues and its retry queues.
//!
//! Ordinarily a pass starts at a pseudo-random queue. In a priority topic it starts at the highest priority, except in
//! the share of passes that the group's `priority.factor` leaves to the ordinary order, so that no level starves.

use std::cmp::Reverse;
use std::sync::Arc;

use raptormq_config::BrokerConfig;
use raptormq_protocol::attributes;
use raptormq_store::Queue;

use super::request::Allowed;

impl Allowed {
    /// Sorts the queues of a priority topic.
    #[cold]
    pub(super) fn prioritize(&mut self, config: &BrokerConfig) {
        self.priority_percent = attributes::priority_factor(&self.group);
        for queues in [Arc::make_mut(&mut self.queues), &mut self.retries] {
            if config.priority_order_asc {
                queues.sort_by_key(|queue| Reverse(queue.queue_id));
            } else {
                queues.sort_by_key(|queue| queue.queue_id);
            }
        }
    }

    /// The queues for the broker's pass with this number, and whether they are in the order of priority.
    #[inline]
    pub(super) fn reading_order(&self, number: u32, config: &BrokerConfig) -> ([&[Arc<Queue>]; 4], bool) {
        // Scatter the numbers, or groups that pop alternately would each always start at the same queues.
        let scattered = number.wrapping_mul(0x9E37_79B9) >> 8;
        let retry_draw = scattered % 100;
        let priority_draw = (number.wrapping_mul(0x6A09_E667) >> 8) % 100;

        let is_by_priority = priority_draw < self.priority_percent;
        let start = if is_by_priority { 0 } else { scattered as usize / 100 };
        let retry_percent = if is_by_priority {
            config.pop_from_retry_probability_for_priority
        } else {
            config.pop_from_retry_probability
        };

        let [first, second] = rotated(&self.queues, start);
        let [first_retries, second_retries] = rotated(&self.retries, start);
        let order = if retry_draw < retry_percent {
            [first_retries, second_retries, first, second]
        } else {
            [first, second, first_retries, second_retries]
        };
        (order, is_by_priority)
    }
}

/// The queues from the index `start` on, which wraps around, and then those before it.
fn rotated(queues: &[Arc<Queue>], start: usize) -> [&[Arc<Queue>]; 2] {
    let (before, from) = queues.split_at(start.checked_rem(queues.len()).unwrap_or(0));
    [from, before]
}
