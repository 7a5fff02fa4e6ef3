//! The send workload for NATS and Kafka: one message per request, each acknowledged.

use std::io::Write;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::conn::Workload;
use crate::message;
use crate::wire::{self, Frame, Response};
use crate::workload::Target;

/// Publishes to the subjects `TOPIC.QUEUE` of a JetStream stream.
pub struct NatsLoad {
    target: Target,
    inbox: String,
    body: Vec<u8>,
    sent: u32,
}

impl NatsLoad {
    pub fn new(target: Target, conn: usize, size: usize) -> Self {
        NatsLoad { target, inbox: format!("_INBOX.{conn}"), body: message::filler(size), sent: 0 }
    }
}

impl Workload for NatsLoad {
    fn request(&mut self, _slot: usize, opaque: i32, out: &mut Vec<u8>) {
        let NatsLoad { target, inbox, body, sent } = self;
        if *sent == 0 {
            let _ = write!(out, "CONNECT {{\"verbose\":false,\"pedantic\":false}}\r\nSUB {inbox}.* 1\r\n");
        }
        *sent += 1;
        let _ = write!(out, "PUB {}.{} {inbox}.{opaque} {}\r\n", target.topic, *sent % target.queues, body.len());
        out.extend_from_slice(body);
        out.extend_from_slice(b"\r\n");
    }

    /// Skips INFO and PING; the server waits minutes for a PONG.
    fn parse(buffer: &[u8]) -> Result<Option<Frame<'_>>, String> {
        let mut lines = buffer.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
        let Some(line) = lines.next() else { return Ok(None) };
        if line.starts_with(b"INFO") || line.starts_with(b"PING") {
            return Ok(Some(Frame { response: Response::default(), body: &[], length: line.len() }));
        }
        let text = String::from_utf8_lossy(line);
        let opaque = text.strip_prefix("MSG _INBOX.").and_then(|rest| rest.split(['.', ' ']).nth(1)?.parse().ok());
        let opaque = opaque.ok_or_else(|| format!("unexpected line from NATS: {text}"))?;
        Ok(lines
            .next()
            .map(|ack| response_frame(opaque, (!ack.starts_with(b"{\"stream\":")).into(), line.len() + ack.len())))
    }
}

/// Produces to the partitions of a Kafka topic. One broker must lead all of them.
pub struct KafkaLoad {
    target: Target,
    acks: i16,
    batch: Vec<u8>,
    sent: u32,
}

impl KafkaLoad {
    pub fn new(target: Target, conn: usize, size: usize, acks: i16) -> Self {
        KafkaLoad { target, acks, batch: record_batch(&message::filler(size)), sent: conn as u32 }
    }
}

impl Workload for KafkaLoad {
    fn request(&mut self, _slot: usize, opaque: i32, out: &mut Vec<u8>) {
        self.sent += 1;
        let parts: [&[u8]; 12] = [
            &[0, 0, 0, 7], // Produce, version 7
            &opaque.to_be_bytes(),
            &[0, 0, 0xFF, 0xFF], // an empty client id, no transaction
            &self.acks.to_be_bytes(),
            &30_000_i32.to_be_bytes(), // timeout
            &1_i32.to_be_bytes(),      // topics
            &(self.target.topic.len() as i16).to_be_bytes(),
            self.target.topic.as_bytes(),
            &1_i32.to_be_bytes(), // partitions
            &(self.sent % self.target.queues).to_be_bytes(),
            &(self.batch.len() as i32).to_be_bytes(),
            &self.batch,
        ];
        out.extend_from_slice(&parts.iter().map(|part| part.len() as i32).sum::<i32>().to_be_bytes());
        parts.iter().for_each(|part| out.extend_from_slice(part));
    }

    fn parse(buffer: &[u8]) -> Result<Option<Frame<'_>>, String> {
        let Some((length, rest)) = buffer.split_first_chunk() else { return Ok(None) };
        let Some(frame) = rest.get(..u32::from_be_bytes(*length) as usize) else { return Ok(None) };
        // The error code is followed by two offsets, the append time and the throttle time.
        let (Some(opaque), Some([high, low, ..])) = (frame.first_chunk(), frame.last_chunk::<30>()) else {
            return Err(format!("Kafka sent a truncated response of {} bytes", frame.len()));
        };
        Ok(Some(response_frame(i32::from_be_bytes(*opaque), i16::from_be_bytes([*high, *low]).into(), 4 + frame.len())))
    }
}

fn response_frame(opaque: i32, code: i32, length: usize) -> Frame<'static> {
    Frame { response: Response { code, opaque, flag: wire::FLAG_RESPONSE, ..Response::default() }, body: &[], length }
}

/// A batch of one record without key and headers.
fn record_batch(body: &[u8]) -> Vec<u8> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |age| age.as_millis() as i64).to_be_bytes();
    let record = [&[0, 0, 0, 1], &*varint(body.len()), body, &[0]].concat();
    // Attributes and last offset delta, two times, no producer, the records.
    let checked = [&[0; 6][..], &now, &now, &[0xFF; 14], &1_i32.to_be_bytes(), &varint(record.len()), &record].concat();
    // No leader epoch, format 2.
    let counted = [&[0xFF; 4][..], &[2], &crc32c(&checked).to_be_bytes(), &checked].concat();
    [&[0; 8][..], &(counted.len() as i32).to_be_bytes(), &counted].concat()
}

fn varint(length: usize) -> Vec<u8> {
    let groups = std::iter::successors(Some(length << 1), |rest| Some(rest >> 7).filter(|rest| *rest > 0));
    groups.map(|rest| if rest > 0x7F { rest as u8 | 0x80 } else { rest as u8 }).collect()
}

fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82F6_3B78);
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}
