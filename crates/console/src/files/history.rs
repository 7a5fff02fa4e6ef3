//! The chart history: every sample for two hours, one-minute means for two days, and 15-minute means for 30 days.
//!
//! A frame contains the samples of one point in time. It omits series that are all zero, so idle topics cost nothing.
//! Means are appended to one file, which is rewritten once a day and after a failed write.

use std::collections::{BTreeSet, VecDeque};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_protocol::collections::DynSort;

/// For each ring, the milliseconds between its frames and its capacity.
const RINGS: [(i64, usize); 3] = [(5000, 1440), (60_000, 2880), (900_000, 2880)];
/// A frame keeps only the busiest series. This limits all rings together to 150 MB.
const SERIES_MAX: usize = 1024;
const FILE_BYTES_MAX: u64 = 256 << 20;
/// The number of appends after which the file is rewritten.
const APPENDS_MAX: usize = 1440;

/// Identifies a series: a hash of its kind and name.
pub(crate) type Key = [u8; 8];
/// The values of a series at one point in time. NaN means unknown.
pub(crate) type Sample = [f32; 3];
const UNKNOWN: Sample = [f32::NAN; 3];

pub(crate) fn key(kind: &str, name: &str) -> Key {
    hash(format!("{kind} {name}").as_bytes())
}

fn hash(bytes: &[u8]) -> Key {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    std::array::from_fn(|at| digest.as_ref()[at])
}

pub(crate) struct Frame {
    time_ms: i64,
    /// Whether an omitted series is zero rather than unknown.
    is_complete: bool,
    /// Sorted by key.
    series: Box<[(Key, Sample)]>,
}

impl Frame {
    /// Keeps only the first [`SERIES_MAX`] series.
    pub(crate) fn new(time_ms: i64, is_complete: bool, mut series: Vec<(Key, Sample)>) -> Frame {
        let is_complete = is_complete && series.len() <= SERIES_MAX;
        series.truncate(SERIES_MAX);
        series.sort_unstable_by_key(|(key, _)| *key);
        Frame { time_ms, is_complete, series: series.into() }
    }

    fn find(&self, key: Key) -> Option<Sample> {
        self.series.binary_search_by_key(&key, |(key, _)| *key).ok().map(|at| self.series[at].1)
    }

    fn get(&self, key: Key) -> Sample {
        self.find(key).unwrap_or(if self.is_complete { [0.0; 3] } else { UNKNOWN })
    }

    fn mean(time_ms: i64, frames: &[&Arc<Frame>]) -> Frame {
        let keys: BTreeSet<Key> = frames.iter().flat_map(|frame| frame.series.iter().map(|(key, _)| *key)).collect();
        let mut keys = Vec::from_iter(keys);
        keys.dyn_sort_by_cached_key(|key| frames.iter().filter(|frame| frame.find(*key).is_none()).count());
        let mean = |key: Key, column: usize| {
            let known = frames.iter().map(|frame| frame.get(key)[column]).filter(|value| !value.is_nan());
            known.clone().sum::<f32>() / known.count() as f32
        };
        let series = keys.into_iter().map(|key| (key, std::array::from_fn(|column| mean(key, column))));
        Frame::new(time_ms, frames.iter().all(|frame| frame.is_complete), series.collect())
    }

    fn write(&self, ring: usize, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend([ring as u8, self.is_complete.into()]);
        out.extend((self.series.len() as u16).to_be_bytes());
        out.extend(self.time_ms.to_be_bytes());
        for (key, sample) in &self.series {
            out.extend(key);
            out.extend(sample.map(f32::to_be_bytes).as_flattened());
        }
        out.extend(hash(&out[start..]));
    }

