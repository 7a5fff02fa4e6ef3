//! What a replica lacks, apart from the end of its log.
//!
//! Replication builds the value, and elections decide by it. Between the two, the value travels as the flags of
//! released interfaces, which `condition` and `status` encode.

mod condition;
pub(crate) mod status;

use std::ops::BitOr;

/// A set of the parts of its group's data that a replica lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Missing(u16);

impl Missing {
    /// The empty set.
    pub const NOTHING: Missing = Missing(0);
    /// The ends or the older messages of some compacted topics.
    pub const COMPACTED_TOPICS: Missing = Missing(1);
    /// Where the queues ended at the start of the replica's log, and which of them are compacted.
    pub const QUEUE_ENDS: Missing = Missing(1 << 1);
    /// The ends of the LMQs that have no message in the replica's log.
    pub const LMQ_ENDS: Missing = Missing(1 << 2);
    /// All LMQs, because the replica's settings disable them.
    pub const DISABLED_LMQS: Missing = Missing(1 << 3);
    /// The entries of lite topics whose messages are only in the bucket.
    pub const LITE_BACKLOG: Missing = Missing(1 << 4);
    /// The messages in a bucket that the replica cannot use, users that it cannot decrypt, or tables whose snapshot is
    /// not in its log.
    pub const UNREADABLE: Missing = Missing(1 << 5);
    /// The `tieredStoreUrl` of the master, whose bucket may have records that the replica's log lacks.
    pub const BUCKET_URL: Missing = Missing(1 << 6);
    /// The popped messages or open transactions that a RocketMQ master keeps outside the log.
    pub const MASTER_STATE: Missing = Missing(1 << 7);
    /// Unexpired messages that another member has. The elector adds this when it compares the members.
    pub const OLDER_MESSAGES: Missing = Missing(1 << 8);
    /// The files before the replica's log, if its settings exclude them all or no consumer needs them.
    pub const UNNEEDED_FILES: Missing = Missing(1 << 9);
    /// Anything that the replica's release does not report.
    pub const UNREPORTED: Missing = Missing(1 << 10);

    /// The parts that outlast the log's files. Heartbeats have one flag for all of them.
    const BEFORE_LOG: Missing = Missing(
        Self::COMPACTED_TOPICS.0
            | Self::QUEUE_ENDS.0
            | Self::LMQ_ENDS.0
            | Self::DISABLED_LMQS.0
            | Self::LITE_BACKLOG.0
            | Self::UNREADABLE.0,
    );

    /// Whether any of these parts is missing.
    pub fn includes(self, parts: Missing) -> bool {
        self.0 & parts.0 != 0
    }

    /// The set with these parts added or removed.
    #[must_use]
    pub fn with(self, parts: Missing, are_missing: bool) -> Missing {
        if are_missing { self | parts } else { Missing(self.0 & !parts.0) }
    }

    /// Whether the replica would reject some requests as master, until it has what it lacks.
    pub fn limits_service(self) -> bool {
        self.includes(Missing::BEFORE_LOG)
    }

    /// Whether the replica is known to serve all requests as master.
    pub fn allows_full_service(self) -> bool {
        !self.includes(Missing::BEFORE_LOG | Missing::UNREPORTED)
    }

    /// Whether another member has more, and should be the master instead.
    pub fn favors_another(self) -> bool {
        self.includes(Missing::OLDER_MESSAGES)
    }

    /// Whether consumers would skip messages for good if the replica became the master.
    pub fn skips_messages(self) -> bool {
        self.favors_another() && !self.includes(Missing::UNNEEDED_FILES)
    }

    /// Whether the replica lacks something that replication never brings, and that only an operator may give up.
    pub fn prevents_election(self) -> bool {
        self.includes(Missing::BUCKET_URL | Missing::MASTER_STATE)
    }
}

impl BitOr for Missing {
    type Output = Missing;

    fn bitor(self, other: Missing) -> Missing {
        Missing(self.0 | other.0)
    }
}
