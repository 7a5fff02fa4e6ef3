//! Route and cluster queries, which every client sends.

use raptormq_protocol::body::PERM_WRITE;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::{Language, Version};
use raptormq_protocol::header::GetRouteInfoRequestHeader;
use raptormq_protocol::json;
use raptormq_protocol::key_placement::{OUTAGES_FIELD, Outage, OutagePhase};
use raptormq_protocol::route::{
    KEY_QUEUES_FIELD, ORDER_TOPIC_CONFIG, OTHER_SIDE_FIELD, REGISTERED_ONLY_FIELD, TopicRouteData, UNCONFIRMED_FIELD,
};
use raptormq_remoting::Response;

use super::addresses::Adapter;
use super::{Call, Failure, Reply};
use crate::key_queues;
use crate::name_server::NameServer;
use crate::routes::{Routes, filter_by_zone};

/// The field in which brokers and clients send their zone. Java: `MixAll.ZONE_NAME`.
pub(super) const ZONE_NAME: &str = "__ZONE_NAME";
/// The field with which a client requests only brokers in its zone. Java: `MixAll.ZONE_MODE`.
const ZONE_MODE: &str = "__ZONE_MODE";

/// The suffix of errors that the FAQ explains. Java: `common/…/common/help/FAQUrl.java`.
const FAQ: &str = "\nSee https://rocketmq.apache.org/docs/bestPractice/06FAQ for further details.";

/// GET_ROUTEINFO_BY_TOPIC (105).
pub(super) fn route(namesrv: &NameServer, call: &Call<'_, '_>) -> Result<Reply, Failure> {
    let response = find_route(namesrv, call).unwrap_or_else(Failure::into_response);
    if !namesrv.routes.read().is_unconfirmed() {
        return Ok(Reply::Now(response));
    }

    // Only RaptorMQ's client and proxy ask for key queues. They read the field, and would merely reconnect.
    let response = response.field(UNCONFIRMED_FIELD, "true");
    Ok(if asks_for_key_queues(call) { Reply::Now(response) } else { Reply::Referral(response) })
}

fn find_route(namesrv: &NameServer, call: &Call<'_, '_>) -> Result<Response, Failure> {
    if !namesrv.is_ready() {
        return Err(Failure::system("name server not ready"));
    }
    let header: GetRouteInfoRequestHeader<'_> = call.request.header()?;
    if key_queues::awaits_queues(namesrv, header.topic) {
        return Err(Failure::system("name server not ready: a broker of this topic has yet to register"));
    }
    let settings = namesrv.settings();

    // The route and its outages are read under one lock. Otherwise a broker that returns could be missing from both.
    let routes = namesrv.routes.read();
    let route = routes.route(header.topic, settings.namesrv.support_acting_master);
    let outages =
        if asks_for_key_queues(call) { outages_of(&routes, header.topic, namesrv.now_ms()) } else { Vec::new() };
    let borrowed_order = routes.borrowed_entry(ORDER_TOPIC_CONFIG, header.topic).map(str::to_owned);
    drop(routes);

    let Some(mut route) = route else { return without_route(namesrv, call, &header) };
    if settings.namesrv.order_message_enable {
        route.order_topic_conf = namesrv.kv_config.read().get(ORDER_TOPIC_CONFIG, header.topic).map(str::to_owned);
    }
    route.order_topic_conf = route.order_topic_conf.or(borrowed_order);
    let is_zone_mode = call.request.fields.get(ZONE_MODE).is_some_and(|mode| mode.eq_ignore_ascii_case("true"));
    let zone = call.request.fields.get(ZONE_NAME).filter(|zone| is_zone_mode && !zone.trim().is_empty());
    if let Some(zone) = zone {
        filter_by_zone(&mut route, zone);
    } else if route.order_topic_conf.is_none() && (asks_for_key_queues(call) || reads_order(call)) {
        route.order_topic_conf = key_queues::order_during_outage(namesrv, header.topic, &route);
    }
    if let Some(adapter) = Adapter::of(namesrv, call) {
        adapter.adapt_route(&mut route);
    }
    if is_go(call)
        && zone.is_none()
        && let Some(order) = key_queues::order_during_outage(namesrv, header.topic, &route)
    {
        route.add_placeholders(&order);
    }
    let body = encode(&route, call.request.version, header.accept_standard_json_only == Some(true))?;

    let mut response = Response::new(ResponseCode::SUCCESS).body(body);
    if zone.is_none()
        && let Some(outages) = Outage::encode(&outages)
    {
        response = response.field(OUTAGES_FIELD, &outages);
    }
    Ok(response)
}

