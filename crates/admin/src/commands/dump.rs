//! `dumpCompactionLog`: prints the messages in a compaction log, ours or RocketMQ's, or any other file of records.
//! It needs no server.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};

use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::record::{RecordHead, RecordView};

use crate::command::{Arguments, Command, Kind, Opt, Run};
use crate::failure::{Failure, Result};
use crate::output::message::fields_of;
use crate::session::{Session, line};

/// Size of a record's first two fields.
const HEAD_BYTES: usize = 8;
/// Size of the largest record that is read. By default, brokers accept messages of up to 4 MiB.
const RECORD_BYTES_MAX: u64 = 256 << 20;

/// The magic number and version of a segment of RaptorMQ's compacted logs (`docs/internals/formats.md`).
const SEGMENT_MAGIC: &[u8] = b"RMQCSEGM\0\0\0\x01";
/// The size of a segment's header without its index entries, and of one entry.
const SEGMENT_HEADER_BYTES: u64 = 20;
const SEGMENT_ENTRY_BYTES: u64 = 48;

pub(crate) const COMMAND: Command = Command {
    name: "dumpCompactionLog",
    about: "Print the messages in a file of a compacted topic, or of a commit log",
    kind: Kind::Shows,
    options: &[Opt::path("f", "file", "The file")],
    run: Run::Handler(|session, arguments| Box::pin(dump(session, arguments))),
};

async fn dump(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let Some(path) = arguments.get("f") else {
        line!(session, "miss dump log file name");
        return Err(Failure::argument("no file specified; use -f FILE"));
    };
    let failed = |error| Failure::File { path: path.to_owned(), error };
    let file = std::fs::metadata(path).map_err(failed)?;
    if !file.is_file() {
        return Err(Failure::argument(format!("{path}: not a regular file")));
    }
    let mut reader = BufReader::new(File::open(path).map_err(failed)?);
    let (mut at, mut record) = (records_start(reader.fill_buf().map_err(failed)?), Vec::new());
    if at > file.len() {
        return Err(Failure::argument(format!("{path}: the file ends within its index of {at} bytes")));
    }
    reader.seek(SeekFrom::Start(at)).map_err(failed)?;
    loop {
        match read_record(&mut reader, file.len() - at, &mut record).map_err(failed)? {
            ReadResult::Message(message, body_bytes) => print(session, &message, body_bytes)?,
            ReadResult::End => return Ok(()),
            ReadResult::Invalid(why) => {
                return Err(Failure::argument(format!("{path}: stopped at an invalid record at byte {at}: {why}")));
            }
        }
        at += record.len() as u64;
        session.progress(|| format!("byte {at} of {}", file.len()));
    }
}

/// Where the records begin in a file that starts with `head`.
fn records_start(head: &[u8]) -> u64 {
    let entry_count =
        head.strip_prefix(SEGMENT_MAGIC).and_then(<[u8]>::first_chunk).map(|count| u32::from_be_bytes(*count));
    entry_count.map_or(0, |count| SEGMENT_HEADER_BYTES + SEGMENT_ENTRY_BYTES * u64::from(count))
}

fn print(session: &Session<'_>, message: &MessageExt, body_bytes: usize) -> Result<()> {
    if session.is_json() {
        let mut fields = fields_of(message);
        fields.retain(|(name, _)| *name != "brokerName" && *name != "bodySize");
        fields.push(("bodySize", body_bytes.into()));
        return session.record(&fields);
    }
    line!(session, "{message}");
    Ok(())
}

/// The result of reading at a position in the file.
#[derive(Debug)]
enum ReadResult {
    /// A message without its body, and the size of the body.
    Message(Box<MessageExt>, usize),
    /// The end of the written data. Brokers preallocate their files.
    End,
    Invalid(String),
}

