//! gRPC clients and static topics.

use raptormq_grpc::unstable as pb;
use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::code::RequestCode;
use raptormq_testkit::peer;

use crate::failover::route_is;
use crate::support::*;

#[tokio::test]
async fn a_send_to_a_static_topic_is_rejected() {
    let fixture = Fixture::with(Mode::Cluster, &[], &[]).await;
    let config = TopicConfig { topic_name: "T".into(), read_queue_nums: 1, write_queue_nums: 1, ..Default::default() };
    let mapping =
        r#"{"topic":"T","bname":"broker-a","epoch":1,"totalQueues":1,"hostedQueues":{0:[{"bname":"broker-a"}]}}"#;
    let mut request = peer::topic_request(&config).body(mapping);
    request.code = RequestCode::UPDATE_AND_CREATE_STATIC_TOPIC;
    fixture.admin(request).await;
    route_is(&fixture.cluster, |route| route.topic_queue_mapping_by_broker.is_some()).await;
    let response = fixture.client("c").send([plain("T", "id")]).await;
    assert_eq!(code(response.status), pb::Code::Unsupported as i32);
}
