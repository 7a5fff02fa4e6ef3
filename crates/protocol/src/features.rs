//! What each release of RocketMQ's servers supports. A server announces its [`Version`] in every response.
//!
//! A server that announces none, as an embedded one may, is taken for a current one. RaptorMQ announces
//! [`Version::CURRENT`], although it has later features too.

use crate::code::RequestCode as Code;
use crate::command::Version;

/// A behavior that older servers lack without saying so.
#[derive(Clone, Copy, Debug)]
pub enum Feature {
    /// A name server drops a broker's previous id when it registers with another.
    BrokerIdChange,
    /// The language `RUST`. Older brokers read it as null, and then fail to reset offsets.
    RustLanguage,
    /// Attributes of topics. Older brokers ignore them, and older name servers reject a compressed registration with them.
    TopicAttributes,
    /// A group's retry policy, order, consume timeout and flags.
    GroupPolicies,
    /// The `stateVersion` of a table.
    StateVersion,
    /// LITE_PULL_MESSAGE. Older brokers serve the same consumers with PULL_MESSAGE.
    LitePull,
    /// GET_BROKER_HA_STATUS.
    HaStatus,
    /// The queue id in a reset of offsets. Older brokers reset all queues.
    QueueReset,
    /// Topics of the type `PRIORITY`.
    Priorities,
    /// Topics of the type `LITE`.
    LiteTopics,
}

impl Feature {
    /// Whether a server of this version has it.
    pub fn is_in(self, version: Version) -> bool {
        let first = match self {
            Feature::BrokerIdChange => Version::release(4, 5, 1),
            Feature::RustLanguage => Version::V4_9_4,
            Feature::TopicAttributes
            | Feature::GroupPolicies
            | Feature::StateVersion
            | Feature::LitePull
            | Feature::HaStatus => Version::V5_0_0,
            Feature::QueueReset => Version::release(5, 1, 0),
            Feature::Priorities => Version::release(5, 4, 0),
            Feature::LiteTopics => Version::release(5, 5, 0),
        };
        !is_before(version, first)
    }
}

/// The kinds of servers that old releases have.
#[derive(Clone, Copy, Debug)]
pub enum ServerKind {
    /// A master or a slave.
    Broker,
    /// A name server. It also gets the requests for controllers, because it may embed one.
    NameServer,
}

/// The servers that never respond to a request, because they neither know it nor reject unknown requests.
#[derive(Clone, Copy, Debug)]
pub struct SilentServers {
    /// Their kind.
    pub kind: ServerKind,
    first_responding: Version,
}

impl SilentServers {
    /// `None` if all releases since 4.3.0 serve the request. The codes of requests begin at 10.
    #[inline]
    pub fn of(code: Code) -> Option<SilentServers> {
        let (kind, first_responding) = match code {
            Code(..=12 | 14 | 15 | 17 | 21 | 25 | 26 | 28..=38 | 41..=43 | 45 | 46 | 100..=106)
            | Code(200..=208 | 215 | 216 | 219 | 222..=224 | 300 | 301 | 303..=322) => return None,
            Code::UPDATE_AND_CREATE_ACL_CONFIG
            | Code::DELETE_ACL_CONFIG
            | Code::GET_BROKER_CLUSTER_ACL_INFO
            | Code::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG
            | Code::RESUME_CHECK_HALF_MESSAGE => (ServerKind::Broker, Version::release(4, 5, 2)),
            Code::GET_BROKER_CLUSTER_ACL_CONFIG | Code::SEND_REPLY_MESSAGE | Code::SEND_REPLY_MESSAGE_V2 => {
                (ServerKind::Broker, Version::release(4, 6, 0))
            }
            Code::ADD_WRITE_PERM_OF_BROKER => (ServerKind::NameServer, Version::release(4, 9, 2)),
            Code::REGISTER_TOPIC_IN_NAMESRV | Code::GET_BROKER_MEMBER_GROUP | Code::BROKER_HEARTBEAT => {
                (ServerKind::NameServer, Version::V5_0_0)
            }
            // The requests for controllers.
            Code(1001..=1006 | 1009..=1018 | 29005..=29008) => (ServerKind::NameServer, Version::V5_0_0),
            _ => (ServerKind::Broker, Version::release(4, 9, 1)),
        };
        Some(SilentServers { kind, first_responding })
    }

    /// Whether a server of this version is one of them.
    pub fn include(self, version: Version) -> bool {
        is_before(version, self.first_responding)
    }
}

/// Whether a late response to this request is usual, and so is no sign of an old server.
pub fn is_long_poll(code: Code) -> bool {
    matches!(
        code,
        Code::POP_MESSAGE
            | Code::POP_LITE_MESSAGE
            | Code::NOTIFICATION
            | Code::LITE_PULL_MESSAGE
            | Code::CONTROLLER_PEER_CALL
    )
}

/// Reads a version as a broker's statistics name it: `V4_9_7`.
pub fn parse(name: &str) -> Option<Version> {
    let mut numbers = name.strip_prefix('V')?.split('_');
    let mut next = || numbers.next()?.parse::<u8>().ok().map(i32::from);
    Some(Version::release(next()?, next()?, next()?))
}

fn is_before(version: Version, first: Version) -> bool {
    // A snapshot has the number before that of its release.
    (1..first.0 - 1).contains(&version.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_ends_when_a_release_serves_or_rejects_the_request() {
        for (code, last_silent, first_responding) in [
            (Code::GET_TOPIC_CONFIG, "V4_9_0", "V4_9_1"),
            (Code::GET_TABLE_ROWS, "V4_9_0", "V4_9_1"),
            (Code::DELETE_ACL_CONFIG, "V4_5_1", "V4_5_2"),
            (Code::ADD_WRITE_PERM_OF_BROKER, "V4_9_1", "V4_9_2"),
            (Code::CONTROLLER_GET_METADATA_INFO, "V4_9_8", "V5_0_0"),
        ] {
            let silent = SilentServers::of(code).unwrap();
            assert!(silent.include(parse(last_silent).unwrap()), "{code}");
            assert!(!silent.include(parse(first_responding).unwrap()), "{code}");
            assert!(!silent.include(Version(0)), "{code}");
        }
    }
}
