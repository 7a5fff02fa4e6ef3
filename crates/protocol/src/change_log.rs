//! The format of `config/topics.changes` and `config/subscriptionGroup.changes`: the changes to a table that its JSON
//! file does not have yet.
//!
//! A log is a sequence of frames, followed by zeros. The first frame is the [`Base`], and each further one a [`Delta`].

use bytes::{Buf, BufMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::body::{SubscriptionGroupWrapper, TopicConfigSerializeWrapper};
use crate::json::{self, JsonError};
use crate::message::record::body_crc;

/// Replaces `json` in the name of the table's file.
pub const EXTENSION: &str = "changes";

/// A table that can have a change log.
pub trait Table: Default + Serialize + DeserializeOwned {
    /// Applies the changes. The table takes their version.
    fn apply(&mut self, delta: Delta<Self>);
}

/// Identifies the content of the JSON file that a log continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Base {
    /// The length of the file.
    pub file_bytes: u64,
    /// Its CRC-32.
    pub file_crc32: u32,
}

/// The difference between two versions of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta<T> {
    /// The new version, with the entries that were created or replaced.
    pub changed: T,
    /// The names of the entries that no longer exist.
    pub removed: Vec<String>,
}

/// The outcome of [`replay`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    /// The whole log was applied.
    Complete,
    /// The log was applied up to an incomplete or damaged frame at this offset.
    Torn(usize),
    /// The log continues another content of the file, so nothing was applied.
    Stale,
}

impl Base {
    /// Identifies a file with these bytes.
    pub fn of(file: &[u8]) -> Base {
        Base { file_bytes: file.len() as u64, file_crc32: crc32fast::hash(file) }
    }
}

/// Appends a frame with a [`Base`] or a [`Delta`].
pub fn put_frame(log: &mut Vec<u8>, value: &impl Serialize) -> Result<(), JsonError> {
    let text = json::to_vec(value)?;
    log.put_u32(u32::try_from(text.len()).map_err(|error| JsonError::Unwritable(error.to_string()))?);
    log.put_i32(body_crc(&text));
    log.put_slice(&text);
    Ok(())
}

/// Applies a log to the table that was read from the file `base`.
pub fn replay<T: Table>(table: &mut T, base: Base, log: &[u8]) -> Replay {
    let mut rest = log;
    match take_frame::<Base>(&mut rest) {
        Some(continued) if continued != base => return Replay::Stale,
        Some(_) => std::iter::from_fn(|| take_frame(&mut rest)).for_each(|delta| table.apply(delta)),
        None => {}
    }
    if rest.iter().all(|byte| *byte == 0) { Replay::Complete } else { Replay::Torn(log.len() - rest.len()) }
}

/// Removes the first frame, if it is intact.
fn take_frame<T: DeserializeOwned>(log: &mut &[u8]) -> Option<T> {
    let mut rest = *log;
    let (len, crc) = (rest.try_get_u32().ok()?, rest.try_get_i32().ok()?);
    let text = rest.split_off(..len as usize).filter(|text| !text.is_empty() && body_crc(text) == crc)?;
    json::from_slice(text).ok().inspect(|_| *log = rest)
}

impl Table for TopicConfigSerializeWrapper {
    fn apply(&mut self, Delta { changed, removed }: Delta<Self>) {
        for name in &removed {
            self.topic_config_table.remove(name);
        }
        self.topic_config_table.extend(changed.topic_config_table);
        self.data_version = changed.data_version;
    }
}

/// A delta has all forbidden entries of each group that it names.
impl Table for SubscriptionGroupWrapper {
    fn apply(&mut self, Delta { changed, removed }: Delta<Self>) {
        let mut forbidden = self.forbidden_table.take().unwrap_or_default();
        for name in removed.iter().chain(changed.subscription_group_table.keys()) {
            self.subscription_group_table.remove(name);
            forbidden.remove(name);
        }
        self.subscription_group_table.extend(changed.subscription_group_table);
        forbidden.extend(changed.forbidden_table.unwrap_or_default());
        self.forbidden_table = Some(forbidden).filter(|forbidden| !forbidden.is_empty());
        self.data_version = changed.data_version;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::TopicConfig;

    fn topics(names: &[&str]) -> TopicConfigSerializeWrapper {
        let topic_config_table = names.iter().map(|name| ((*name).to_owned(), TopicConfig::default())).collect();
        TopicConfigSerializeWrapper { topic_config_table, ..Default::default() }
    }

    #[test]
    fn a_log_is_applied_as_far_as_it_is_intact_and_only_to_its_own_file() {
        let (base, mut log) = (Base::of(b"file"), Vec::new());
        put_frame(&mut log, &base).unwrap();
        let mut states = vec![(0, topics(&["A"])), (log.len(), topics(&["A"]))];
        for (added, removed, after) in [("null", vec![], ["A", "null"]), ("C", vec!["A".to_owned()], ["C", "null"])] {
            put_frame(&mut log, &Delta { changed: topics(&[added]), removed }).unwrap();
            states.push((log.len(), topics(&after)));
        }
        for cut in 0..=log.len() {
            let (end, expected) = states.iter().rfind(|(end, _)| *end <= cut).unwrap();
            let is_blank = log[*end..cut].iter().all(|byte| *byte == 0);
            for zeros in [0, 1000] {
                let mut table = topics(&["A"]);
                let outcome = replay(&mut table, base, &[&log[..cut], &vec![0; zeros]].concat());
                assert_eq!((outcome, &table), (if is_blank { Replay::Complete } else { Replay::Torn(*end) }, expected));
            }
        }
        let mut table = topics(&["A"]);
        assert_eq!((replay(&mut table, Base::of(b"File"), &log), table), (Replay::Stale, topics(&["A"])));
    }
}
