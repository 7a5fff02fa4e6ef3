//! When a controller leaves the lead to one that hears more brokers. Time is a parameter.

use std::time::Duration;

use raptormq_config::backoff::Backoff;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// For how long another controller must have heard more groups. A broker stops counting after half of its timeout, so by
/// default the leader steps down before it leaves a group without a master.
const GROUP_DELAY: Backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(64) };
/// The same if it has only heard more brokers.
const BROKER_DELAY: Backoff = Backoff { min: Duration::from_secs(4), max: Duration::from_secs(256) };
/// A broker with a lossy link is heard by each controller in turn. So each step down doubles the delays, until there has
/// been none for this period.
const CALM_PERIOD: Duration = Duration::from_secs(600);

/// How many brokers a controller hears. A greater value makes a better leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Hearing {
    /// The broker groups in which it hears a replica that could be the master.
    pub group_count: usize,
    pub broker_count: usize,
}

#[derive(Default)]
pub(super) struct Deference {
    /// Since when another controller has heard more groups, and more at all.
    outheard_since: [Option<Instant>; 2],
    is_yielding: bool,
    step_down_count: u32,
    stepped_down_at: Option<Instant>,
}

impl Deference {
    /// Returns whether this controller must not lead.
    pub(super) fn review(&mut self, own: Hearing, best: Hearing, now: Instant) -> bool {
        if self.stepped_down_at.take_if(|at| now >= *at + CALM_PERIOD).is_some() {
            self.step_down_count = 0;
        }
        self.is_yielding &= best > own;
        let rules = [(best.group_count > own.group_count, GROUP_DELAY), (best > own, BROKER_DELAY)];
        for (since, (is_outheard, delay)) in self.outheard_since.iter_mut().zip(rules) {
            *since = is_outheard.then(|| since.unwrap_or(now));
            self.is_yielding |= since.is_some_and(|since| now >= since + delay.nth(self.step_down_count));
        }
        self.is_yielding
    }

    pub(super) fn is_outheard(&self) -> bool {
        self.outheard_since[1].is_some()
    }

    pub(super) fn note_step_down(&mut self, now: Instant) {
        (self.step_down_count, self.stepped_down_at) = (self.step_down_count.saturating_add(1), Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_group_is_urgent_and_each_step_down_doubles_the_delay() {
        let (mut deference, mut now) = (Deference::default(), Instant::now());
        let best = Hearing { group_count: 2, broker_count: 4 };
        let mut seconds_until_it_yields = |own| {
            deference.review(best, best, now);
            let began = now;
            while !deference.review(own, best, now) {
                now += Duration::from_secs(1);
            }
            deference.note_step_down(now);
            assert!(deference.review(own, best, now), "it must not stand again at once");
            (now - began).as_secs()
        };
        let [group, broker] = [1, 2].map(|group_count| Hearing { group_count, broker_count: 3 });
        assert_eq!([group, broker, broker].map(&mut seconds_until_it_yields), [1, 8, 16]);
    }
}
