//! The two kinds of message id: [`OffsetMessageId`] locates a message, and [`UniqueIdGenerator`] creates ids that
//! identify one.
//!
//! With IPv4, both are 32 upper-case hexadecimal characters, so they cannot be distinguished by their format.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::sync::atomic::{AtomicI64, AtomicU16, Ordering};

/// The location of a message: the broker's address and the offset in its commit log.
///
/// Text: ip (4 or 16 bytes), port (4) and offset (8) in hexadecimal, 32 or 56 characters
/// (Java: `common/message/MessageDecoder.java`, `createMessageId`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetMessageId {
    /// The broker's store host.
    pub store_host: SocketAddr,
    /// Offset of the record in that broker's commit log.
    pub log_offset: i64,
}

/// The string is not a valid offset message id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not an offset message id: expected 32 or 56 hexadecimal digits with a port below 65536")]
pub struct OffsetMessageIdError;

impl OffsetMessageId {
    /// Formats the id. This runs for every message that is read.
    pub fn text(&self) -> String {
        let port = self.store_host.port();
        let digits = match self.store_host.ip() {
            IpAddr::V4(ip) => {
                let host = i64::from(ip.to_bits()) << 32 | i64::from(port);
                [hex_digits(host), hex_digits(self.log_offset)].as_flattened().as_flattened().to_vec()
            }
            IpAddr::V6(ip) => {
                let words = [(ip.to_bits() >> 64) as i64, ip.to_bits() as i64, port.into(), self.log_offset];
                let [high, low, port, log_offset] = words.map(hex_digits);
                [&high, &low, &port[4..], &log_offset].concat().into_flattened()
            }
        };
        String::from_utf8(digits).expect("hexadecimal digits are valid UTF-8")
    }
}

/// Replaces `text` by the ids of records at one broker, separated by commas. `prefix` is the text of any of its ids,
/// without the 16 digits of the log offset.
pub fn write_offset_ids(prefix: &str, log_offsets: impl Iterator<Item = i64>, text: &mut String) {
    // Validating all digits at once is several times cheaper than validating each id's.
    let mut bytes = std::mem::take(text).into_bytes();
    bytes.clear();
    for log_offset in log_offsets {
        bytes.extend_from_slice(prefix.as_bytes());
        bytes.extend_from_slice(hex_digits(log_offset).as_flattened());
        bytes.push(b',');
    }
    bytes.pop();
    *text = String::from_utf8(bytes).expect("hexadecimal digits are valid UTF-8");
}

/// The 16 upper-case hexadecimal digits of a number.
#[inline(always)]
pub(crate) fn hex_digits(number: i64) -> [[u8; 2]; 8] {
    /// The two hexadecimal digits of each byte.
    const HEX: [[u8; 2]; 256] = {
        let (digits, mut table, mut byte) = (b"0123456789ABCDEF", [[0; 2]; 256], 0);
        while byte < table.len() {
            table[byte] = [digits[byte / 16], digits[byte % 16]];
            byte += 1;
        }
        table
    };
    number.to_be_bytes().map(|byte| HEX[usize::from(byte)])
}

impl fmt::Display for OffsetMessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

fn write_ip(out: &mut impl fmt::Write, ip: IpAddr) -> fmt::Result {
    match ip {
        IpAddr::V4(ip) => write!(out, "{:08X}", ip.to_bits()),
        IpAddr::V6(ip) => write!(out, "{:032X}", ip.to_bits()),
    }
}

impl FromStr for OffsetMessageId {
    type Err = OffsetMessageIdError;

    fn from_str(text: &str) -> Result<OffsetMessageId, OffsetMessageIdError> {
        let ip_digits = match text.len() {
            32 => 8,
            56 => 32,
            _ => return Err(OffsetMessageIdError),
        };
        // `from_str_radix` alone would accept a sign.
        if !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(OffsetMessageIdError);
        }
        let number = |digits: &str| u128::from_str_radix(digits, 16).map_err(|_| OffsetMessageIdError);
        let (ip, rest) = text.split_at(ip_digits);
        let ip = match ip_digits {
            8 => IpAddr::V4(Ipv4Addr::from_bits(number(ip)? as u32)),
            _ => IpAddr::V6(Ipv6Addr::from_bits(number(ip)?)),
        };
        let port = u16::try_from(number(&rest[..8])?).map_err(|_| OffsetMessageIdError)?;
        Ok(OffsetMessageId { store_host: SocketAddr::new(ip, port), log_offset: number(&rest[8..])? as i64 })
    }
}

/// A calendar month in milliseconds since 1970, from local midnight on its first day to that of the next month.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Month {
    /// The start of the month.
    pub start_ms: i64,
    /// The start of the next month.
    pub next_ms: i64,
}

/// Generates the `UNIQ_KEY` of messages: the IP address, the low 16 bits of the process id, a per-process number (in
/// Java, the hash of the class loader), the milliseconds since the start of the month, and a counter. An id has 32 or
/// 56 hexadecimal digits.
///
/// `mqadmin` computes the time of a message from its id, so the layout must match RocketMQ's (Java:
/// `common/message/MessageClientIDSetter.java`).
pub struct UniqueIdGenerator {
    prefix: String,
    month_of: Box<dyn Fn(i64) -> Month + Send + Sync>,
    month_start_ms: AtomicI64,
    month_next_ms: AtomicI64,
    counter: AtomicU16,
}

