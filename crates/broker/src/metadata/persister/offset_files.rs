//! The two files of consumer offsets. RocketMQ uses `lmqConsumerOffset.json` with `enableLmq`, which its lite topics
//! need and ours do not, and `consumerOffset.json` without. So a store can change between them whenever it changes
//! hands. The broker loads the newer one, and from then on writes both: a version does not advance with each commit, so
//! it cannot always tell them apart.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::body::{ConsumerOffsetSerializeWrapper, LmqConsumerOffsetSerializeWrapper};
use raptormq_protocol::json;
use raptormq_store::disk::Disk;

use super::files::Files;
use super::{KeptError, Persister, Table};
use crate::metadata::lite_offsets::rocketmq::{self, OffsetTable};

const LMQ_OFFSETS: &str = "lmqConsumerOffset.json";

type Loaded = Option<ConsumerOffsetSerializeWrapper>;

impl<C> Persister<C> {
    /// Loads the offsets, with any rows of lite topics that RocketMQ has written.
    pub(crate) fn load_offsets(&self) -> Result<ConsumerOffsetSerializeWrapper, KeptError> {
        let (plain, lmq) = (self.files.load(Table::Offsets.file_name()), load_lmq(&self.files));
        let (own, other) = if self.is_lmq_enabled { (lmq?, plain) } else { (plain?, lmq) };
        let other = match other {
            Err(error) if own.is_some() || !self.is_lmq_enabled => {
                tracing::warn!(%error, "ignoring a file of consumer offsets that enableLmq does not select");
                None
            }
            other => other?,
        };
        let is_in_use = other.as_ref().is_some_and(|other| *other != ConsumerOffsetSerializeWrapper::default());
        self.writes_both_offset_files.store(is_in_use, Ordering::Relaxed);
        // With `enableLmq`, earlier releases wrote only that file, possibly without advancing its version.
        let modified_ms = |name| self.files.disk.modified_ms(&self.files.directory.join(name)).ok();
        let was_lmq_last = is_in_use && modified_ms(LMQ_OFFSETS) > modified_ms(Table::Offsets.file_name());
        Ok(if was_lmq_last && !self.is_lmq_enabled { newer(other, own) } else { newer(own, other) })
    }

    /// Writes the offsets to the file that `enableLmq` selects, and to the other one if that is in use.
    pub(crate) fn replace_offsets(&self, offsets: ConsumerOffsetSerializeWrapper) -> Result<(), String> {
        let writes_both = self.writes_both_offset_files.load(Ordering::Relaxed);
        if self.is_lmq_enabled && !writes_both {
            return replace_lmq(&self.files, offsets);
        }
        if writes_both {
            // First, so that it is the later file only if the other lacks something.
            replace_lmq(&self.files, offsets.clone())?;
        }
        self.replace(Table::Offsets, &offsets)
    }
}

/// Writes the latest offsets of a stopped broker to the file for LMQs, after `change` has added to them.
pub(crate) fn rewrite_for_rocketmq(
    disk: Arc<dyn Disk>,
    store_root: &Path,
    change: impl FnOnce(&mut OffsetTable),
) -> io::Result<()> {
    let files = Files::new(disk, store_root.join("config"));
    let lmq = load_lmq(&files).map_err(io::Error::other)?;
    let mut offsets = newer(lmq, files.load(Table::Offsets.file_name()).map_err(io::Error::other)?);
    change(&mut offsets.offset_table);
    replace_lmq(&files, offsets).map_err(io::Error::other)
}

/// The table with the later version, or `preferred` if they are equal. It gets the other's rows of lite topics.
fn newer(preferred: Loaded, other: Loaded) -> ConsumerOffsetSerializeWrapper {
    let time = |loaded: &Loaded| loaded.as_ref().map(|table| table.data_version.unwrap_or_default().timestamp);
    let (newer, older) = if time(&other) > time(&preferred) { (other, preferred) } else { (preferred, other) };
    let mut newer = newer.unwrap_or_default();
    for (key, queues) in rocketmq::take_rows(&mut older.unwrap_or_default().offset_table) {
        newer.offset_table.entry(key).or_insert(queues);
    }
    newer
}

fn load_lmq(files: &Files) -> Result<Loaded, KeptError> {
    Ok(files.load::<LmqConsumerOffsetSerializeWrapper>(LMQ_OFFSETS)?.map(Into::into))
}

fn replace_lmq(files: &Files, offsets: ConsumerOffsetSerializeWrapper) -> Result<(), String> {
    let text = json::to_pretty(&LmqConsumerOffsetSerializeWrapper::from(offsets)).map_err(|error| error.to_string())?;
    files.replace(LMQ_OFFSETS, &text)
}
