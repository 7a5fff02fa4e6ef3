//! The consumption status of a message in each group. Java: `DefaultMQAdminExtImpl.messageTrackDetail`.

use std::fmt;

use raptormq_protocol::body::ConsumerConnection;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::collections::DynSort;
use raptormq_protocol::heartbeat::{ConsumeType, MessageModel};
use raptormq_protocol::message::MessageExt;

use super::Admin;
use crate::error::Result;

/// The status of a message in one consumer group. `Display` uses the format of Java's `MessageTrack`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Track {
    /// The group.
    pub group: String,
    /// The status.
    pub kind: TrackType,
    /// The reason if the status could not be determined.
    pub problem: Option<String>,
}

impl serde::Serialize for Track {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Track { group, kind, problem } = self;
        serde_json::json!({ "consumerGroup": group, "trackType": kind.name(), "exceptionDesc": problem }).serialize(to)
    }
}

/// Whether a group has consumed a message. Java: `tools/admin/api/TrackType.java`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrackType {
    /// The group's offset is past the message.
    Consumed,
    /// The group's offset is past the message, but its subscription filters the message out.
    ConsumedButFiltered,
    /// The group uses pull consumers.
    Pull,
    /// The group's offset has not passed the message.
    NotConsumeYet,
    /// None of its members is connected.
    NotOnline,
    /// The group is broadcasting, so each member stores its own offsets.
    ConsumeBroadcasting,
    /// The status could not be determined.
    Unknown,
}

impl TrackType {
    /// Java's name.
    pub fn name(self) -> &'static str {
        match self {
            TrackType::Consumed => "CONSUMED",
            TrackType::ConsumedButFiltered => "CONSUMED_BUT_FILTERED",
            TrackType::Pull => "PULL",
            TrackType::NotConsumeYet => "NOT_CONSUME_YET",
            TrackType::NotOnline => "NOT_ONLINE",
            TrackType::ConsumeBroadcasting => "CONSUME_BROADCASTING",
            TrackType::Unknown => "UNKNOWN",
        }
    }
}

impl fmt::Display for Track {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind.name();
        let problem = self.problem.as_deref().unwrap_or("null");
        write!(f, "MessageTrack [consumerGroup={}, trackType={kind}, exceptionDesc={problem}]", self.group)
    }
}

impl Admin {
    /// The status of a message in each group that consumes its topic. Only the broker that stores the message is
    /// queried.
    #[doc(alias = "messageTrackDetail")]
    pub async fn tracks(&self, message: &MessageExt) -> Result<Vec<Track>> {
        let route = self.topic_route(&message.topic).await?;
        let named = route.broker_datas.iter().find(|broker| broker.broker_name == message.broker_name);
        let address = match named.and_then(super::any_member) {
            Some(address) => address.to_owned(),
            None => self.broker_of_message(message).await?,
        };
        let mut groups = self.groups_of_topic(&address, &message.topic).await?;
        groups.dyn_sort();
        let mut tracks = Vec::new();
        for group in groups {
            let (kind, problem) = match self.track(&address, message, &group).await {
                Ok(kind) => (kind, None),
                Err(error) if error.code() == Some(ResponseCode::CONSUMER_NOT_ONLINE) => {
                    let code = ResponseCode::CONSUMER_NOT_ONLINE.0;
                    (TrackType::NotOnline, Some(format!("CODE:{code} DESC:the consumer group[{group}] not online")))
                }
                Err(error) => (TrackType::Unknown, Some(error.to_string())),
            };
            tracks.push(Track { group, kind, problem });
        }
        Ok(tracks)
    }

    async fn track(&self, address: &str, message: &MessageExt, group: &str) -> Result<TrackType> {
        // Nothing is known about a group that has never been online.
        self.broker_of_group(group).await?;
        let members = self.consumer_connections(address, group).await?;
        match (members.consume_type, members.message_model) {
            (Some(ConsumeType::ConsumeActively), _) => return Ok(TrackType::Pull),
            (Some(ConsumeType::ConsumePassively), Some(MessageModel::Broadcasting)) => {
                return Ok(TrackType::ConsumeBroadcasting);
            }
            (Some(ConsumeType::ConsumePassively), _) => {}
            _ => return Ok(TrackType::Unknown),
        }
        let stats = self.consume_stats(address, group, Some(&message.topic)).await?;
        let own = stats.offset_table.iter().find(|(queue, _)| queue.queue_id == message.queue_id);
        Ok(match own.is_some_and(|(_, offset)| offset.consumer_offset > message.queue_offset) {
            true if is_filtered(&members, message) => TrackType::ConsumedButFiltered,
            true => TrackType::Consumed,
            false => TrackType::NotConsumeYet,
        })
    }
}

/// Whether the group's tag filter excludes a message.
fn is_filtered(members: &ConsumerConnection, message: &MessageExt) -> bool {
    let Some(subscription) = members.subscription_table.get(&message.topic) else { return false };
    let tags = &subscription.tags_set;
    !tags.is_empty() && !tags.contains("*") && !message.tags().is_some_and(|tag| tags.contains(tag))
}
