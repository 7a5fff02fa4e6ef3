//! The read buffer of a client connection.

use std::time::Duration;

use bytes::Bytes;
use raptormq_protocol::frame::{self, Frame, FrameError};
use tokio::time::Instant;

/// The size of the buffer, and of a read, unless a frame is larger.
const READ_BYTES: usize = 64 << 10;
/// The limit for all lent buffers together. A larger buffer is freed as soon as its frame is handled.
const RETAINED_BYTES_MAX: usize = 8 << 20;
/// A buffer is not lent to a frame that is this many times smaller, whose response might be kept for long.
const LENT_RATIO_MAX: usize = 4;
/// Grown buffers are freed by the first read that follows this long after the last large frame.
const RETENTION: Duration = Duration::from_secs(1);

/// Grows to fit a frame and lends its memory to the response, so that a series of large responses needs neither copies
/// nor new buffers. It grows with the bytes received, never with the length that a frame announces.
#[derive(Default)]
pub(super) struct ReadBuffer {
    bytes: Vec<u8>,
    /// The number of bytes at the front that have been handled.
    handled: usize,
    /// The number of bytes at the front that have been received.
    filled: usize,
    /// When a large frame was last read, if the buffer has grown.
    needed_at: Option<Instant>,
    /// Earlier buffers, each of which is used again once its response has been dropped.
    lent: Vec<Bytes>,
    /// Whether a lent buffer is freed with its response instead.
    pub(super) frees_lent: bool,
}

/// A complete frame.
pub(super) struct Received<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) frame: Frame,
    /// The buffer that contains `bytes`, if a response may share it.
    pub(super) owner: Option<&'a Bytes>,
}

impl ReadBuffer {
    pub(super) fn new(frees_lent: bool) -> ReadBuffer {
        ReadBuffer { frees_lent, ..ReadBuffer::default() }
    }

    /// The space for the next read. [`next_frame`](ReadBuffer::next_frame) must have returned all complete frames.
    #[inline]
    pub(super) fn space(&mut self) -> &mut [u8] {
        if self.handled > 0 {
            self.discard_handled();
        }
        // Whatever was read beyond a large frame would have to be moved.
        let wanted = frame::announced_len(&self.bytes[..self.filled]).unwrap_or(0).max(READ_BYTES);
        if self.bytes.is_empty() {
            self.renew();
        } else if self.filled == self.bytes.len() {
            self.bytes.resize(wanted.min(self.filled * 2), 0);
        }
        let end = wanted.min(self.bytes.len());
        &mut self.bytes[self.filled..end]
    }

    /// The length of the partly received frame, if the buffer has to grow for it.
    pub(super) fn large_frame_bytes(&self) -> Option<usize> {
        frame::announced_len(&self.bytes[self.handled..self.filled]).filter(|bytes| *bytes > READ_BYTES)
    }

    /// Records a read into the [`space`](ReadBuffer::space).
    #[inline]
    pub(super) fn advance(&mut self, count: usize, now: Instant) {
        self.filled += count;
        if self.filled > READ_BYTES {
            self.needed_at = Some(now);
        } else if self.needed_at.is_some_and(|needed_at| now - needed_at >= RETENTION) {
            self.shrink();
        }
    }

