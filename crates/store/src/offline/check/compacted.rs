//! The compacted logs: each manifest, and every block and record of the segments that it lists.

use std::io;
use std::path::Path;

use super::Check;
use crate::compaction::DIRECTORY;
use crate::compaction::manifest::{self, Manifest, SegmentInfo};
use crate::compaction::segment::{Segment, file_name};
use crate::compaction::table::log_directories;

impl Check<'_> {
    pub(super) fn compacted_logs(&mut self) {
        let (disk, root) = (&*self.store.disk, &self.store.options.root);
        let logs = log_directories(disk, root).inspect_err(|error| self.unreadable(&root.join(DIRECTORY), error));
        for (topic, queue_id, directory) in logs.unwrap_or_default() {
            let path = directory.join(manifest::FILE);
            let segments = match Manifest::read(disk, &path) {
                Ok(manifest) => manifest.segments,
                // The log was deleted, or its first change did not finish.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => {
                    self.unreadable(&path, &error);
                    continue;
                }
            };
            for info in &segments {
                let path = directory.join(file_name(info.number));
                if let Err(error) = self.compacted_segment(&path, info, &topic, queue_id) {
                    self.unreadable(&path, &error);
                }
            }
        }
    }

    fn compacted_segment(&mut self, path: &Path, info: &SegmentInfo, topic: &str, queue_id: i32) -> io::Result<()> {
        let segment = Segment::open(self.store.disk.open_to_read(path)?, path)?;
        segment.check_against(info)?;
        let (mut count, mut next_offset) = (0, info.span.first);
        segment.for_each_record(|view, _| {
            let offset = view.queue_offset;
            if view.topic != topic || view.queue_id != queue_id || !(next_offset..info.span.end).contains(&offset) {
                self.violation(path, 0, format!("record {offset} of {}-{} is misplaced", view.topic, view.queue_id));
            } else if !view.crc_matches() {
                self.violation(path, 0, format!("the body of record {offset} does not match its CRC"));
            }
            (count, next_offset) = (count + 1, offset.saturating_add(1));
            Ok(())
        })?;
        if count != info.records {
            self.violation(path, 0, format!("{count} records, but the manifest lists {}", info.records));
        }
        Ok(())
    }
}
