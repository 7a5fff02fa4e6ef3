//! The log of rejected logins and requests, which every server writes in the same form and with the same limits.

use std::fmt::{self, Display, Write as _};
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::audit::{self, Action, Event};

/// How long a line counts against the limits.
const PERIOD: Duration = Duration::from_secs(10);
/// Lines per period: for one request type of a user at a client address, for that user there, for a client address, for
/// a peer (which may be a load balancer), and in total. Each limit leaves capacity for others under the next one.
const LINES_MAX: [usize; 5] = [1, 3, 10, 20, 50];
const NAME_BYTES_MAX: usize = 128;
const REASON_BYTES_MAX: usize = 500;

/// Logs who was rejected, for what and why. A flood can neither fill the log nor hide other clients.
#[derive(Debug, Default)]
pub struct RejectionLog {
    state: Mutex<State>,
    /// The kind of server, if the lines also go to the audit log.
    audited_as: Option<&'static str>,
}

/// A log whose lines also go to the audit log, as denials by this kind of server.
pub fn audited_rejections(server: &'static str) -> RejectionLog {
    RejectionLog { state: Mutex::default(), audited_as: Some(server) }
}

#[derive(Debug, Default)]
struct State {
    /// The lines of the last period; the total limit bounds them.
    recent: Vec<(Instant, Source)>,
    suppressed: u64,
}

#[derive(Clone, Debug)]
struct Source {
    peer: IpAddr,
    client: IpAddr,
    user: String,
    request: String,
}

impl RejectionLog {
    /// Writes one warning, or counts the rejection for the field `suppressed` of the next one.
    ///
    /// `peer` is the other end of the socket, and `client` the address that a load balancer names, else `peer` again.
    /// `user` is the name that the sender claims. All texts may come from the sender: they are truncated and escaped.
    #[cold]
    pub fn record(
        &self,
        (peer, client): (IpAddr, IpAddr),
        user: Option<&str>,
        request: impl Display,
        reason: impl Display,
    ) {
        let user = truncated(user.unwrap_or_default(), NAME_BYTES_MAX);
        let request = truncated(request, NAME_BYTES_MAX);
        let source = Source { peer: network(peer), client: network(client), user, request };
        let Some(suppressed) = self.allow(&source) else { return };
        let (Source { user, request, .. }, reason) = (source, truncated(reason, REASON_BYTES_MAX));
        tracing::warn!(?user, %client, %peer, ?request, ?reason, suppressed, "rejected a request");

        if let Some(server) = self.audited_as {
            let user = if user.is_empty() { None } else { Some(user) };
            let action = Action::Denial { request, reason, suppressed };
            audit::emit(Event { time: SystemTime::now(), server, user, peer, client, action });
        }
    }

    /// Whether a line may be written now, and how many were suppressed since the last one.
    fn allow(&self, source: &Source) -> Option<u64> {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.recent.retain(|(at, _)| now - *at < PERIOD);
        let mut counts = [0; LINES_MAX.len()];
        for (_, earlier) in &state.recent {
            counts[source.narrowest_limit(earlier)..].iter_mut().for_each(|count| *count += 1);
        }
        if counts.into_iter().zip(LINES_MAX).any(|(count, max)| count >= max) {
            state.suppressed += 1;
            return None;
        }
        state.recent.push((now, source.clone()));
        Some(std::mem::take(&mut state.suppressed))
    }
}

impl Source {
    /// The index of the first limit in [`LINES_MAX`] that both sources count against.
    fn narrowest_limit(&self, other: &Source) -> usize {
        let same = [
            self.peer == other.peer,
            self.client == other.client,
            self.user == other.user,
            self.request == other.request,
        ];
        same.len() - same.into_iter().take_while(|is_same| *is_same).count()
    }
}

/// One IPv6 host can use every address of its /64 network.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

/// The beginning of a text; the rest is not even formatted.
fn truncated(text: impl Display, bytes_max: usize) -> String {
    struct Bounded(String, usize);
    impl fmt::Write for Bounded {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            let end = text.floor_char_boundary(self.1 - self.0.len());
            self.0.push_str(&text[..end]);
            if end == text.len() { Ok(()) } else { Err(fmt::Error) }
        }
    }
    let mut out = Bounded(String::new(), bytes_max);
    if write!(out, "{text}").is_err() {
        out.0.push_str("...");
    }
    out.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(peer: u8, client: u8, user: impl Display, request: impl Display) -> Source {
        let [peer, client] = [peer, client].map(|host| IpAddr::from([10, 0, 0, host]));
        Source { peer, client, user: user.to_string(), request: request.to_string() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_counted_and_does_not_hide_its_neighbor() {
        type Flood = fn(u8) -> Source;
        let floods: [(Flood, Source); 4] = [
            (|_| source(1, 1, "app", "send"), source(1, 1, "app", "pull")),
            (|n| source(1, 1, "app", n), source(1, 1, "other", "send")),
            (|n| source(1, 1, n, n), source(1, 2, "app", "send")),
            (|n| source(1, n, n, n), source(2, 2, "app", "send")),
        ];
        for ((flood, neighbor), max) in floods.into_iter().zip(LINES_MAX) {
            let log = RejectionLog::default();
            assert_eq!((0..200).filter_map(|n| log.allow(&flood(n))).count(), max);
            assert_eq!(log.allow(&neighbor), Some(200 - max as u64));
            tokio::time::advance(PERIOD).await;
            assert_eq!(log.allow(&flood(0)), Some(0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_peers_leave_a_bounded_number_of_lines() {
        let log = RejectionLog::default();
        assert_eq!((0..200).filter_map(|n| log.allow(&source(n, n, n, n))).count(), 50);
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let of = |text: &str| network(text.parse().unwrap());
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:2"));
        assert_ne!(of("::ffff:10.0.0.1"), of("::ffff:10.0.0.2"));
    }

    #[test]
    fn a_long_text_ends_at_a_character_boundary() {
        assert_eq!(truncated("abc", 3), "abc");
        assert_eq!(truncated(format_args!("a{}", "é".repeat(9)), 4), "aé...");
    }
}
