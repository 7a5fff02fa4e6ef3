//! Splits the bytes that a connection receives into frames.

use raptormq_protocol::frame::{self, Frame, FrameError, PREFIX_BYTES};

/// Copying a shorter frame costs less than a further read.
const LARGE_FRAME_BYTES: usize = 16 << 10;

/// Whether to continue with the next frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    Continue,
    /// Stop for this turn; the remaining bytes are buffered.
    Stop,
}

/// Bytes received but not handled yet. Complete frames are handled in the read buffer; only the remainder is copied
/// here, and its memory is freed as soon as it is handled. The buffer grows with the bytes received, never with the
/// length that a frame announces.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    buffer: Vec<u8>,
    /// Bytes at the front of `buffer` that have been handled.
    handled: usize,
}

impl Inbox {
    /// Bytes of memory allocated.
    pub(crate) fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// The length of the frame at the front, once that is known.
    pub(crate) fn announced_len(&self) -> Option<usize> {
        frame::announced_len(&self.buffer[self.handled..])
    }

    /// If `data` continues the buffered bytes with large frames and ends within one, returns the length that would
    /// complete it. The lengths are not validated yet.
    pub(crate) fn end_of_cut_frame(&self, data: &[u8]) -> Option<usize> {
        let mut end = match self.buffer.len() - self.handled {
            0 => 0,
            buffered => self.announced_len()?.checked_sub(buffered)?,
        };
        while end < data.len() {
            end += frame::announced_len(&data[end..]).filter(|len| *len >= LARGE_FRAME_BYTES)?;
        }
        (end > data.len()).then_some(end)
    }

    /// Passes each complete frame in the buffered bytes, followed by `data`, to `take` until it returns [`Flow::Stop`].
    #[inline]
    pub(crate) fn drain(
        &mut self,
        mut data: &[u8],
        frame_bytes_max: usize,
        take: &mut impl FnMut(&[u8], &Frame) -> Flow,
    ) -> Result<Flow, FrameError> {
        while self.handled < self.buffer.len() {
            match frame::split(&self.buffer[self.handled..], frame_bytes_max)? {
                Some(frame) => {
                    let end = self.handled + frame.len();
                    let flow = take(&self.buffer[self.handled..end], &frame);
                    self.handled = end;
                    if flow == Flow::Stop {
                        self.keep(data);
                        return Ok(Flow::Stop);
                    }
                }
                None if data.is_empty() => {
                    self.compact();
                    return Ok(Flow::Continue);
                }
                None => {
                    let count = self.missing().min(data.len());
                    let (part, rest) = data.split_at(count);
                    self.compact();
                    self.grow(count);
                    self.buffer.extend_from_slice(part);
                    data = rest;
                }
            }
        }
        self.compact();
        while let Some(frame) = frame::split(data, frame_bytes_max)? {
            let (bytes, rest) = data.split_at(frame.len());
            let flow = take(bytes, &frame);
            data = rest;
            if flow == Flow::Stop {
                self.keep(data);
                return Ok(Flow::Stop);
            }
        }
        if !data.is_empty() {
            self.keep(data);
        }
        Ok(Flow::Continue)
    }

    /// Bytes still missing from the first frame, or from its prefix while its length is unknown.
    fn missing(&self) -> usize {
        let have = &self.buffer[self.handled..];
        let whole = match frame::announced_len(have) {
            Some(announced) if have.len() >= PREFIX_BYTES => announced,
            _ => PREFIX_BYTES,
        };
        whole.saturating_sub(have.len())
    }

    fn keep(&mut self, data: &[u8]) {
        self.compact();
        if !data.is_empty() {
            self.buffer.reserve_exact(data.len());
            self.buffer.extend_from_slice(data);
        }
    }

    /// Reserves `count` more bytes. Spare capacity at most doubles the buffer and never exceeds what the frame needs.
    fn grow(&mut self, count: usize) {
        if self.buffer.capacity() - self.buffer.len() < count {
            let spare = self.buffer.len().min(self.missing());
            self.buffer.reserve_exact(count.max(spare));
        }
    }

    /// Discards the handled bytes, and frees the memory if nothing remains.
    #[inline]
    fn compact(&mut self) {
        if self.handled == self.buffer.len() {
            self.buffer = Vec::new();
        } else if self.handled > 0 {
            self.buffer.drain(..self.handled);
        }
        self.handled = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const MAX: usize = 1 << 20;

    fn frame_of(size: usize, fill: u8) -> Vec<u8> {
        let mut bytes = (4 + size as u32).to_be_bytes().to_vec();
        bytes.extend_from_slice(&[0; 4]);
        bytes.resize(8 + size, fill);
        bytes
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn frames_are_reassembled_however_they_are_split(
            sizes in prop::collection::vec(0usize..3000, 1..20),
            cuts in prop::collection::vec(1usize..2000, 1..20),
            stop_every in 1usize..5,
        ) {
            let frames: Vec<Vec<u8>> = sizes.iter().enumerate().map(|(at, size)| frame_of(*size, at as u8)).collect();
            let wire: Vec<u8> = frames.concat();
            let mut inbox = Inbox::default();
            let mut got: Vec<Vec<u8>> = Vec::new();
            let mut at = 0;
            for cut in cuts.iter().cycle() {
                let end = (at + cut).min(wire.len());
                let mut data = wire[at..end].to_vec();
                let mut flow = Flow::Stop;
                while flow == Flow::Stop {
                    flow = inbox.drain(&data, MAX, &mut |bytes, frame| {
                        assert_eq!(bytes.len(), frame.len());
                        got.push(bytes.to_vec());
                        if got.len().is_multiple_of(stop_every) { Flow::Stop } else { Flow::Continue }
                    }).unwrap();
                    data.clear();
                }
                at = end;
                if at == wire.len() {
                    break;
                }
            }
            prop_assert_eq!(got, frames);
            prop_assert_eq!(inbox.capacity(), 0);
        }
    }

    #[test]
    fn the_end_of_a_cut_frame_is_known_if_the_frames_are_large() {
        let wire = [20_000, 30_000, 100, 20_000].map(|len| frame_of(len - PREFIX_BYTES, 7)).concat();
        for (read, expected) in [
            (0..10_000, Some(20_000)),
            (0..25_000, Some(50_000)),
            (5_000..25_000, Some(45_000)),
            (0..50_000, None),
            // A length field is cut.
            (0..20_002, None),
            (2..25_000, None),
            // A small frame ends the search.
            (0..60_000, None),
        ] {
            let mut inbox = Inbox::default();
            inbox.drain(&wire[..read.start], MAX, &mut |_, _| Flow::Continue).unwrap();
            assert_eq!(inbox.end_of_cut_frame(&wire[read.clone()]), expected, "{read:?}");
        }
    }

    #[test]
    fn memory_grows_with_what_arrived_and_not_with_what_was_announced() {
        let mut wire = (MAX as u32 - 4).to_be_bytes().to_vec();
        wire.extend_from_slice(&[0; 4]);
        wire.resize(MAX, 7);
        let mut inbox = Inbox::default();
        let mut count = 0;
        for (index, piece) in wire.chunks(1000).enumerate() {
            inbox
                .drain(piece, MAX, &mut |_, _| {
                    count += 1;
                    Flow::Continue
                })
                .unwrap();
            let arrived = (index + 1) * 1000;
            assert!(inbox.capacity() <= (2 * arrived).min(MAX), "{} of {arrived}", inbox.capacity());
        }
        assert_eq!((count, inbox.capacity()), (1, 0));
    }
}
