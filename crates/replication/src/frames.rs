//! Outgoing frames: headers and slices of the log, written with as few system calls as possible.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};
use raptormq_store::Term;

use crate::wire::{CONFIRM, FrameHeader};

/// The master's side of a wire format.
pub(crate) trait Encoder {
    /// Whether the slave gets records that the master has not flushed yet. This is only safe if the slave will truncate
    /// the records that the master loses in a power failure.
    fn sends_unflushed(&self) -> bool {
        false
    }

    /// Adds frames of at most `frame_bytes` for a part of the log.
    fn part(&self, frames: &mut Frames, log_offset: i64, part: &Bytes, frame_bytes: usize) {
        frames.part(log_offset, part, frame_bytes);
    }

    /// Adds an empty frame.
    fn heartbeat(&self, frames: &mut Frames, log_offset: i64) {
        frames.heartbeat(log_offset);
    }

    /// Completes a write. Returns `false` if the term has ended, because the frames may have records of a later term.
    fn finish(&self, _frames: &mut Frames) -> bool {
        true
    }
}

/// The frames of a master that is not elected.
pub(crate) struct Classic;

impl Encoder for Classic {}

/// The frames of an elected master. Each write ends with the confirm offset.
pub(crate) struct Elected<'a> {
    pub(crate) term: &'a Term,
    pub(crate) sends_unflushed: bool,
}

impl Encoder for Elected<'_> {
    fn sends_unflushed(&self) -> bool {
        self.sends_unflushed
    }

    fn finish(&self, frames: &mut Frames) -> bool {
        frames.confirm(self.term.confirmed().value());
        !self.term.is_over()
    }
}

/// A queue of frames that have not been written yet.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    pieces: VecDeque<Bytes>,
    remaining: usize,
}

impl Frames {
    /// Bytes left to write.
    pub(crate) fn len(&self) -> usize {
        self.remaining
    }

    /// Whether there is nothing to write.
    pub(crate) fn is_empty(&self) -> bool {
        self.remaining == 0
    }

    /// Adds an empty frame.
    pub(crate) fn heartbeat(&mut self, log_offset: i64) {
        self.push(Bytes::copy_from_slice(&FrameHeader { log_offset, len: 0 }.encode()));
    }

    /// Adds the confirm offset.
    pub(crate) fn confirm(&mut self, log_offset: i64) {
        self.push(Bytes::copy_from_slice(&FrameHeader { log_offset, len: CONFIRM }.encode()));
    }

    /// Adds frames of at most `frame_bytes` for a part of the log.
    pub(crate) fn part(&mut self, log_offset: i64, part: &Bytes, frame_bytes: usize) {
        let mut at = 0;
        while at < part.len() {
            let len = frame_bytes.min(part.len() - at);
            // A frame's length is far below `i32::MAX`.
            let header = FrameHeader { log_offset: log_offset + at as i64, len: len as i32 };
            self.push(Bytes::copy_from_slice(&header.encode()));
            self.push(part.slice(at..at + len));
            at += len;
        }
    }

    pub(crate) fn push(&mut self, piece: Bytes) {
        self.remaining += piece.len();
        self.pieces.push_back(piece);
    }
}

impl Buf for Frames {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&[], |piece| piece)
    }

    fn advance(&mut self, count: usize) {
        let mut left = count;
        self.remaining -= count;
        while let Some(piece) = self.pieces.front_mut()
            && left > 0
        {
            let step = left.min(piece.len());
            piece.advance(step);
            left -= step;
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
    }

    fn chunks_vectored<'a>(&'a self, into: &mut [IoSlice<'a>]) -> usize {
        for (slice, piece) in into.iter_mut().zip(&self.pieces) {
            *slice = IoSlice::new(piece);
        }
        into.len().min(self.pieces.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_becomes_frames_that_follow_each_other() {
        let mut frames = Frames::default();
        frames.part(100, &Bytes::from_static(b"abcde"), 2);
        frames.heartbeat(105);

        let mut written = Vec::new();
        // Simulates a socket that accepts only a few bytes per write.
        while frames.has_remaining() {
            let mut slices = [IoSlice::new(&[]); 3];
            let count = frames.chunks_vectored(&mut slices);
            let first = slices[0].iter().take(5).copied().collect::<Vec<u8>>();
            assert!(count > 0);
            written.extend_from_slice(&first);
            frames.advance(first.len());
        }

        let header = |log_offset, len| FrameHeader { log_offset, len }.encode().to_vec();
        let wanted = [header(100, 2), b"ab".to_vec(), header(102, 2), b"cd".to_vec(), header(104, 1), b"e".to_vec()];
        assert_eq!(written, [wanted.concat(), header(105, 0)].concat());
    }
}
