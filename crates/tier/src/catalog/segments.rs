//! The list of segments. Most changes are near one of its ends, and cost only their distance from it.

use std::ops::Range;

use crate::segment::{ObjectId, Segment};

/// Segments in the order of the log.
#[derive(Clone, Debug, Default)]
pub(super) struct Segments {
    items: Vec<Segment>,
    /// The items before this index were removed.
    first: usize,
}

impl Segments {
    pub(super) fn as_slice(&self) -> &[Segment] {
        &self.items[self.first..]
    }

    pub(super) fn push(&mut self, segment: Segment) {
        self.items.push(segment);
    }

    /// Where these segments are, if they exist and are adjacent.
    pub(super) fn find(&self, ids: &[ObjectId]) -> Option<Range<usize>> {
        let (segments, first) = (self.as_slice(), ids.first()?);
        let mut from_both_ends = (0..segments.len().div_ceil(2)).flat_map(|index| [index, segments.len() - 1 - index]);
        let start = from_both_ends.find(|index| segments[*index].id == *first)?;
        let range = start..start + ids.len();
        segments.get(range.clone())?.iter().map(|segment| &segment.id).eq(ids).then_some(range)
    }

    /// Replaces a range that is not empty.
    pub(super) fn replace(&mut self, range: Range<usize>, new: Option<Segment>) {
        let (mut start, end) = (self.first + range.start, self.first + range.end);
        if let Some(new) = new {
            self.items[start] = new;
            start += 1;
        }
        if start - self.first < self.items.len() - end {
            self.items[self.first..end].rotate_right(end - start);
            self.first += end - start;
        } else {
            self.items.drain(start..end);
        }
        if self.first > self.items.len() / 2 {
            self.items.drain(..std::mem::take(&mut self.first));
        }
    }

    /// Removes and returns the segments that end after a log offset.
    pub(super) fn split_off(&mut self, log_offset: i64) -> Vec<Segment> {
        let kept = self.as_slice().partition_point(|segment| segment.log.end <= log_offset);
        self.items.split_off(self.first + kept)
    }
}
