//! Changes the store host in encoded records.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::message::record::{BORN_HOST_AT, RecordView, remove_checksum};
use crate::message::sys_flag;

/// Sets the store host of consecutive records, up to the first one that is malformed.
///
/// Records keep their size. A record with an IPv4 host cannot name an IPv6 host, and gets `0.0.0.0:0` instead.
pub fn replace(mut records: &mut [u8], host: SocketAddr) {
    while let Ok(view) = RecordView::parse(records) {
        let field = encode(host, view.sys_flag & sys_flag::STORE_HOST_V6 != 0);
        // The store timestamp lies between the two hosts.
        let field_at = BORN_HOST_AT + sys_flag::born_host_len(view.sys_flag) + size_of::<i64>();
        let size = view.size;

        let (record, rest) = records.split_at_mut(size);
        remove_checksum(record);
        record[field_at..field_at + field.len()].copy_from_slice(&field);
        records = rest;
    }
}

fn encode(host: SocketAddr, is_v6: bool) -> Vec<u8> {
    let (mut field, port) = match host.ip() {
        IpAddr::V4(ip) if is_v6 => (ip.to_ipv6_mapped().octets().to_vec(), host.port()),
        IpAddr::V4(ip) => (ip.octets().to_vec(), host.port()),
        IpAddr::V6(ip) if is_v6 => (ip.octets().to_vec(), host.port()),
        IpAddr::V6(_) => (Ipv4Addr::UNSPECIFIED.octets().to_vec(), 0),
    };
    field.extend(u32::from(port).to_be_bytes());
    field
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::record::{self, RecordParts};

    fn two_records(born_host: &str, store_host: &str) -> Vec<u8> {
        let parts = RecordParts {
            topic: "T",
            queue_id: 1,
            flag: 0,
            sys_flag: 0,
            born_timestamp_ms: 5,
            born_host: born_host.parse().unwrap(),
            store_host: store_host.parse().unwrap(),
            reconsume_times: 2,
            prepared_transaction_offset: 0,
            body: b"body",
            properties: &[],
        };
        let mut record = Vec::new();
        record::encode(&parts, &mut record).unwrap();
        record.repeat(2)
    }

    #[test]
    fn only_the_store_host_changes() {
        for born_host in ["10.0.0.1:1", "[fe80::1]:1"] {
            for (before, host, after) in [
                ("10.0.0.2:2", "10.0.0.3:3", "10.0.0.3:3"),
                ("10.0.0.2:2", "[fe80::3]:3", "0.0.0.0:0"),
                ("[fe80::2]:2", "[fe80::3]:3", "[fe80::3]:3"),
                ("[fe80::2]:2", "10.0.0.3:3", "[::ffff:10.0.0.3]:3"),
            ] {
                let mut records = two_records(born_host, before);
                replace(&mut records, host.parse().unwrap());
                assert_eq!(records, two_records(born_host, after), "{before} to {host}");
            }
        }
    }
}
