//! Exports messages as a file. Message content is escaped so that spreadsheets do not evaluate it as a formula.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jiff::tz::TimeZone;
use raptormq_client::MessageExt;
use rust_xlsxwriter::{Format, Workbook};
use schemars::JsonSchema;
use serde::{Deserialize, Serializer as _};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::view;
use crate::bodies::{Formats, Readable};
use crate::failure::{Code, Result};
use crate::files::worker::Worker;
use crate::message_json::{self, READABLE_BODY};

pub const MESSAGES_MAX: usize = 10_000;
const BYTES_MAX: usize = 128 << 20;
/// What all exports of a server hold together. A download that has stalled leaves enough for the others.
const SHARED_BYTES_MAX: usize = 2 * BYTES_MAX;
/// How long an export waits for the others.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The capacity of an Excel cell, in UTF-16 code units.
const CELL_UNITS_MAX: usize = 32_767;
/// The columns of RocketMQ Dashboard's export.
const COLUMNS: [&str; 10] = [
    "topic",
    "msgId",
    "bornHost",
    "bornTimestamp",
    "storeTimestamp",
    "reconsumeTimes",
    "properties",
    "messageBody",
    "bodyCRC",
    "exception",
];
/// The column that tells a binary body, which is written in hex, from text that looks the same.
const ENCODING: &str = "bodyEncoding";

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ExportFormat {
    Csv,
    Json,
    Ndjson,
    Xlsx,
}

impl ExportFormat {
    pub fn content_type(self) -> &'static str {
        match self {
            ExportFormat::Csv => "text/csv; charset=utf-8",
            ExportFormat::Json => "application/json",
            ExportFormat::Ndjson => "application/x-ndjson",
            ExportFormat::Xlsx => "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
        }
    }
}

/// The memory that the exports of a server share. Each holds its part until its file is downloaded.
pub struct ExportMemory(Arc<Semaphore>);

/// A part of the [`ExportMemory`], with a permit for each byte.
pub struct Reservation(OwnedSemaphorePermit);

impl Default for ExportMemory {
    fn default() -> ExportMemory {
        ExportMemory(Arc::new(Semaphore::new(SHARED_BYTES_MAX)))
    }
}

impl ExportMemory {
    /// Waits until the largest export fits.
    pub async fn reserve(&self) -> Result<Reservation> {
        match tokio::time::timeout(WAIT_MAX, self.0.clone().acquire_many_owned(BYTES_MAX as u32)).await {
            Ok(Ok(permit)) => Ok(Reservation(permit)),
            _ => Err(Code::Busy.because("other exports are still being written or downloaded; try again later")),
        }
    }
}

impl Reservation {
    /// Keeps as much as the file needs, for as long as its bytes are in use.
    fn hold(self, content: Vec<u8>) -> Bytes {
        let Reservation(mut permit) = self;
        drop(permit.split(permit.num_permits().saturating_sub(content.len())));
        Bytes::from_owner(HeldFile { content, _permit: permit })
    }
}

