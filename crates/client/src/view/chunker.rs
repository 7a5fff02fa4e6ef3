//! Copies the messages of a pull's or a pop's response into the chunks that [`Encoded`] messages share.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::record::RecordView;

use super::encoded::{CHUNK_BYTES_MAX, Chunk, Encoded, Origin};

/// Copies a sequence of messages into chunks, from front to back. Its methods take slices of that sequence.
pub(crate) struct Chunker<'a> {
    /// The sequence, from the start of the current chunk.
    rest: &'a [u8],
    current: Option<Arc<Chunk>>,
    origin: &'a Arc<Origin>,
    batch: Option<Arc<MessageExt>>,
}

impl<'a> Chunker<'a> {
    pub(crate) fn new(messages: &'a [u8], origin: &'a Arc<Origin>, batch: Option<Arc<MessageExt>>) -> Chunker<'a> {
        Chunker { rest: messages, current: None, origin, batch }
    }

    /// Copies the message that extends from the start of `from` to the end of its properties. It must be valid and
    /// uncompressed.
    #[inline(always)]
    pub(crate) fn encode(&mut self, from: &[u8], record: &RecordView<'_>) -> Encoded {
        let chunk = self.cover(from, record.properties_bytes);
        let properties = self.locate(record.properties_bytes);
        Encoded {
            // A record's size has 32 bits.
            start: self.locate(from).start as u32,
            properties: properties.start as u32..properties.end as u32,
            body: chunk.bytes.slice(self.locate(record.body)),
            chunk,
            flag: record.flag,
            queue_id: record.queue_id,
            queue_offset: record.queue_offset,
            reconsume_times: record.reconsume_times,
            consume_start_ms: None,
            decoded: OnceLock::new(),
        }
    }

    /// Returns a chunk with everything from the start of `first` to the end of `last`, and makes it the current one.
    #[inline(always)]
    fn cover(&mut self, first: &[u8], last: &[u8]) -> Arc<Chunk> {
        let end = self.locate(last).end;
        match &self.current {
            Some(chunk) if end <= chunk.bytes.len() => chunk.clone(),
            _ => self.start_chunk(self.locate(first).start..end),
        }
    }

    #[cold]
    fn start_chunk(&mut self, message: Range<usize>) -> Arc<Chunk> {
        self.rest = &self.rest[message.start..];
        // A message that is cut off is copied again. Neighbors tend to have the same size, so a multiple avoids that.
        let size = message.len() * (CHUNK_BYTES_MAX / message.len()).max(1);
        let bytes = Bytes::copy_from_slice(&self.rest[..size.min(self.rest.len())]);
        self.current.insert(Arc::new(Chunk { bytes, origin: self.origin.clone(), batch: self.batch.clone() })).clone()
    }

    /// The position of `part`, relative to the current chunk.
    fn locate(&self, part: &[u8]) -> Range<usize> {
        let start = part.as_ptr().addr() - self.rest.as_ptr().addr();
        start..start + part.len()
    }
}