/// The broker groups without a master whose queues still count when a sender places the topic's keys.
fn outages_of(routes: &Routes, topic: &str, now_ms: i64) -> Vec<Outage> {
    let mut outages = Vec::new();
    for (queues, since_ms) in routes.masterless(topic).into_iter().chain(routes.borrowed_masterless(topic)) {
        // If the clock was set back, keys must not wait until it has caught up.
        let elapsed_ms = now_ms.abs_diff(since_ms);
        let outage = Outage { broker_name: queues.broker_name, queue_count: queues.write_queue_nums, elapsed_ms };
        if queues.perm & PERM_WRITE != 0 && outage.phase() != OutagePhase::Removed {
            outages.push(outage);
        }
    }
    outages
}

/// A producer that finds no route creates an ordinary topic at any broker. That must not happen to a compacted or FIFO
/// topic whose brokers are all down.
fn without_route(
    namesrv: &NameServer,
    call: &Call<'_, '_>,
    header: &GetRouteInfoRequestHeader<'_>,
) -> Result<Response, Failure> {
    let missing = Failure {
        code: ResponseCode::TOPIC_NOT_EXIST,
        remark: format!("No topic route info in name server for the topic: {}{FAQ}", header.topic),
    };
    match key_queues::order_while_down(namesrv, header.topic) {
        Some(order) if asks_for_key_queues(call) => Ok(missing.into_response().field(KEY_QUEUES_FIELD, &order)),
        // These clients would create the topic after an error.
        Some(order) if reads_order(call) || is_go(call) => {
            let mut route = TopicRouteData::default();
            match is_go(call) {
                true => route.add_placeholders(&order),
                false => route.order_topic_conf = Some(order),
            }
            let body = encode(&route, call.request.version, header.accept_standard_json_only == Some(true))?;
            Ok(Response::new(ResponseCode::SUCCESS).body(body))
        }
        _ => Err(missing),
    }
}

fn asks_for_key_queues(call: &Call<'_, '_>) -> bool {
    call.request.fields.get(KEY_QUEUES_FIELD) == Some("true")
}

/// The clients for Java and C++, which Python's wraps, cannot ask for the key queues, but order them as they do a whole
/// route. RocketMQ's proxy looks the same and fails on such a route, so it keeps its last one. That ends with the outage,
/// while a key that has moved stays wrong.
fn reads_order(call: &Call<'_, '_>) -> bool {
    [Language::JAVA, Language::CPP].contains(&call.request.language)
}

/// Go's client ignores a route's order configuration.
fn is_go(call: &Call<'_, '_>) -> bool {
    call.request.language.name() == "GO"
}

/// Older non-Java clients can parse only unquoted integer keys; newer ones read standard JSON.
fn encode(route: &TopicRouteData, version: Version, wants_standard: bool) -> Result<Vec<u8>, json::JsonError> {
    if version >= Version::V4_9_4 || wants_standard { json::to_vec_strict(route) } else { json::to_vec(route) }
}

/// GET_BROKER_CLUSTER_INFO (106). Cluster problems are reported in the remark, one per line. RocketMQ's clients ignore
/// it.
pub(super) fn cluster_info(namesrv: &NameServer, call: &Call<'_, '_>) -> Result<Reply, Failure> {
    let routes = namesrv.routes.read();
    let mut info = routes.cluster_info();
    if call.request.fields.get(REGISTERED_ONLY_FIELD).is_none() {
        routes.borrow_masters(&mut info);
    }
    let warnings = routes.duplicate_masters();
    let other_sides = Vec::from_iter(routes.announced_lists());
    let is_unconfirmed = routes.is_unconfirmed();
    drop(routes);

    if let Some(adapter) = Adapter::of(namesrv, call) {
        info.broker_addr_table.values_mut().for_each(|group| adapter.adapt_group(group));
    }

    let mut response = Response::new(ResponseCode::SUCCESS).body(json::to_vec(&info)?);
    if !other_sides.is_empty() {
        response = response.field(OTHER_SIDE_FIELD, &other_sides.join(";"));
    }
    if is_unconfirmed {
        response = response.field(UNCONFIRMED_FIELD, "true");
    }
    Ok(Reply::Now(if warnings.is_empty() { response } else { response.remark(warnings.join("\n")) }))
}

#[cfg(test)]
mod tests {
    use raptormq_protocol::code::RequestCode;

    use super::super::testing::{code_and_remark, register_master, send, send_as, text};
    use super::*;
    use crate::name_server::testing::Fixture;

    const ROUTE: RequestCode = RequestCode::GET_ROUTEINFO_BY_TOPIC;

    fn parsed(response: &Response) -> TopicRouteData {
        json::from_slice(&response.body).unwrap()
    }

    #[test]
    fn an_unknown_topic_gets_the_remark_that_clients_expect() {
        let fixture = Fixture::new();
        let response = send(&fixture.namesrv, ROUTE, &[("topic", "nope")], b"");
        // Recorded from a 5.3.3 name server.
        let expected = "No topic route info in name server for the topic: nope\n\
            See https://rocketmq.apache.org/docs/bestPractice/06FAQ for further details.";
        assert_eq!(code_and_remark(&response), (17, expected));
    }