struct HeldFile {
    content: Vec<u8>,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for HeldFile {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

pub struct Export {
    reservation: Reservation,
    format: ExportFormat,
    /// Each message, or the row that explains why it is missing.
    entries: Vec<Result<MessageExt, Value>>,
    bytes: usize,
    /// Whether a row gets [`READABLE_BODY`], and a table [`ENCODING`], if a body needs them.
    has_readable_column: bool,
    times: TimeFormat,
}

/// How a table shows times.
enum TimeFormat {
    /// In this zone, with its offset.
    Zoned(TimeZone),
    /// Like RocketMQ Dashboard: in the server's zone, without an offset.
    Dashboard,
}

impl TimeFormat {
    fn text(&self, time_ms: i64) -> Option<String> {
        let moment = jiff::Timestamp::from_millisecond(time_ms).ok()?;
        Some(match self {
            TimeFormat::Zoned(zone) => moment.to_zoned_datetime(zone.clone()).strftime("%F %T%:z").to_string(),
            TimeFormat::Dashboard => moment.to_zoned_datetime(TimeZone::system()).strftime("%F %T").to_string(),
        })
    }
}

impl Export {
    pub fn new(reservation: Reservation, format: ExportFormat, zone: TimeZone) -> Export {
        let times = TimeFormat::Zoned(zone);
        Export { reservation, format, entries: Vec::new(), bytes: 0, has_readable_column: true, times }
    }

    /// A workbook with exactly the columns of RocketMQ Dashboard.
    pub fn legacy(reservation: Reservation) -> Export {
        let format = ExportFormat::Xlsx;
        let times = TimeFormat::Dashboard;
        Export { reservation, format, entries: Vec::new(), bytes: 0, has_readable_column: false, times }
    }

    pub fn readable_column(self, has_readable_column: bool) -> Export {
        Export { has_readable_column, ..self }
    }

    pub fn add(&mut self, message: MessageExt) -> Result<()> {
        self.bytes += message.body.len().max(message.store_size as usize);
        self.entries.push(Ok(message));
        check_size(self.bytes)
    }

    /// Adds a row that explains why a message is missing, as RocketMQ Dashboard does.
    pub fn add_missing(&mut self, id: &str, reason: &str) {
        self.entries.push(Err(json!({ "msgId": id, "exception": reason })));
    }

    pub async fn finish(self, worker: &Worker, formats: Arc<Formats>) -> Result<Download> {
        let format = self.format;
        let Rows { rows, bytes, reservation } = worker.run(move || Ok(self.rows(&formats))).await??;
        let has_readable = rows.iter().any(|row| row.get(READABLE_BODY).is_some());
        let has_binary = rows.iter().any(|row| row[ENCODING] == view::HEX);
        let mut columns = COLUMNS.to_vec();
        if has_readable {
            columns.push(READABLE_BODY);
        }
        if has_binary {
            columns.push(ENCODING);
        }

        let encoded = worker.run(move || {
            // Each row is freed once it is written. The spare capacity is never touched, and avoids a second copy.
            let buffer = || Vec::with_capacity(2 * bytes);
            let content = match format {
                ExportFormat::Csv => csv(buffer(), &columns, rows)?,
                ExportFormat::Json => json_array(buffer(), rows)?,
                ExportFormat::Ndjson => json_lines(buffer(), rows)?,
                ExportFormat::Xlsx => workbook(&columns, rows)?,
            };
            Ok(reservation.hold(content))
        });
        Ok(Download { format, content: encoded.await? })
    }

    fn rows(self, formats: &Formats) -> Result<Rows> {
        let formats = self.has_readable_column.then_some(formats);
        let mut rows = Vec::new();
        let mut bytes = 0;
        for entry in self.entries {
            let row = match entry {
                Ok(message) if matches!(self.format, ExportFormat::Json | ExportFormat::Ndjson) => {
                    object(&message, formats)
                }
                Ok(message) => cells(&message, formats, &self.times),
                Err(row) => row,
            };
            bytes += row.to_string().len();
            check_size(bytes)?;
            rows.push(row);
        }
        Ok(Rows { rows, bytes, reservation: self.reservation })
    }
}

struct Rows {
    rows: Vec<Value>,
    /// Their size as JSON.
    bytes: usize,
    reservation: Reservation,
}

fn check_size(bytes: usize) -> Result<()> {
    match bytes {
        ..=BYTES_MAX => Ok(()),
        _ => Err(Code::Invalid.because(format!("the export exceeds {} MiB; select fewer messages", BYTES_MAX >> 20))),
    }
}

/// A response that browsers save as a file.
pub struct Download {
    pub format: ExportFormat,
    pub content: Bytes,
}

/// The message as `raptormq send --format json` reads it.
fn object(message: &MessageExt, formats: Option<&Formats>) -> Value {
    let mut object = message_json::format(message);
    object["properties"] = Value::from_iter(view::properties(message));
    let Some(formats) = formats else { return object };

    let decoded = view::readable(formats, message).and_then(|readable| readable.text);
    if let Some(text) = decoded.or_else(|| view::decompressed_text(message)) {
        object[READABLE_BODY] = text.into();
    }
    object
}

fn cells(message: &MessageExt, formats: Option<&Formats>, times: &TimeFormat) -> Value {
    let properties: Vec<_> = view::properties(message).map(|(name, value)| format!("{name}={value}")).collect();
    let (encoding, body) = view::body(message);
    let mut row = json!({
        "topic": message.topic, "msgId": super::id_of(message), "bornHost": message.born_host.ip(),
        "bornTimestamp": times.text(message.born_timestamp_ms), "storeTimestamp": times.text(message.store_timestamp_ms),
        "reconsumeTimes": message.reconsume_times, "properties": format!("{{{}}}", properties.join(", ")),
        "messageBody": body, "bodyCRC": message.body_crc,
    });
    let Some(formats) = formats else { return row };

    row[ENCODING] = encoding.into();
    if let Some(Readable { text: Some(text), truncated, .. }) = view::readable(formats, message) {
        row[READABLE_BODY] = text.into();
        if truncated {
            row["exception"] = format!("{READABLE_BODY} was truncated; messageBody is complete").into();
        }
    }
    row
}

fn json_array(mut content: Vec<u8>, rows: Vec<Value>) -> anyhow::Result<Vec<u8>> {
    serde_json::Serializer::pretty(&mut content).collect_seq(rows)?;
    Ok(content)
}

fn json_lines(mut content: Vec<u8>, rows: Vec<Value>) -> anyhow::Result<Vec<u8>> {
    for row in rows {
        serde_json::to_writer(&mut content, &row)?;
        content.push(b'\n');
    }
    Ok(content)
}

fn csv(mut content: Vec<u8>, columns: &[&str], rows: Vec<Value>) -> anyhow::Result<Vec<u8>> {
    // Excel needs the byte order mark to detect UTF-8, and quotes so that it does not split a cell at a semicolon.
    content.extend_from_slice("\u{feff}".as_bytes());
    let mut writer = csv::WriterBuilder::new().quote_style(csv::QuoteStyle::NonNumeric).from_writer(content);
    writer.write_record(columns)?;
    for row in rows {
        writer.write_record(columns.iter().map(|column| match &row[column] {
            Value::String(text) if text.trim_start().starts_with(['=', '+', '-', '@']) => format!("'{text}"),
            Value::String(text) => text.clone(),
            Value::Null => String::new(),
            number => number.to_string(),
        }))?;
    }
    Ok(writer.into_inner()?)
}

fn workbook(columns: &[&str], rows: Vec<Value>) -> anyhow::Result<Vec<u8>> {
    let mut book = Workbook::new();
    let sheet = book.add_worksheet();
    sheet.write_row_with_format(0, 0, columns.iter().copied(), &Format::new().set_bold())?;
    sheet.set_column_range_width(0, columns.len() as u16 - 1, 22)?;
    for (line, mut row) in (1..).zip(rows) {
        // The column `exception` is written last, because the others may add to it.
        let mut cells: Vec<_> = (0..).zip(columns).collect();
        cells.sort_by_key(|(_, column)| **column == "exception");
        for (at, column) in cells {
            if let Some(number) = row[column].as_f64() {
                sheet.write_number(line, at, number)?;
                continue;
            }
            let text = row[column].as_str().unwrap_or_default();
            let cell = String::from_utf16_lossy(&text.encode_utf16().take(CELL_UNITS_MAX).collect::<Vec<_>>());
            if cell != text {
                row["exception"] =
                    format!("{column} was truncated to Excel's cell limit; export as JSON for the full value").into();
            }
            sheet.write_string(line, at, cell)?;
        }
    }
    Ok(book.save_to_buffer()?)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn an_export_waits_until_earlier_files_are_downloaded() {
        let memory = ExportMemory::default();
        let _building = memory.reserve().await.unwrap();
        let download = memory.reserve().await.unwrap().hold(vec![1, 2, 3]);
        assert_eq!(memory.0.available_permits(), BYTES_MAX - 3);
        assert!(memory.reserve().now_or_never().is_none());

        drop(download);
        assert!(memory.reserve().await.is_ok());
    }
}
