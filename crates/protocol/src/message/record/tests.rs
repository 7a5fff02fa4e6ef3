use super::*;
use proptest::prelude::*;

fn parts<'a>() -> RecordParts<'a> {
    RecordParts {
        topic: "TopicTest",
        queue_id: 3,
        flag: 7,
        sys_flag: 0,
        born_timestamp_ms: 1_000,
        born_host: "10.0.0.1:1234".parse().unwrap(),
        store_host: "10.0.0.2:10911".parse().unwrap(),
        reconsume_times: 1,
        prepared_transaction_offset: 5,
        body: b"hello",
        properties: &["TAGS\u{1}TagA", "CLUSTER\u{1}c\u{2}"],
    }
}

const PLACEMENT: Placement = Placement { queue_offset: 11, log_offset: 22, store_timestamp_ms: 33 };

fn encoded(parts: &RecordParts<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    let size = encode(parts, &mut out).unwrap();
    assert_eq!(size, out.len());
    patch(&mut out, &PLACEMENT);
    out
}

#[test]
fn a_detached_body_completes_the_same_record() {
    for born_host in ["10.0.0.1:1234", "[fd00::1]:1234"] {
        let parts = RecordParts { born_host: born_host.parse().unwrap(), ..parts() };
        let whole = encoded(&parts);
        let mut rest = encoded(&RecordParts { body: &[], ..parts });
        let body_at = detach_body(&mut rest, &RecordView::parse(&whole).unwrap());
        assert_eq!([&rest[..body_at], parts.body, &rest[body_at..]].concat(), whole);
    }
}

#[test]
fn a_seal_is_the_crc_of_what_is_before_it() {
    let mut record = b"the record so far".to_vec();
    record.extend_from_slice(CRC_PROPERTY_UNSET.as_bytes());
    assert_eq!((sealed(&record), sealed(b"short")), (Some(false), None));
    seal(&mut record);
    assert_eq!(sealed(&record), Some(true));
    let digits = std::str::from_utf8(&record[26..36]).unwrap().chars().rev().collect::<String>();
    assert_eq!(digits.parse::<i32>().unwrap(), body_crc(b"the record so far"));
    record[3] ^= 1;
    assert_eq!(sealed(&record), Some(false));
    record[28] = b'x';
    assert_eq!(sealed(&record), None);
}

#[test]
fn a_checksum_covers_every_bit_and_leaves_the_fields_as_they_were() {
    let is_intact = |record: &[u8]| RecordView::parse(record).is_ok_and(|view| view.is_intact(record));
    for (born_host, prepared_transaction_offset) in [("10.0.0.1:1234", 0), ("10.0.0.1:1234", 5), ("[fd00::1]:1234", 5)]
    {
        let born_host = born_host.parse().unwrap();
        let plain = encoded(&RecordParts { born_host, prepared_transaction_offset, ..parts() });
        let mut record = plain.clone();
        add_checksum(&mut record);
        assert!(is_intact(&plain) && is_intact(&record));
        assert_eq!(RecordView::parse(&record), RecordView::parse(&plain));

        for bit in 0..record.len() * 8 {
            let mut flipped = record.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_intact(&flipped), "bit {bit}");
        }

        patch(&mut record, &PLACEMENT);
        assert_eq!(record, plain);
    }
}

#[test]
fn a_record_with_a_negative_offset_is_sealed_instead() {
    let is_intact = |record: &[u8]| RecordView::parse(record).is_ok_and(|view| view.is_intact(record));
    let plain = RecordParts { prepared_transaction_offset: -5, ..parts() };
    assert!(is_intact(&encoded(&plain)));

    let mut record = encoded(&RecordParts { properties: &["TAGS\u{1}TagA\u{2}", CRC_PROPERTY_UNSET], ..plain });
    add_checksum(&mut record);
    assert!(is_intact(&record));
    assert_eq!(RecordView::parse(&record).unwrap().prepared_transaction_offset, -5);

    for bit in 0..(record.len() - CRC_PROPERTY_UNSET.len()) * 8 {
        let mut flipped = record.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(!is_intact(&flipped), "bit {bit}");
    }

    let tag_at = record.len() - CRC_PROPERTY_UNSET.len() - 3;
    record[tag_at..].fill(0);
    assert!(!is_intact(&record));
}

