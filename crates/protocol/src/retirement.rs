//! What `raptormq retire` shares with brokers, name servers, proxies and consoles.

use serde::{Deserialize, Serialize};

/// The KV namespace with the progress of each retirement, by broker name.
pub const RETIRING_BROKERS: &str = "RETIRING_BROKERS";
/// The KV namespace with the time at which each broker group was retired, in milliseconds since the epoch.
pub const RETIRED_BROKERS: &str = "RETIRED_BROKERS";
/// The KV namespace in which proxies list all broker names. The value is the address of a broker that has a proxy in
/// its process, and otherwise `member`.
pub const ROSTER_NAMESPACE: &str = "RAPTORMQ_BROKERS";
/// The KV namespace in which name servers remember the queue counts of each static topic.
pub const STATIC_TOPICS: &str = "STATIC_TOPICS";
/// The field of GET_BROKER_CONSUME_STATS that asks for [`Remaining`] instead.
pub const REMAINING_FIELD: &str = "remaining";

/// The messages that a master still holds.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Remaining {
    /// When the broker started.
    pub started_ms: i64,
    /// The sum of the queues' ends. It grows with each message, and is the same at a replica that has them all.
    pub stored_count: i64,
    /// What running clients will finish.
    pub pending: Findings,
    /// What no waiting removes.
    pub stranded: Findings,
}

/// Lines for an operator. Only the first ones are kept.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Findings {
    /// At most [`Findings::LINES_MAX`].
    pub lines: Vec<String>,
    /// The number of further lines.
    pub omitted_count: u64,
}

impl Findings {
    /// Keeps a response far below the size of a frame.
    pub const LINES_MAX: usize = 1000;

    /// Adds a line, unless `count` is 0 or less.
    pub fn add(&mut self, count: i64, what: impl std::fmt::Display) {
        match count {
            ..=0 => {}
            _ if self.lines.len() >= Self::LINES_MAX => self.omitted_count += 1,
            _ => self.lines.push(format!("{what}: {count}")),
        }
    }
}