    fn read(bytes: &mut &[u8]) -> Option<(usize, Frame)> {
        fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
            bytes.split_off(..N)?.try_into().ok()
        }
        let whole = *bytes;
        let [ring, is_complete] = take(bytes)?;
        let (count, time_ms) = (u16::from_be_bytes(take(bytes)?), i64::from_be_bytes(take(bytes)?));
        let one = |_| Some((take(bytes)?, [take(bytes)?, take(bytes)?, take(bytes)?].map(f32::from_be_bytes)));
        let series = (0..count).map(one).collect::<Option<_>>()?;
        let is_valid =
            hash(&whole[..whole.len() - bytes.len()]) == take::<8>(bytes)? && usize::from(ring) < RINGS.len();
        is_valid.then(|| (ring.into(), Frame::new(time_ms, is_complete != 0, series)))
    }
}

/// The history of one cluster.
#[derive(Default)]
pub(crate) struct History {
    path: PathBuf,
    /// In insertion order, which is unaffected if the clock is set back.
    rings: Mutex<[VecDeque<Arc<Frame>>; 3]>,
    appends_left: Mutex<usize>,
}

/// The frames of a time span in order, with an empty frame for each gap in the measurements.
pub(crate) struct Span(Vec<Arc<Frame>>);

impl Span {
    pub(crate) fn of(&self, key: Key) -> impl Iterator<Item = (i64, Sample)> {
        self.0.iter().map(move |frame| (frame.time_ms, frame.get(key)))
    }
}

impl History {
    /// Reads the file up to its first corrupt frame.
    pub(crate) fn load(directory: &Path, name_servers: &str) -> History {
        let path = directory.join(format!("history-{:016x}.bin", u64::from_be_bytes(hash(name_servers.as_bytes()))));
        let history = History { path, rings: Mutex::default(), appends_left: Mutex::new(0) };
        let bytes = super::read(&history.path, FILE_BYTES_MAX).unwrap_or_else(|error| {
            tracing::warn!(path = %history.path.display(), %error, "cannot read the chart history; starting with an empty one");
            Vec::new()
        });
        let mut rest = bytes.as_slice();
        while let Some((ring, frame)) = Frame::read(&mut rest) {
            history.push(ring, frame);
        }
        history
    }

    fn push(&self, ring: usize, frame: Frame) {
        let frames = &mut self.rings.lock()[ring];
        if frames.len() == RINGS[ring].1 {
            frames.pop_front();
        }
        frames.push_back(Arc::new(frame));
    }

    /// Adds a sample, and persists the means of the intervals that it completes. The sample stays in memory if that
    /// fails.
    pub(crate) fn add(&self, sample: Frame) -> anyhow::Result<()> {
        let (mut bytes, mut next) = (Vec::new(), Some(sample));
        for ring in 0..RINGS.len() {
            let Some(frame) = next else { break };
            next = self.step_ended_by(ring, frame.time_ms);
            if ring > 0 {
                frame.write(ring, &mut bytes);
            }
            self.push(ring, frame);
        }
        if bytes.is_empty() { Ok(()) } else { self.persist(&bytes) }
    }

    /// The mean of a ring's last frames, if a frame at this time starts a new interval of the next ring.
    fn step_ended_by(&self, ring: usize, time_ms: i64) -> Option<Frame> {
        let (step_ms, _) = RINGS.get(ring + 1)?;
        let frames = self.rings.lock()[ring].clone();
        let last_ms = frames.back()?.time_ms;
        let same: Vec<_> =
            frames.iter().rev().take_while(|frame| frame.time_ms / step_ms == last_ms / step_ms).collect();
        (time_ms / step_ms != last_ms / step_ms).then(|| Frame::mean(last_ms, &same))
    }

    fn persist(&self, new: &[u8]) -> anyhow::Result<()> {
        // Reset the counter first, so that the next write after a failure rewrites the file.
        let left = std::mem::take(&mut *self.appends_left.lock());
        if left > 0 {
            super::open(&self.path)?.write_all(new)?;
        } else {
            let (rings, mut all) = (self.rings.lock().clone(), Vec::new());
            for (ring, frames) in rings.iter().enumerate().skip(1) {
                frames.iter().for_each(|frame| frame.write(ring, &mut all));
            }
            super::replace(&self.path, &all)?;
        }
        *self.appends_left.lock() = left.checked_sub(1).unwrap_or(APPENDS_MAX);
        Ok(())
    }