#[test]
fn a_checksum_has_its_stored_form_unless_the_field_has_no_space() {
    let field = |prepared_transaction_offset, log_offset| {
        let mut record = encoded(&RecordParts { prepared_transaction_offset, ..parts() });
        patch(&mut record, &Placement { log_offset, ..PLACEMENT });
        add_checksum(&mut record);
        i64::from_be_bytes(record[76..84].try_into().unwrap())
    };

    assert_eq!(field(5, 22), 0x5000_0000_117C_AF2F);
    for (offset, log_offset) in [(-5, 22), (22, 22), (30, 22), (5, 5 + (1 << 36))] {
        assert_eq!(field(offset, log_offset), offset);
    }
}

#[test]
fn the_layout_is_javas() {
    let record = encoded(&parts());
    let properties = b"TAGS\x01TagA\x02CLUSTER\x01c\x02";
    let expected = [
        (91 + 5 + 9 + properties.len() as i32).to_be_bytes().as_slice(),
        &[0xDA, 0xA3, 0x20, 0xA7],
        &0x3610_A686_i32.to_be_bytes(),
        &3_i32.to_be_bytes(),
        &7_i32.to_be_bytes(),
        &11_i64.to_be_bytes(),
        &22_i64.to_be_bytes(),
        &0_i32.to_be_bytes(),
        &1_000_i64.to_be_bytes(),
        &[10, 0, 0, 1, 0, 0, 0x04, 0xD2],
        &33_i64.to_be_bytes(),
        &[10, 0, 0, 2, 0, 0, 0x2A, 0x9F],
        &1_i32.to_be_bytes(),
        &5_i64.to_be_bytes(),
        &5_i32.to_be_bytes(),
        b"hello",
        &[9],
        b"TopicTest",
        &(properties.len() as i16).to_be_bytes(),
        properties,
    ]
    .concat();
    assert_eq!(record, expected);
}

#[test]
fn ipv6_hosts_and_long_topics_round_trip() {
    let topic = "t".repeat(200);
    for (born_host, store_host) in
        [("[::1]:1", "10.0.0.2:2"), ("10.0.0.1:1", "[fe80::1]:2"), ("[::1]:1", "[fe80::1]:2")]
    {
        let parts = RecordParts {
            topic: &topic,
            born_host: born_host.parse().unwrap(),
            store_host: store_host.parse().unwrap(),
            ..parts()
        };
        let record = encoded(&parts);
        let view = RecordView::parse(&record).unwrap();
        assert_eq!((view.magic, view.topic), (MAGIC_V2, topic.as_str()));
        assert_eq!((view.born_host, view.store_host), (parts.born_host, parts.store_host));
        assert_eq!((view.queue_offset, view.log_offset, view.store_timestamp_ms), (11, 22, 33));
    }
}

#[test]
fn a_truncated_record_is_rejected() {
    let record = encoded(&parts());
    for cut in 0..record.len() {
        assert!(RecordView::parse(&record[..cut]).is_err(), "cut at {cut}");
    }
    let longer = [record.as_slice(), b"the next one"].concat();
    assert_eq!(RecordView::parse(&longer).unwrap().size, record.len());
}

#[test]
fn the_topic_hint_does_not_change_the_result() {
    let good = encoded(&parts());
    for (at, byte) in (0..good.len()).flat_map(|at| [0, b't', 0xFF].map(|byte| (at, byte))) {
        let mut record = good.clone();
        record[at] = byte;
        for last_topic in ["TopicTest", "TopicTes", "topicTest"] {
            assert_eq!(RecordView::parse_after(&record, last_topic), RecordView::parse(&record));
        }
    }
}

#[test]
fn a_changed_body_fails_the_crc_check() {
    let mut record = encoded(&parts());
    assert!(RecordView::parse(&record).unwrap().crc_matches());
    record[90] ^= 1;
    assert!(!RecordView::parse(&record).unwrap().crc_matches());
}

#[test]
fn blanks_records_and_unwritten_bytes_are_distinguished() {
    assert_eq!(RecordHead::read(&blank(500)), RecordHead::Blank(500));
    assert_eq!(RecordHead::read(&[0; 100]), RecordHead::Nothing);
    assert_eq!(RecordHead::read(&[0; 3]), RecordHead::Nothing);
    let record = encoded(&parts());
    assert_eq!(RecordHead::read(&record), RecordHead::Record(record.len()));
}