    /// Takes the next complete frame.
    #[inline]
    pub(super) fn next_frame(&mut self, frame_bytes_max: usize) -> Result<Option<Received<'_>>, FrameError> {
        let start = self.handled;
        let Some(frame) = frame::split(&self.bytes[start..self.filled], frame_bytes_max)? else { return Ok(None) };
        if frame.len() > READ_BYTES && self.can_lend() {
            let owner = self.lend();
            return Ok(Some(Received { bytes: &owner[..frame.len()], frame, owner: Some(owner) }));
        }
        self.handled += frame.len();
        Ok(Some(Received { bytes: &self.bytes[start..self.handled], frame, owner: None }))
    }

    fn can_lend(&self) -> bool {
        let lent_bytes: usize = self.lent.iter().map(Bytes::len).sum();
        self.bytes.len() < self.filled * LENT_RATIO_MAX && lent_bytes + self.bytes.len() <= RETAINED_BYTES_MAX
    }

    /// Gives up the buffer. A large frame is alone in it, because reads stop at its end.
    fn lend(&mut self) -> &Bytes {
        self.filled = 0;
        self.lent.push(std::mem::take(&mut self.bytes).into());
        &self.lent[self.lent.len() - 1]
    }

    /// Prefers the most recently used buffer, which may still be in the CPU's cache.
    #[cold]
    fn renew(&mut self) {
        if self.frees_lent {
            self.lent.clear();
        }
        self.bytes = match self.lent.iter().rposition(Bytes::is_unique) {
            Some(index) => self.lent.remove(index).into(),
            None => vec![0; READ_BYTES],
        };
    }

    fn discard_handled(&mut self) {
        if self.handled < self.filled {
            self.bytes.copy_within(self.handled..self.filled, 0);
        }
        self.filled -= std::mem::take(&mut self.handled);
        if self.bytes.len() > RETAINED_BYTES_MAX {
            self.shrink();
        }
    }

    #[cold]
    fn shrink(&mut self) {
        self.bytes = self.bytes[..READ_BYTES].to_vec();
        self.lent.clear();
        self.needed_at = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 16 << 20;

    fn frame_of(len: usize) -> Vec<u8> {
        [&(len as u32 - 4).to_be_bytes()[..], &[0; 4], &vec![len as u8; len - 8]].concat()
    }

    /// Returns the frames of `wire`, which arrives in reads of up to `step` bytes.
    fn receive(buffer: &mut ReadBuffer, mut wire: &[u8], step: usize, now: Instant) -> Vec<Bytes> {
        let mut frames = Vec::new();
        loop {
            let space = buffer.space();
            let count = space.len().min(step).min(wire.len());
            if count == 0 {
                return frames;
            }
            space[..count].copy_from_slice(wire.split_off(..count).unwrap());
            buffer.advance(count, now);
            while let Some(Received { bytes, owner, .. }) = buffer.next_frame(MAX).unwrap() {
                frames.push(owner.map_or_else(|| Bytes::copy_from_slice(bytes), |owner| owner.slice_ref(bytes)));
            }
        }
    }

    #[test]
    fn frames_are_the_same_wherever_reads_end() {
        let frames = [READ_BYTES - 2, 8, READ_BYTES, READ_BYTES + 1, 9, 300_000, 200_000, 100].map(frame_of);
        for step in [3, 1000, READ_BYTES, MAX] {
            assert!(receive(&mut ReadBuffer::default(), &frames.concat(), step, Instant::now()) == frames, "{step}");
        }
    }

    #[test]
    fn memory_follows_what_has_recently_arrived() {
        let mut buffer = ReadBuffer::default();
        let start = Instant::now();
        let huge = frame_of(MAX);
        for (wire, time, expected) in [
            (&huge[..100_000], start, READ_BYTES * 2),
            (&huge[100_000..], start, READ_BYTES),
            (&frame_of(1 << 20)[..], start, READ_BYTES + (1 << 20)),
            (&frame_of(100)[..], start, READ_BYTES + (1 << 20)),
            (&frame_of(100)[..], start + RETENTION, READ_BYTES),
        ] {
            receive(&mut buffer, wire, MAX, time);
            assert_eq!(buffer.bytes.capacity() + buffer.lent.iter().map(Bytes::len).sum::<usize>(), expected);
        }
    }

    #[test]
    fn a_buffer_that_frees_what_it_lends_keeps_nothing_of_a_large_frame() {
        let mut buffer = ReadBuffer::new(true);
        for frame in [4 << 20, READ_BYTES + 1, RETAINED_BYTES_MAX, MAX].map(frame_of) {
            assert!(receive(&mut buffer, &frame, MAX, Instant::now())[0] == frame);
            assert_eq!((buffer.bytes.capacity(), buffer.lent.len()), (READ_BYTES, 0));
        }
    }

    #[test]
    fn lent_buffers_are_reused_and_limited() {
        let mut buffer = ReadBuffer::default();
        let now = Instant::now();
        let frame = frame_of(1 << 20);
        for _ in 0..5 {
            receive(&mut buffer, &frame, MAX, now);
            assert_eq!(buffer.lent.len(), 1);
        }
        assert!(receive(&mut buffer, &frame_of(100_000), MAX, now)[0].is_unique(), "a far smaller frame is copied");
        let kept = receive(&mut buffer, &frame.repeat(12), MAX, now);
        assert_eq!(kept.iter().filter(|frame| !frame.is_unique()).count(), RETAINED_BYTES_MAX / frame.len());
    }
}
