//! Requests in the forms that Java accepts but does not write.

use raptormq_protocol::body::{ConsumeStats, CreateTopicListRequestBody, TopicConfig};
use raptormq_protocol::command::Command;
use raptormq_protocol::frame::{Frame, Serialization};
use raptormq_protocol::header::{Header, SendMessageRequestHeaderV2};
use raptormq_protocol::heartbeat::{ConsumerData, HeartbeatData};
use raptormq_protocol::json;
use raptormq_protocol::message::batch::{self, InnerMessage};

#[track_caller]
fn assert_same<T: serde::de::DeserializeOwned + PartialEq + std::fmt::Debug>(varied: &str, usual: &str) {
    let read = |text: &str| json::from_slice::<T>(text.as_bytes()).unwrap_or_else(|error| panic!("{text}: {error}"));
    assert_eq!(read(varied), read(usual), "{varied}");
}

#[test]
fn names_of_fields_and_variants_may_be_spelled_differently_but_keys_of_maps_stay() {
    assert_same::<TopicConfig>(
        r#"{"TOPIC_NAME":"T","isOrder":true,"\u0050erm":2}"#,
        "{topicName:'T',order:true,perm:2}",
    );
    assert_same::<TopicConfig>(r#"{"\u0050erm":2}"#, "{perm:2}");
    assert_same::<TopicConfig>(r#"{"Perm":2,"Attributes":{0:'a'}}"#, "{perm:2,attributes:{0:'a'}}");
    assert_same::<TopicConfig>("{isTopicName:'T'}", "{}");
    assert_same::<ConsumerData>(
        "{subscriptionDataSet:[{}],'message-model':'Broadcasting'}",
        "{subscriptionDataSet:[{}],messageModel:0}",
    );
    assert_same::<ConsumeStats>(
        "{offsetTable:{{Topic:'T'}:{BrokerOffset:1}}}",
        "{offsetTable:{{topic:'T'}:{brokerOffset:1}}}",
    );
    let topic: TopicConfig = json::from_slice(b"{Attributes:{Perm:'1',perm:'2'}}").unwrap();
    assert!(topic.attributes.keys().eq(["Perm", "perm"]));
}

#[test]
fn an_exact_name_wins_and_only_a_contradiction_is_rejected() {
    for varied in ["{Perm:4,perm:2}", "{perm:2,Perm:[]}", "{Perm:2,PERM:4}", "{perm:2,perm:2}", "{perm:2,Order:[]}"] {
        assert_same::<TopicConfig>(varied, "{perm:2}");
    }
    assert!(json::from_slice::<TopicConfig>(b"{perm:2,perm:4}").is_err());
    assert!(json::from_slice::<HeartbeatData>(b"{ClientID:'c',ConsumerDataSet:[{UnitMode:[]}]}").is_err());
}

#[test]
fn values_and_syntax_are_read_as_fastjson_reads_them() {
    for number in ["1000.9", "1000.", "001000", "'1,000'", "'1000.00'"] {
        assert_same::<TopicConfig>(&format!("{{readQueueNums:{number}}}"), "{readQueueNums:1000}");
    }
    assert_same::<Vec<i64>>("[-007,-2.9,1.7e18,0,00]", "[-7,-2,1700000000000000000,0,0]");
    assert!(json::from_slice::<i64>(b"1e19").is_err());
    assert_same::<TopicConfig>("\u{FEFF}{,order:'tRue',,attributes:''}\0", "{order:true}");
    for (varied, usual) in [("{perm:2}", "[{perm:2}]"), ("''", "[]"), ("{}", "[]"), ("Set[,{}]", "[{}]")] {
        let body = |list| format!(r#"{{"topicConfigList":{list}}}"#);
        assert_same::<CreateTopicListRequestBody>(&body(varied), &body(usual));
    }
}

fn decoded(serialization: Serialization, header: &[u8]) -> String {
    let frame = Frame { serialization, header: 0..header.len(), body: header.len()..header.len() };
    format!("{:?}", Command::decode(header, &frame, &mut Vec::new()).unwrap())
}

#[test]
fn a_json_header_is_as_lenient_as_a_body() {
    let varied = b"{Code:310.0,Opaque:1,opaque:'7.0',LANGUAGE:'go',ext_fields:{B:'T'}}\0";
    let usual = br#"{"code":310,"opaque":7,"language":"GO","extFields":{"B":"T"}}"#;
    assert_eq!(decoded(Serialization::Json, varied), decoded(Serialization::Json, usual));
}

#[test]
fn a_binary_header_may_have_invalid_text_and_inexact_lengths() {
    let read = |rest: &[u8]| decoded(Serialization::Rocketmq, &[&[1; 13], rest].concat());
    let usual = read(b"\0\0\0\0\0\0\0\x0A\0\x01i\0\0\0\x03\xEF\xBF\xBD");
    assert_eq!(read(b"\0\0\0\0\0\0\0\x08\0\x01i\0\0\0\x01\xD6"), usual);
    assert_eq!(read(b"\0\0\0\0\0\0\0\x08\0\x01i\0\0\0\x03\xEF\xBF\xBD"), usual);
    assert_eq!(read(&[0xFF; 8]), read(&[0; 8]));
}

#[test]
fn an_optional_number_that_is_invalid_is_missing() {
    let header = SendMessageRequestHeaderV2::decode([("j", ""), ("l", "null")].into_iter());
    assert_eq!(header, Ok(SendMessageRequestHeaderV2::default()));
}

#[test]
fn the_size_field_of_a_batched_message_is_ignored() {
    let message = InnerMessage { flag: 1, body: b"ab", properties: "k\u{1}v" };
    let mut bytes = Vec::new();
    batch::encode(&message, &mut bytes).unwrap();
    for size in [bytes.len() as i32 - 4, 0, -1, i32::MAX] {
        bytes[..4].copy_from_slice(&size.to_be_bytes());
        assert!(batch::decode(&bytes.repeat(2)).eq([Ok(message); 2]), "{size}");
    }
}