    /// Uses the finest ring that is long enough, and fills in the time before and after its frames from the other
    /// rings.
    pub(crate) fn span(&self, from_ms: i64, to_ms: i64) -> Span {
        let rings = self.rings.lock().clone();
        let is_enough = |(step_ms, count): &(i64, usize)| to_ms.saturating_sub(from_ms) <= step_ms * *count as i64;
        let order = match RINGS.iter().position(is_enough) {
            Some(0) => [0, 1, 2],
            Some(1) => [1, 0, 2],
            _ => [2, 1, 0],
        };
        let mut chosen: Vec<(&Arc<Frame>, i64)> = Vec::new();
        for ring in order {
            let covered = chosen.first().zip(chosen.last()).map(|(first, last)| first.0.time_ms..=last.0.time_ms);
            let is_wanted =
                |at| (from_ms..=to_ms).contains(&at) && covered.as_ref().is_none_or(|span| !span.contains(&at));
            let step_ms = RINGS[ring.max(1)].0;
            chosen.extend(rings[ring].iter().filter(|frame| is_wanted(frame.time_ms)).map(|frame| (frame, step_ms)));
            chosen.dyn_sort_by_key(|(frame, _)| frame.time_ms);
        }
        let mut frames = Vec::new();
        for (at, &(frame, step_ms)) in chosen.iter().enumerate() {
            frames.push(frame.clone());
            if chosen
                .get(at + 1)
                .is_some_and(|(next, other_ms)| next.time_ms - frame.time_ms > 2 * step_ms.max(*other_ms))
            {
                frames.push(Arc::new(Frame::new(frame.time_ms + step_ms, false, Vec::new())));
            }
        }
        Span(frames)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(history: &History, second: i64, value: f32) -> anyhow::Result<()> {
        history.add(Frame::new(second * 1000, true, vec![(key("topic", "T"), [value; 3])]))
    }

    fn shown(history: &History, name: &str) -> String {
        let span = history.span(0, 3_600_000);
        span.of(key("topic", name))
            .map(|(at, sample)| format!("{}:{}", at / 1000, sample[0]))
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn means_survive_a_restart_and_truncation_of_the_file_at_any_length() {
        let directory = tempfile::tempdir().unwrap();
        let history = History::load(directory.path(), "a:1");
        for (second, value) in [(0, 1.0), (10, f32::NAN), (30, 3.0), (60, 7.0), (120, 9.0)] {
            add(&history, second, value).unwrap();
        }
        assert_eq!(shown(&History::load(directory.path(), "a:1"), "T"), "30:2 60:7");
        let bytes = std::fs::read(&history.path).unwrap();
        for length in 0..bytes.len() {
            std::fs::write(&history.path, &bytes[..length]).unwrap();
            assert_eq!(
                shown(&History::load(directory.path(), "a:1"), "T"),
                if length < bytes.len() / 2 { "" } else { "30:2" }
            );
        }
    }

    #[test]
    fn a_pause_is_unknown_an_idle_topic_is_zero_and_a_clock_set_back_loses_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let history = History::load(directory.path(), "a:1");
        for second in [600, 605, 5] {
            add(&history, second, 1.0).unwrap();
        }
        assert_eq!(shown(&history, "idle"), "5:0 65:NaN 600:0 605:0");
    }

    #[test]
    fn frames_are_persisted_after_a_failed_write() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing");
        let history = History::load(&missing, "a:1");
        add(&history, 0, 1.0).unwrap();
        add(&history, 60, 2.0).unwrap_err();
        std::fs::create_dir(&missing).unwrap();
        add(&history, 120, 3.0).unwrap();
        assert_eq!(shown(&History::load(&missing, "a:1"), "T"), "0:1 60:2");
    }
}