impl UniqueIdGenerator {
    /// Creates a generator for this process. `month_of` returns the month that contains a time in milliseconds, because
    /// this crate does not handle time zones.
    pub fn new(
        ip: IpAddr,
        process_id: u32,
        process_number: u32,
        month_of: impl Fn(i64) -> Month + Send + Sync + 'static,
    ) -> UniqueIdGenerator {
        let mut prefix = String::with_capacity(44);
        write_ip(&mut prefix, ip).expect("writing to a String cannot fail");
        fmt::Write::write_fmt(&mut prefix, format_args!("{:04X}{process_number:08X}", process_id as u16))
            .expect("writing to a String cannot fail");
        UniqueIdGenerator {
            prefix,
            month_of: Box::new(month_of),
            month_start_ms: AtomicI64::new(0),
            month_next_ms: AtomicI64::new(0),
            counter: AtomicU16::new(0),
        }
    }

    /// Appends a new id to `out`: unique within the process as long as fewer than 65,536 are created in a millisecond.
    pub fn append_to(&self, now_ms: i64, out: &mut String) {
        // The start is written before the end and read after it, so a thread that sees a new end also sees its start. A
        // thread whose clock lags at the turn of the month may misdate its id, but the counter keeps the id unique.
        if now_ms >= self.month_next_ms.load(Ordering::Acquire) {
            let month = (self.month_of)(now_ms);
            self.month_start_ms.store(month.start_ms, Ordering::Release);
            self.month_next_ms.store(month.next_ms, Ordering::Release);
        }
        let since_month = now_ms - self.month_start_ms.load(Ordering::Acquire);
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        out.push_str(&self.prefix);
        let digits = hex_digits(since_month << u16::BITS | i64::from(counter));
        // The mask shows the compiler that each digit is one byte of UTF-8.
        out.extend(digits[2..].as_flattened().iter().map(|digit| char::from(digit & 0x7F)));
    }

    /// A new id: see [`UniqueIdGenerator::append_to`].
    pub fn next(&self, now_ms: i64) -> String {
        let mut id = String::with_capacity(self.prefix.len() + 12);
        self.append_to(now_ms, &mut id);
        id
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn offset_ids_are_javas() {
        // Seen in the output of a live 5.3.3: mqadmin consumeMessage.
        let id: OffsetMessageId = "7F000001000051AF00000000000001D4".parse().unwrap();
        assert_eq!(id, OffsetMessageId { store_host: "127.0.0.1:20911".parse().unwrap(), log_offset: 468 });
        assert_eq!(id.to_string(), "7F000001000051AF00000000000001D4");
    }

    #[test]
    fn invalid_offset_ids_are_rejected() {
        for text in ["", "7F", "+F000001000051AF00000000000001D4", "7F000001FFFF51AF00000000000001D4", &"Ä".repeat(16)]
        {
            assert_eq!(text.parse::<OffsetMessageId>(), Err(OffsetMessageIdError), "{text}");
        }
    }

    #[test]
    fn unique_ids_hold_address_process_time_and_counter() {
        let ids = UniqueIdGenerator::new("192.0.2.2".parse().unwrap(), 0x1_3300, 0x30946E09, |_| Month {
            start_ms: 1_000,
            next_ms: i64::MAX,
        });
        // The shape of one made by a live client: C0000202330030946E0969AC834F0002.
        assert_eq!(ids.next(1_000 + 0x69AC834F), "C0000202330030946E0969AC834F0000");
        assert_eq!(ids.next(1_000 + 0x69AC8394), "C0000202330030946E0969AC83940001");
    }

    #[test]
    fn unique_ids_follow_the_month() {
        let ids = UniqueIdGenerator::new("::1".parse().unwrap(), 1, 2, |now| Month {
            start_ms: now / 100 * 100,
            next_ms: now / 100 * 100 + 100,
        });
        assert_eq!(&ids.next(110)[44..52], "0000000A");
        assert_eq!(&ids.next(205)[44..52], "00000005");
        assert_eq!(ids.next(206).len(), 56);
    }

    proptest! {
        #![proptest_config(crate::fixed_seed())]

        #[test]
        fn a_list_of_offset_ids_has_the_text_of_each(store_host in any::<SocketAddr>(), log_offsets in any::<Vec<i64>>()) {
            let id = |log_offset: &i64| OffsetMessageId { store_host, log_offset: *log_offset }.text();
            let (first, mut text) = (id(&0), "stale".to_owned());
            write_offset_ids(&first[..first.len() - 16], log_offsets.iter().copied(), &mut text);
            prop_assert_eq!(text, log_offsets.iter().map(id).collect::<Vec<_>>().join(","));
        }

        #[test]
        fn offset_ids_round_trip(ip in any::<IpAddr>(), port in any::<u16>(), log_offset in any::<i64>()) {
            let id = OffsetMessageId { store_host: SocketAddr::new(ip, port), log_offset };
            prop_assert_eq!(id.to_string().parse::<OffsetMessageId>().unwrap(), id);
        }
    }
}
