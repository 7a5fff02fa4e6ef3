//! [`Missing`] as two fields in the JSON of a DLedger member's status and ballot.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Missing;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Fields {
    lacks_compacted: bool,
    is_incomplete: bool,
}

pub(crate) fn serialize<S: Serializer>(missing: &Missing, serializer: S) -> Result<S::Ok, S::Error> {
    Fields { lacks_compacted: missing.limits_service(), is_incomplete: missing.favors_another() }.serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Missing, D::Error> {
    let Fields { lacks_compacted, is_incomplete } = Fields::deserialize(deserializer)?;
    Ok(Missing::NOTHING.with(Missing::BEFORE_LOG, lacks_compacted).with(Missing::OLDER_MESSAGES, is_incomplete))
}