    #[test]
    fn keys_are_unquoted_for_old_peers_and_quoted_for_new_ones_and_on_request() {
        let fixture = Fixture::new();
        register_master(&fixture.namesrv, "a", "a:0");
        let loose = r#""brokerAddrs":{0:"a:0"}"#;
        let strict = r#""brokerAddrs":{"0":"a:0"}"#;
        let topic = ("topic", "A");
        let standard = ("acceptStandardJsonOnly", "true");
        for (version, fields, expected) in [
            (Version(400), &[topic][..], loose),
            (Version(400), &[topic, ("acceptStandardJsonOnly", "false")], loose),
            (Version(400), &[topic, standard], strict),
            (Version::V4_9_4, &[topic], strict),
            (Version::CURRENT, &[topic], strict),
        ] {
            let response = send_as(&fixture.namesrv, version, ROUTE, fields, b"");
            assert!(text(&response).contains(expected), "{version} {fields:?}: {}", text(&response));
        }
    }

    #[test]
    fn the_route_body_matches_java() {
        let fixture = Fixture::new();
        register_master(&fixture.namesrv, "broker-a", "127.0.0.1:21911");
        let response = send_as(&fixture.namesrv, Version(353), ROUTE, &[("topic", "A")], b"");
        // Recorded from a 5.3.3 name server, plus the former name of topicSysFlag.
        let expected = concat!(
            r#"{"brokerDatas":[{"brokerAddrs":{0:"127.0.0.1:21911"},"brokerName":"broker-a","cluster":"C","#,
            r#""enableActingMaster":false}],"filterServerTable":{},"queueDatas":[{"brokerName":"broker-a","perm":6,"#,
            r#""readQueueNums":4,"topicSynFlag":0,"topicSysFlag":0,"writeQueueNums":4}]}"#
        );
        assert_eq!(text(&response), expected);
    }

    #[test]
    fn the_order_configuration_is_added_only_when_it_is_switched_on() {
        let fixture = Fixture::new();
        register_master(&fixture.namesrv, "a", "a:0");
        let put = [("namespace", ORDER_TOPIC_CONFIG), ("key", "A"), ("value", "a:4")];
        send(&fixture.namesrv, RequestCode::PUT_KV_CONFIG, &put, b"");
        assert_eq!(parsed(&send(&fixture.namesrv, ROUTE, &[("topic", "A")], b"")).order_topic_conf, None);
        send(&fixture.namesrv, RequestCode::UPDATE_NAMESRV_CONFIG, &[], b"orderMessageEnable=true");
        let ordered = parsed(&send(&fixture.namesrv, ROUTE, &[("topic", "A")], b""));
        assert_eq!(ordered.order_topic_conf.as_deref(), Some("a:4"));
        assert_eq!(parsed(&send(&fixture.namesrv, ROUTE, &[("topic", "B")], b"")).order_topic_conf, None);
    }

    #[test]
    fn routes_are_filtered_by_zone_only_on_request() {
        let fixture = Fixture::new();
        register_master(&fixture.namesrv, "a", "a:0");
        let count = |fields: &[(&str, &str)]| {
            let fields = [&[("topic", "A")], fields].concat();
            parsed(&send(&fixture.namesrv, ROUTE, &fields, b"")).broker_datas.len()
        };
        assert_eq!(count(&[(ZONE_NAME, "z")]), 1);
        assert_eq!(count(&[(ZONE_MODE, "true"), (ZONE_NAME, " ")]), 1);
        assert_eq!(count(&[(ZONE_MODE, "false"), (ZONE_NAME, "z")]), 1);
        assert_eq!(count(&[(ZONE_MODE, "true"), (ZONE_NAME, "z")]), 0);
    }

    #[test]
    fn routes_are_not_served_during_the_startup_wait() {
        let fixture = Fixture::with(|settings| settings.namesrv.need_wait_for_service = true);
        register_master(&fixture.namesrv, "a", "a:0");
        let early = send(&fixture.namesrv, ROUTE, &[("topic", "A")], b"");
        assert_eq!(code_and_remark(&early), (1, "name server not ready"));
        fixture.advance_ms(45_000);
        assert_eq!(code_and_remark(&send(&fixture.namesrv, ROUTE, &[("topic", "A")], b"")), (0, ""));
    }

    #[test]
    fn the_cluster_is_shown_as_java_shows_it() {
        let fixture = Fixture::new();
        register_master(&fixture.namesrv, "a", "a:0");
        let response = send(&fixture.namesrv, RequestCode::GET_BROKER_CLUSTER_INFO, &[], b"");
        let expected = concat!(
            r#"{"brokerAddrTable":{"a":{"brokerAddrs":{0:"a:0"},"brokerName":"a","cluster":"C","#,
            r#""enableActingMaster":false}},"clusterAddrTable":{"C":["a"]}}"#
        );
        assert_eq!(text(&response), expected);
    }
}
