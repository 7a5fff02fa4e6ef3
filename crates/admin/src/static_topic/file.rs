//! Mapping files, in the format of RocketMQ's `TopicRemappingDetailWrapper`.

use std::collections::BTreeSet;

use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::json;
use serde::Serialize;
use serde_json::Value;

use super::layout::{Copies, Layout};
use crate::failure::{Failure, Result};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MappingFile<'a> {
    broker_config_map: &'a Copies,
    broker_to_map_in: BTreeSet<&'a str>,
    broker_to_map_out: BTreeSet<&'a str>,
    epoch: i64,
    topic: &'a str,
    #[serde(rename = "type")]
    kind: &'a str,
}

/// The file that describes the brokers' current copies.
pub(crate) fn before(topic: &str, epoch: i64, copies: &Copies) -> Result<Vec<u8>> {
    encode(topic, epoch, copies, BTreeSet::new(), BTreeSet::new())
}

/// The file that describes what `members` will have.
pub(crate) fn after(layout: &Layout, members: &BTreeSet<String>, copies: &Copies) -> Result<Vec<u8>> {
    let new = members.iter().map(|broker| (broker.clone(), layout.copy_for(broker, copies))).collect_tree();
    let resigning = layout.resigning(copies);
    let succeeding = if resigning.is_empty() { BTreeSet::new() } else { layout.succeeding(copies) };
    encode(layout.topic(), layout.epoch, &new, succeeding, resigning)
}

fn encode(
    topic: &str,
    epoch: i64,
    broker_config_map: &Copies,
    broker_to_map_in: BTreeSet<&str>,
    broker_to_map_out: BTreeSet<&str>,
) -> Result<Vec<u8>> {
    let kind = if broker_to_map_out.is_empty() { "CREATE_OR_UPDATE" } else { "REMAPPING" };
    let file = MappingFile { broker_config_map, broker_to_map_in, broker_to_map_out, epoch, topic, kind };
    serde_json::to_vec_pretty(&file).map_err(|error| Failure::argument(format!("cannot encode the mapping: {error}")))
}

/// Reads the complete layout of `topic` from a file that either tool wrote.
pub(crate) fn parse(topic: &str, text: &[u8]) -> Result<Layout> {
    let invalid = |why: String| Failure::argument(format!("not a mapping file of topic {topic}: {why}"));
    let mut file = json::parse_value(text).map_err(|error| invalid(error.with_line(text)))?;
    if file["topic"] != topic {
        return Err(invalid(format!("its topic is {}", file["topic"])));
    }
    let mut copies = file["brokerConfigMap"].take();
    for copy in copies.as_object_mut().into_iter().flat_map(|copies| copies.values_mut()) {
        if let Some(Value::Object(queues)) = copy.pointer_mut("/mappingDetail/hostedQueues") {
            // RocketMQ writes the second copy of a moving queue's chain as references to the first.
            queues.retain(|_, chain| chain.get("$ref").or(chain.pointer("/0/$ref")).is_none());
        }
    }
    let copies: Copies =
        serde_json::from_value(copies).map_err(|error| invalid(format!("brokerConfigMap: {error}")))?;
    let layout = Layout::merge(topic, &copies)?;
    if let Some(id) = layout.missing().next().or((layout.total == 0).then_some(0)) {
        return Err(invalid(format!("no broker has queue {id}")));
    }
    Ok(layout)
}
