//! What a broker reports about its part in a pair of regions, in the response to GET_STANDBY_STATE.
//!
//! A *side* is one cluster, with its own name servers. A group of brokers is active on one side, and has standbys on the
//! other. The JSON forms are released, because the two sides may run different releases.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A standby registers with a broker id from this one on, so that no client is referred to it as to a slave.
pub const STANDBY_ID_MIN: i64 = 100_000;

/// What a broker is to the other side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StandbyState {
    /// An ordinary master or slave.
    #[default]
    Active,
    /// The broker copies the group on the other side.
    Standby,
    /// The other side was promoted without this broker, which waits for `raptormq standby rejoin`.
    Replaced,
    /// The broker has stopped copying, and waits until the source has left this side's name servers.
    Detaching,
    /// A master or slave of an independent copy.
    Detached,
}

impl StandbyState {
    /// Every state, for metrics.
    pub const ALL: [StandbyState; 5] = [Self::Active, Self::Standby, Self::Replaced, Self::Detaching, Self::Detached];

    /// Whether a broker in this state is an ordinary master or slave of its own side.
    pub fn is_member(self) -> bool {
        matches!(self, Self::Active | Self::Detached)
    }

    /// The name in JSON, metrics and tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Standby => "standby",
            Self::Replaced => "replaced",
            Self::Detaching => "detaching",
            Self::Detached => "detached",
        }
    }
}

impl fmt::Display for StandbyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A broker's state, and for a standby how far it is. `None` means that a value is unknown or does not apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StandbyStatus {
    /// What the broker is to the other side.
    pub state: StandbyState,
    /// The address of the source's master, when it last responded.
    pub source: Option<String>,
    /// Whether the commit log is being copied.
    pub is_connected: bool,
    /// How much of the source's commit log the standby lacked when the source last responded.
    pub lag_bytes: Option<u64>,
    /// The period whose messages a failover could lose. It grows while the source does not respond.
    pub lag_ms: Option<u64>,
    /// The standby has every message that was stored before this time.
    pub complete_until_ms: Option<i64>,
    /// The age of the standby's consumer offsets. After a failover, consumers repeat the messages of this period.
    pub offsets_age_ms: Option<u64>,
    /// The source's `fileReservedTime`. A standby that lags by this much must start its log again.
    pub source_retention_ms: Option<u64>,
    /// The settings that should be equal on both sides, and are not.
    pub differences: Vec<SettingDifference>,
    /// Why the broker does not follow its source, or could not be promoted.
    pub problem: Option<String>,
}

/// A setting with different values on the two sides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingDifference {
    /// The configuration key.
    pub key: String,
    /// The value at the standby.
    pub standby: String,
    /// The value at the source's master.
    pub source: String,
}

impl fmt::Display for SettingDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {} at the standby and {} at the source", self.key, self.standby, self.source)
    }
}
