//! Tells a connection that has died without a word from one on which a single answer is late.

use std::time::Duration;

use tokio::time::Instant;

/// A shorter silence says nothing about the connection, however impatient a caller is. A call of a second is enough,
/// though its request is written a moment after it began.
const SILENCE_MIN: Duration = Duration::from_millis(750);

/// What is known of the server's signs of life.
#[derive(Default)]
pub(super) struct Silence {
    heard_at: Option<Instant>,
    /// When a request was first written since: the time that one waited here is not the server's.
    asked_at: Option<Instant>,
    /// When the first call began that has timed out with nothing heard since.
    since: Option<Instant>,
}

impl Silence {
    /// The server has sent something, or taken bytes that had to wait.
    pub(super) fn heard(&mut self, now: Instant) {
        *self = Silence { heard_at: Some(now), ..Silence::default() };
    }

    /// Something is handed to the socket.
    pub(super) fn asked(&mut self, now: impl FnOnce() -> Instant) {
        self.asked_at.get_or_insert_with(now);
    }

    /// A call has timed out. Returns how long the connection has been silent, if that means that it is dead.
    pub(super) fn timed_out(&mut self, began: Instant, now: Instant) -> Option<Duration> {
        if self.heard_at.is_some_and(|heard_at| heard_at > began) {
            return None;
        }
        let began = self.asked_at.map_or(began, |asked_at| asked_at.max(began));
        let since = *self.since.insert(self.since.map_or(began, |since| since.min(began)));
        Some(now - since).filter(|silence| *silence >= SILENCE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_calls_add_up_until_something_is_heard() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut silence = Silence::default();
        assert_eq!(silence.timed_out(at(0), at(600)), None);
        silence.heard(at(700));
        assert_eq!(silence.timed_out(at(0), at(3000)), None);
        assert_eq!(silence.timed_out(at(3000), at(3600)), None);
        assert_eq!(silence.timed_out(at(3600), at(4200)), Some(Duration::from_millis(1200)));
    }

    #[test]
    fn a_request_that_was_written_late_says_nothing_about_the_server() {
        let (began, mut silence) = (Instant::now(), Silence::default());
        let written = began + 3 * SILENCE_MIN;
        silence.asked(|| written);
        assert_eq!(silence.timed_out(began, written), None);
        assert_eq!(silence.timed_out(written, written + SILENCE_MIN), Some(SILENCE_MIN));
    }
}