/// Reads the next record into `record`. `left` is the number of bytes remaining in the file.
fn read_record(reader: &mut impl Read, left: u64, record: &mut Vec<u8>) -> std::io::Result<ReadResult> {
    record.clear();
    reader.by_ref().take(left.min(HEAD_BYTES as u64)).read_to_end(record)?;
    match RecordHead::read(record) {
        RecordHead::Record(size) if size as u64 > RECORD_BYTES_MAX => {
            return Ok(ReadResult::Invalid(format!(
                "record size {size} exceeds the limit of {RECORD_BYTES_MAX} bytes"
            )));
        }
        RecordHead::Record(size) => {
            reader.take((size - HEAD_BYTES) as u64).read_to_end(record)?;
        }
        RecordHead::Blank(_) => return Ok(ReadResult::End),
        RecordHead::Nothing if record.iter().all(|byte| *byte == 0) => return Ok(ReadResult::End),
        RecordHead::Nothing => {}
    }
    Ok(match RecordView::parse(record) {
        // RocketMQ prints neither the body nor a broker name.
        Ok(view) => {
            let message = MessageExt { broker_name: "null".to_owned(), ..MessageExt::bare(&view) };
            ReadResult::Message(Box::new(message), view.body.len())
        }
        Err(error) => ReadResult::Invalid(error.to_string()),
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use raptormq_protocol::message::record::{RecordParts, blank, encode};

    use super::*;

    /// Offsets that the tests corrupt: the high bytes of the magic number and of the body length.
    const MAGIC_AT: usize = 4;
    const BODY_LENGTH_AT: usize = 84;

    /// An encoded sample record.
    pub(crate) fn record() -> Vec<u8> {
        let mut bytes = Vec::new();
        let parts = RecordParts {
            topic: "Prices",
            queue_id: 1,
            flag: 0,
            sys_flag: 0,
            born_timestamp_ms: 1_795_264_112_177,
            born_host: "127.0.0.1:36036".parse().unwrap(),
            store_host: "127.0.0.1:20911".parse().unwrap(),
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: b"7",
            properties: &["KEYS\u{1}bread\u{2}"],
        };
        encode(&parts, &mut bytes).unwrap();
        bytes
    }

    /// Returns the keys of the messages in a file, and the error that stopped the read, if any.
    fn read(mut file: &[u8]) -> (Vec<String>, Option<String>) {
        let (mut keys, mut record) = (Vec::new(), Vec::new());
        loop {
            let left = file.len() as u64;
            match read_record(&mut file, left, &mut record).unwrap() {
                ReadResult::Message(message, _) => keys.push(message.keys().unwrap().to_owned()),
                ReadResult::End => return (keys, None),
                ReadResult::Invalid(why) => return (keys, Some(why)),
            }
        }
    }

    #[test]
    fn a_file_ends_where_nothing_was_written() {
        let both = vec!["bread".to_owned(); 2];
        for end in [&[][..], &[0; 3], &[0; 100], &blank(100)] {
            assert_eq!(read(&[&record()[..], &record(), end].concat()), (both.clone(), None), "{end:?}");
        }
    }

    #[test]
    fn the_index_of_a_segment_is_skipped() {
        let segment = [SEGMENT_MAGIC, &2_u32.to_be_bytes()].concat();
        assert_eq!([&segment[..], &record(), SEGMENT_MAGIC].map(records_start), [116, 0, 0]);
    }

    #[test]
    fn invalid_records_are_reported() {
        let whole = record();
        for at in 1..whole.len() {
            let (keys, why) = read(&[&whole[..], &whole[..at]].concat());
            // The first three bytes of a size may be zeros, which look like unwritten space.
            assert!(keys.len() == 1 && (why.is_some() || at < MAGIC_AT), "{at}: {why:?}");
        }
        for (at, expected) in [(0, "exceeds the limit"), (MAGIC_AT, "invalid record header"), (BODY_LENGTH_AT, "body")]
        {
            let mut damaged = whole.clone();
            damaged[at] ^= 0x40;
            let (keys, why) = read(&[&whole[..], &damaged].concat());
            assert!(keys.len() == 1 && why.as_ref().is_some_and(|why| why.contains(expected)), "{at}: {why:?}");
        }
    }
}
