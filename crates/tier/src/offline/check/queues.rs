//! Follows each queue through the directories of the segments, and compares that with what the catalog says of it.

use std::collections::BTreeMap;
use std::ops::Range;

use raptormq_protocol::collections::CollectTree;
use smol_str::SmolStr;

use super::{Messages, Report};
use crate::catalog::{Catalog, Mark, QueueState};
use crate::segment::{Directory, Run, Segment};

pub(super) struct Queues<'a> {
    catalog: &'a Catalog,
    cursors: BTreeMap<(SmolStr, i32), Cursor<'a>>,
    /// The segments without a directory, in order.
    lost: Vec<Segment>,
    rewritten: Vec<Segment>,
}

/// How much of a queue was found.
struct Cursor<'a> {
    state: &'a QueueState,
    /// Where its next run should start.
    offset: i64,
    /// The log offset after its last record so far.
    log_offset: i64,
    /// The marks from there on.
    marks: &'a [Mark],
}

impl<'a> Queues<'a> {
    pub(super) fn new(catalog: &'a Catalog) -> Queues<'a> {
        let cursors = catalog.queues().map(|(topic, queue_id, state)| {
            let cursor =
                Cursor { state, offset: state.offsets.start, log_offset: state.live_from, marks: &state.marks };
            ((topic.clone(), queue_id), cursor)
        });
        Queues { catalog, cursors: cursors.collect_tree(), lost: Vec::new(), rewritten: Vec::new() }
    }

    pub(super) fn add(&mut self, segment: &Segment, directory: &Directory, report: &mut Report<'_>) {
        for (run, numbers) in directory.runs().iter().filter(|(run, _)| self.catalog.is_live(run)) {
            let key = (run.topic.clone(), run.queue_id);
            self.skip_to(&key, Mark { offset: run.offsets.start, log_offset: run.first_log_offset }, report);
            let Some(cursor) = self.cursors.get_mut(&key) else { continue };
            if !cursor.matches(run) {
                let messages = Messages(&run.topic, run.queue_id, run.offsets.clone());
                report.violation(format!("{} has {messages}, which the catalog does not have there", segment.name()));
            }
            let mut end = run.offsets.start.max(cursor.offset);
            for block in &directory.blocks()[numbers.clone()] {
                if end < block.offsets.start {
                    report.gap(&Messages(&run.topic, run.queue_id, end..block.offsets.start));
                }
                end = end.max(block.offsets.start);
                report.summary.message_count += block.offsets.end.max(end).abs_diff(end);
                end = end.max(block.offsets.end);
            }
            (cursor.offset, cursor.log_offset) = (end, run.last_log_offset.saturating_add(1));
        }
    }

    pub(super) fn add_lost(&mut self, segment: &Segment) {
        self.lost.push(segment.clone());
    }

    pub(super) fn add_rewritten(&mut self, segment: &Segment) {
        self.rewritten.push(segment.clone());
    }

    pub(super) fn finish(mut self, report: &mut Report<'_>) {
        for (topic, queue_id, state) in self.catalog.queues() {
            let end = Mark { offset: state.offsets.end, log_offset: state.last_log_offset.saturating_add(1) };
            self.skip_to(&(topic.clone(), queue_id), end, report);
        }
    }

    /// Explains the offsets between a queue's cursor and the next place at which it was found.
    fn skip_to(&mut self, key: &(SmolStr, i32), next: Mark, report: &mut Report<'_>) {
        let Some(cursor) = self.cursors.get_mut(key) else { return };
        let (state, log) = (cursor.state, cursor.log_offset..next.log_offset);
        let skipped = cursor.take_marks_before(next.log_offset);
        let messages = Messages(&key.0, key.1, cursor.offset..next.offset);
        let is_read = |log_offset: i64| {
            let log = log_offset..log_offset.saturating_add(1);
            overlapping(&self.lost, &log).is_empty() && overlapping(&self.rewritten, &log).is_empty()
        };
        let is_last = next.log_offset > state.last_log_offset && !state.is_rewound && !log.is_empty();
        let mut expected = skipped.iter().map(|mark| mark.log_offset).chain(is_last.then_some(state.last_log_offset));
        let holder =
            expected.find_map(|log_offset| self.catalog.segment_at(log_offset).filter(|_| is_read(log_offset)));
        if messages.2.is_empty() {
            return;
        }
        match (holder, overlapping(&self.lost, &log)) {
            (Some(segment), _) => {
                report.violation(format!("{} lacks {messages}, which the catalog has there", segment.name()));
            }
            (None, [only]) => report.lost(&messages, &only.name()),
            (None, [first, .., last]) => report.lost(&messages, &format!("{} to {}", first.name(), last.name())),
            // Without all marks, the start is only a lower bound, and after a rewind the end is an upper one.
            _ if log.start == state.live_from || log.end > state.last_log_offset => {}
            _ if overlapping(&self.rewritten, &log).is_empty() => report.gap(&messages),
            _ => {}
        }
    }
}

impl<'a> Cursor<'a> {
    fn take_marks_before(&mut self, log_offset: i64) -> &'a [Mark] {
        let taken;
        (taken, self.marks) = self.marks.split_at(self.marks.partition_point(|mark| mark.log_offset < log_offset));
        taken
    }

    /// Whether the catalog describes the next run. Takes its marks.
    fn matches(&mut self, run: &Run) -> bool {
        let (state, marks) = (self.state, self.take_marks_before(run.last_log_offset.saturating_add(1)));
        let start = Mark { offset: run.offsets.start, log_offset: run.first_log_offset };
        // A deletion or a merge may have left dead records at the start of the first run.
        let is_partly_dead = run.first_log_offset < state.live_from;
        let needs_mark = !is_partly_dead && run.first_log_offset >= state.sampled_to;
        run.queue_type == state.queue_type
            && (is_partly_dead || self.offset <= run.offsets.start)
            && (run.offsets.end <= state.offsets.end && run.last_log_offset <= state.last_log_offset)
            && (!needs_mark || marks.first() == Some(&start))
            && marks.iter().all(|mark| run.offsets.contains(&mark.offset))
    }
}

impl Report<'_> {
    fn lost(&mut self, messages: &Messages<'_>, names: &str) {
        let next = messages.2.end;
        self.note(format!("{messages} cannot be read without {names}; to skip them, move consumers to offset {next}"));
    }

    fn gap(&mut self, messages: &Messages<'_>) {
        self.summary.gap_count += 1;
        self.note(format!("{messages} were lost before their upload, or given up later; consumers skip them"));
    }
}

fn overlapping<'a>(segments: &'a [Segment], log: &Range<i64>) -> &'a [Segment] {
    let rest = &segments[segments.partition_point(|segment| segment.log.end <= log.start)..];
    &rest[..rest.partition_point(|segment| segment.log.start < log.end)]
}
