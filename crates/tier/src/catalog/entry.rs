//! The body of an entry: a list of changes, each a tag and its fields.

use smol_str::SmolStr;

use super::codec::{Decoder, Encoder};
use super::{Change, Deletion};
use crate::segment::Run;

const TAKE_OVER: u64 = 1;
const ADD: u64 = 2;
const ADVANCE: u64 = 3;
const REPLACE: u64 = 4;
const REWIND: u64 = 5;
const DELETE: u64 = 6;
const RESERVE: u64 = 7;
const METADATA: u64 = 8;
const PURGE: u64 = 9;

pub(super) fn encode(out: &mut Encoder, changes: &[Change]) {
    out.list(changes.iter(), encode_change);
}

pub(super) fn decode(body: &[u8]) -> Option<Vec<Change>> {
    let mut input = Decoder(body);
    let changes = input.list(decode_change)?;
    input.finish(changes)
}

fn encode_change(out: &mut Encoder, change: &Change) {
    match change {
        Change::TakeOver { epoch, address } => {
            out.unsigned(TAKE_OVER);
            out.signed(*epoch);
            out.text(address);
        }
        Change::Add(segment, runs) => {
            out.unsigned(ADD);
            out.segment(segment);
            encode_runs(out, runs);
        }
        Change::Advance(progress) => {
            out.unsigned(ADVANCE);
            out.progress(progress);
        }
        Change::Replace { old, new, dropped } => {
            out.unsigned(REPLACE);
            out.list(old.iter().copied(), Encoder::id);
            out.option(new.as_ref(), Encoder::segment);
            encode_runs(out, dropped);
        }
        Change::Rewind { to, dropped } => {
            out.unsigned(REWIND);
            out.progress(to);
            encode_runs(out, dropped);
        }
        Change::Delete(deletion) => {
            out.unsigned(DELETE);
            out.text(&deletion.topic);
            out.option(deletion.queue_id, Encoder::queue_id);
            out.signed(deletion.log_end);
        }
        Change::Reserve(topic, reserved_ms) => {
            out.unsigned(RESERVE);
            out.text(topic);
            out.option(*reserved_ms, Encoder::signed);
        }
        Change::Metadata(id, time_ms) => {
            out.unsigned(METADATA);
            out.id(*id);
            out.signed(*time_ms);
        }
        Change::Purge(names) => {
            out.unsigned(PURGE);
            out.list(names.iter().map(String::as_str), Encoder::text);
        }
    }
}

fn decode_change(input: &mut Decoder<'_>) -> Option<Change> {
    Some(match input.unsigned()? {
        TAKE_OVER => Change::TakeOver { epoch: input.signed()?, address: input.text()?.into() },
        ADD => Change::Add(input.segment()?, decode_runs(input)?),
        ADVANCE => Change::Advance(input.progress()?),
        REPLACE => Change::Replace {
            old: input.list(Decoder::id)?,
            new: input.option(Decoder::segment)?,
            dropped: decode_runs(input)?,
        },
        REWIND => Change::Rewind { to: input.progress()?, dropped: decode_runs(input)? },
        DELETE => Change::Delete(Deletion {
            topic: input.text()?.into(),
            queue_id: input.option(Decoder::queue_id)?,
            log_end: input.signed()?,
        }),
        RESERVE => Change::Reserve(input.text()?.into(), input.option(Decoder::signed)?),
        METADATA => Change::Metadata(input.id()?, input.signed()?),
        PURGE => Change::Purge(input.list(|input| input.text().map(String::from))?),
        _ => return None,
    })
}

/// Topics, log offsets and times are relative to the previous run.
fn encode_runs(out: &mut Encoder, runs: &[Run]) {
    let (mut topic, mut log_offset, mut last_ms) = ("", 0, 0);
    out.list(runs.iter(), |out, run| {
        out.option(Some(run.topic.as_str()).filter(|next| *next != topic), Encoder::text);
        out.queue_id(run.queue_id);
        out.queue_type(run.queue_type);
        out.signed(run.offsets.start);
        out.relative(run.offsets.end, run.offsets.start);
        out.relative(run.first_log_offset, log_offset);
        out.relative(run.last_log_offset, run.first_log_offset);
        out.relative(run.last_ms, last_ms);
        out.unsigned(run.bytes);
        (topic, log_offset, last_ms) = (&run.topic, run.first_log_offset, run.last_ms);
    });
}

fn decode_runs(input: &mut Decoder<'_>) -> Option<Vec<Run>> {
    let (mut topic, mut log_offset, mut last_ms) = (SmolStr::default(), 0, 0);
    input.list(|input| {
        if let Some(next) = input.option(Decoder::text)? {
            topic = next.into();
        }
        let (queue_id, queue_type, start) = (input.queue_id()?, input.queue_type()?, input.signed()?);
        let offsets = start..input.relative(start)?;
        log_offset = input.relative(log_offset)?;
        let last_log_offset = input.relative(log_offset)?;
        last_ms = input.relative(last_ms)?;
        let (topic, bytes) = (topic.clone(), input.unsigned()?);
        Some(Run {
            topic,
            queue_id,
            queue_type,
            offsets,
            first_log_offset: log_offset,
            last_log_offset,
            last_ms,
            bytes,
        })
    })
}