#[test]
fn oversized_fields_are_rejected() {
    let long = "x".repeat(40_000);
    let mut out = Vec::new();
    assert_eq!(encode(&RecordParts { topic: "", ..parts() }, &mut out), Err(EncodeError::Topic(0)));
    assert_eq!(encode(&RecordParts { topic: &long, ..parts() }, &mut out), Err(EncodeError::Topic(40_000)));
    let properties = [long.as_str()];
    let rejected = encode(&RecordParts { properties: &properties, ..parts() }, &mut out);
    assert_eq!(rejected, Err(EncodeError::Properties(40_000)));
    assert!(out.is_empty());
}

proptest! {
    #![proptest_config(crate::fixed_seed())]

    #[test]
    fn records_round_trip(
        topic in "[a-zA-Z%_]{1,200}",
        body in any::<Vec<u8>>(),
        pieces in proptest::collection::vec("([a-z]{1,5}\u{1}[a-z]{1,5}\u{2}?){0,3}", 0..3),
        born in any::<std::net::SocketAddr>(),
        store in any::<std::net::SocketAddr>(),
        numbers in any::<(i32, i32, i64, i32, i64)>(),
    ) {
        let pieces: Vec<&str> = pieces.iter().map(String::as_str).collect();
        let parts = RecordParts {
            topic: &topic, body: &body, properties: &pieces, born_host: born, store_host: store,
            queue_id: numbers.0, flag: numbers.1, born_timestamp_ms: numbers.2, reconsume_times: numbers.3,
            prepared_transaction_offset: numbers.4 >> 4, sys_flag: numbers.0,
        };
        let record = encoded(&parts);
        let view = RecordView::parse(&record).unwrap();
        let address = |host: SocketAddr| (host.ip(), host.port());
        prop_assert!(view.crc_matches());
        prop_assert_eq!((view.topic, view.body, view.size), (topic.as_str(), body.as_slice(), record.len()));
        prop_assert_eq!((address(view.born_host), address(view.store_host)), (address(born), address(store)));
        prop_assert_eq!((view.queue_id, view.flag, view.born_timestamp_ms), (numbers.0, numbers.1, numbers.2));
        prop_assert_eq!((view.reconsume_times, view.prepared_transaction_offset), (numbers.3, numbers.4 >> 4));
        prop_assert_eq!((view.queue_offset, view.log_offset, view.store_timestamp_ms), (11, 22, 33));
        let hosts = sys_flag::BORN_HOST_V6 | sys_flag::STORE_HOST_V6;
        prop_assert_eq!(view.sys_flag & !hosts, numbers.0 & !hosts);
    }

    #[test]
    fn a_template_writes_the_same_records(
        topic in "[a-z]{1,200}",
        (flag, body) in any::<(i32, Vec<u8>)>(),
        pieces in proptest::array::uniform5("([a-z]{1,5}\u{1}[a-z]{1,5}\u{2}?){0,2}"),
        (born_host, store_host) in any::<(SocketAddr, SocketAddr)>(),
    ) {
        let pieces = pieces.each_ref().map(String::as_str);
        let shared = RecordParts { topic: &topic, born_host, store_host, properties: &pieces[..2], ..parts() };
        let template = Template::new(&shared, &pieces[3..]).unwrap();
        let (mut out, mut expected) = (vec![7], vec![7]);
        let size = template.encode(flag, &body, pieces[2].as_bytes(), &mut out);
        let whole = RecordParts { flag, body: &body, properties: &pieces, ..shared };
        prop_assert_eq!(size, (!pieces[2].is_empty()).then(|| encode(&whole, &mut expected).unwrap()));
        prop_assert_eq!(out, expected);
    }

    #[test]
    fn a_record_with_a_changed_byte_is_read_without_panic(at in 0_usize..140, value in any::<u8>()) {
        let mut record = encoded(&parts());
        let at = at % record.len();
        record[at] = value;
        if let Ok(view) = RecordView::parse(&record) {
            prop_assert!(view.size <= record.len());
        }
    }
}
