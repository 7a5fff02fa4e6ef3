//! Requests about brokers: registration, heartbeats, unregistration and write permission.

use raptormq_leadership::route::GROUP_ID_FIELD;
use raptormq_protocol::body::{
    DataVersion, GetBrokerMemberGroupResponseBody, PERM_READ, PERM_WRITE, RegisterBrokerBody,
};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::HEADER_BYTES_MAX;
use raptormq_protocol::header::{
    AddWritePermOfBrokerResponseHeader, BrokerHeartbeatRequestHeader, GetBrokerMemberGroupRequestHeader,
    QueryDataVersionRequestHeader, QueryDataVersionResponseHeader, RegisterBrokerRequestHeader,
    RegisterBrokerResponseHeader, UnRegisterBrokerRequestHeader, WipeWritePermOfBrokerResponseHeader,
    WritePermOfBrokerRequestHeader,
};
use raptormq_protocol::json;
use raptormq_protocol::message::record::body_crc;
use raptormq_protocol::retirement::RETIRING_BROKERS;
use raptormq_protocol::roster::IDENTITY_FIELD;
use raptormq_protocol::route::{
    AUTHENTICATES_FIELD, DETACHED_FIELD, LACKS_TOPICS_FIELD, LOST_TOPICS_FIELD, ORDER_TOPIC_CONFIG, OTHER_SIDE_FIELD,
};
use raptormq_protocol::tables::FRAME_LIMIT_FIELD;
use raptormq_remoting::Response;

use super::addresses::Adapter;
use super::route::ZONE_NAME;
use super::{Call, Failure, Reply, success, success_with};
use crate::name_server::NameServer;
use crate::persister::Change;
use crate::remembered;
use crate::routes::{Announcement, BrokerKey, Departure, MASTER_ID, RegisterError, Registration};

/// The field with which RaptorMQ brokers mark a registration that contains only some of their topics.
const PARTIAL: &str = "partial";
/// Leaves space for the rest of the header.
const LOST_TOPICS_BYTES_MAX: usize = HEADER_BYTES_MAX - (16 << 10);

/// REGISTER_BROKER (103).
pub(super) fn register(namesrv: &NameServer, call: &Call<'_, '_>) -> Result<Reply, Failure> {
    let header: RegisterBrokerRequestHeader<'_> = call.request.header()?;
    if header.body_crc32 != 0 && header.body_crc32 != body_crc(call.request.body) {
        return Err(Failure::system("crc32 not match"));
    }
    let body = RegisterBrokerBody::decode(call.request.body, call.request.version).map_err(Failure::system)?;
    let topics = &body.topic_config_serialize_wrapper;
    let authenticates = call.request.fields.get(AUTHENTICATES_FIELD) == Some("true");
    let updates = match header.broker_id {
        MASTER_ID => remembered::updates(&namesrv.kv_config.read(), &header, topics, authenticates),
        _ => Vec::new(),
    };
    let lost_topics = call.request.fields.get(LOST_TOPICS_FIELD).map(|_| {
        let mut names = remembered::topics_of(&namesrv.kv_config.read(), header.broker_name);
        names.extend(namesrv.routes.read().static_topics().cloned());
        names.retain(|name| !topics.topic_config_table.contains_key(name));
        cut_to_header(header.broker_name, Vec::from_iter(names).join(","))
    });
    let is_registered = |topic: &str| topics.topic_config_table.contains_key(topic);
    let lacks_topics = lost_topics.is_some()
        && namesrv.routes.read().has_other_topic(header.cluster_name, header.broker_name, is_registered);
    let registration = Registration {
        header: header.clone(),
        zone_name: call.request.fields.get(ZONE_NAME),
        identity: call.request.fields.get(IDENTITY_FIELD),
        group_id: call.request.fields.get(GROUP_ID_FIELD).and_then(|id| id.parse().ok()),
        topics: body.topic_config_serialize_wrapper,
        is_partial: call.request.fields.get(PARTIAL) == Some("true"),
        filter_servers: body.filter_server_list,
        connection: call.connection,
        endpoints: call.endpoints,
        now_ms: namesrv.now_ms(),
    };
    let settings = namesrv.settings();
    // One lock covers both, so that the other side never takes a detached copy's master for production's.
    let mut routes = namesrv.routes.write();
    let registered = routes.register(registration, &settings.namesrv);
    if registered.is_ok() {
        routes.announce(header.broker_name, header.broker_addr, announcement(call));
    }
    drop(routes);

    let mut registered = match registered {
        Ok(registered) => registered,
        Err(error) => return Ok(Reply::Now(reject(&header, &error))),
    };
    let (broker, addr) = (header.broker_name, header.broker_addr);
    if let Some(replaced) = registered.replaced {
        tracing::warn!(
            broker,
            id = header.broker_id,
            addr,
            replaced,
            "a broker replaced another with the same name and ID"
        );
    }
    if registered.skipped > 0 {
        tracing::warn!(
            broker,
            addr,
            count = registered.skipped,
            "skipped topics or filter servers whose names are too long"
        );
    }
    namesrv.notify(registered.notice);
    if let Some((adapter, addr)) = Adapter::of(namesrv, call).zip(registered.master_addr.as_mut()) {
        adapter.adapt(header.cluster_name, addr);
    }

    let response = Response::new(ResponseCode::SUCCESS).with_header(&RegisterBrokerResponseHeader {
        ha_server_addr: registered.ha_server_addr.as_deref(),
        master_addr: registered.master_addr.as_deref(),
    });
    let response = match lost_topics.filter(|list| !list.is_empty()) {
        Some(list) => response.field(LOST_TOPICS_FIELD, &list),
        None => response,
    };
    let response = if lacks_topics { response.field(LACKS_TOPICS_FIELD, "true") } else { response };
    let order_topics = match settings.namesrv.return_order_topic_config_to_broker {
        true => namesrv.kv_config.read().namespace(ORDER_TOPIC_CONFIG),
        false => None,
    };
    let response = match order_topics {
        Some(table) => response.body(json::to_vec(&table)?),
        None => response,
    };
    if !registered.is_ignored {
        remembered::apply(namesrv, &updates);
    }
    Ok(reply(response, registered.has_changed_drain))
}

fn announcement(call: &Call<'_, '_>) -> Option<Announcement> {
    let fields = &call.request.fields;
    if fields.get(DETACHED_FIELD) == Some("true") {
        return Some(Announcement::Detached);
    }
    fields.get(OTHER_SIDE_FIELD).map(|list| Announcement::OtherSide(list.to_owned()))
}

/// Shortens a list of topics to what a header can carry. Otherwise the broker could not read the response.
fn cut_to_header(broker: &str, mut list: String) -> String {
    if list.len() > LOST_TOPICS_BYTES_MAX {
        tracing::warn!(
            broker,
            bytes = list.len(),
            "too many compacted, FIFO and static topics to tell a broker all that it may lack"
        );
        let end = list.as_bytes()[..LOST_TOPICS_BYTES_MAX].iter().rposition(|byte| *byte == b',');
        list.truncate(end.unwrap_or(0));
    }
    list
}

/// Responds once a changed drain is saved.
fn reply(response: Response, has_changed_drain: bool) -> Reply {
    if has_changed_drain { Reply::Persist(Change::Drains(response)) } else { Reply::Now(response) }
}

/// Logs a rejected registration and builds its response. A second master receives the address of the first.
fn reject(header: &RegisterBrokerRequestHeader<'_>, error: &RegisterError) -> Response {
    let response = Failure::system(error).into_response();
    let RegisterError::SecondMaster { description, master_addr, is_repeated } = error else {
        tracing::warn!(broker = header.broker_name, addr = header.broker_addr, %error, "rejected a broker registration");
        return response;
    };
    if !is_repeated {
        tracing::warn!(target: raptormq_config::TERMINAL, "{description}");
    }
    response.with_header(&RegisterBrokerResponseHeader { ha_server_addr: None, master_addr: Some(master_addr) })
}

/// UNREGISTER_BROKER (104).
pub(super) fn unregister(namesrv: &NameServer, call: &Call<'_, '_>) -> Result<Reply, Failure> {
    let header: UnRegisterBrokerRequestHeader<'_> = call.request.header()?;
    let departure = Departure {
        key: BrokerKey::new(header.cluster_name, header.broker_addr),
        broker_name: header.broker_name.to_owned(),
    };
    let settings = namesrv.settings();
    // No restart ends the drain of a retirement, whose command may not be running to notice new messages.
    let is_retiring = namesrv.kv_config.read().get(RETIRING_BROKERS, header.broker_name).is_some();
    let mut routes = namesrv.routes.write();
    let has_changed_drain = !is_retiring && routes.note_clean_stop(&departure);
    let notices = routes.unregister(&[departure], namesrv.now_ms(), &settings.namesrv);
    drop(routes);
    namesrv.notify(notices);
    Ok(reply(Response::new(ResponseCode::SUCCESS), has_changed_drain))
}

/// BROKER_HEARTBEAT (904).
pub(super) fn heartbeat(namesrv: &NameServer, call: &Call<'_, '_>) -> Result<Reply, Failure> {
    let header: BrokerHeartbeatRequestHeader<'_> = call.request.header()?;
    namesrv.routes.write().heartbeat(header.cluster_name, header.broker_addr, namesrv.now_ms());
    success()
}

/// QUERY_DATA_VERSION (322): whether the broker has to register again. It also counts as a heartbeat.
pub(super) fn query_data_version(namesrv: &NameServer, call: &Call<'_, '_>) -> Result<Reply, Failure> {
    let header: QueryDataVersionRequestHeader<'_> = call.request.header()?;
    let of_broker: Option<DataVersion> = match call.request.body {
        [] => None,
        body => Some(json::from_slice(body)?),
    };
    let known = {
        let mut routes = namesrv.routes.write();
        routes.heartbeat(header.cluster_name, header.broker_addr, namesrv.now_ms());
        routes.data_version(header.cluster_name, header.broker_addr)
    };
    let changed = known.is_none() || known != of_broker;
    let response = Response::new(ResponseCode::SUCCESS).with_header(&QueryDataVersionResponseHeader { changed });
    let response = match call.request.fields.get(FRAME_LIMIT_FIELD) {
        Some(_) => response.field(FRAME_LIMIT_FIELD, &namesrv.settings().server.frame_bytes_max.to_string()),
        None => response,
    };
    Ok(Reply::Now(match known {
        Some(version) => response.body(json::to_vec(&version)?),
        None => response,
    }))
}

/// GET_BROKER_MEMBER_GROUP (901).
pub(super) fn member_group(namesrv: &NameServer, call: &Call<'_, '_>) -> Result<Reply, Failure> {
    let header: GetBrokerMemberGroupRequestHeader<'_> = call.request.header()?;
    let mut group = namesrv.routes.read().member_group(header.cluster_name, header.broker_name);
    if let Some(adapter) = Adapter::of(namesrv, call) {
        group.broker_addrs.values_mut().for_each(|addr| adapter.adapt(header.cluster_name, addr));
    }
    success_with(&GetBrokerMemberGroupResponseBody { broker_member_group: Some(group) })
}

/// WIPE_WRITE_PERM_OF_BROKER (205).
pub(super) fn wipe_write_permission(namesrv: &NameServer, call: &Call<'_, '_>) -> Result<Reply, Failure> {
    let broker = call.request.header::<WritePermOfBrokerRequestHeader<'_>>()?.broker_name;
    let settings = namesrv.settings();
    let mut routes = namesrv.routes.write();
    let wipe_topic_count = routes.drain(broker, &settings.namesrv).ok_or_else(|| {
        Failure::system("too many brokers are drained; run addWritePerm for removed ones, or raise brokersMax")
    })?;
    tracing::info!(broker, topics = wipe_topic_count, "write permission wiped");
    let header = WipeWritePermOfBrokerResponseHeader { wipe_topic_count };
    Ok(reply(Response::new(ResponseCode::SUCCESS).with_header(&header), routes.drains.contains_key(broker)))
}

/// ADD_WRITE_PERM_OF_BROKER (327).
pub(super) fn add_write_permission(namesrv: &NameServer, call: &Call<'_, '_>) -> Result<Reply, Failure> {
    let broker = call.request.header::<WritePermOfBrokerRequestHeader<'_>>()?.broker_name;
    // `raptormq retire --cancel` only ends the drain. Otherwise read-only topics become writable too, as in RocketMQ.
    let keeps_topic_perm = call.request.fields.get("keepTopicPerm") == Some("true");
    let change = |perm| if keeps_topic_perm { perm } else { PERM_READ | PERM_WRITE };
    let mut routes = namesrv.routes.write();
    let was_drained = routes.drains.remove(broker).is_some();
    let add_topic_count = routes.change_write_permission(broker, change);
    tracing::info!(broker, topics = add_topic_count, "write permission added");
    let header = AddWritePermOfBrokerResponseHeader { add_topic_count };
    Ok(reply(Response::new(ResponseCode::SUCCESS).with_header(&header), was_drained))
}

#[cfg(test)]
mod tests {
    use raptormq_protocol::code::RequestCode;
    use raptormq_protocol::command::Version;

    use super::super::testing::{code_and_remark, register_master, send, send_as, text};
    use super::*;
    use crate::name_server::testing::Fixture;

    const MASTER: [(&str, &str); 5] =
        [("brokerName", "a"), ("brokerAddr", "a:0"), ("clusterName", "C"), ("haServerAddr", "ha"), ("brokerId", "0")];
    const SLAVE: [(&str, &str); 5] =
        [("brokerName", "a"), ("brokerAddr", "a:1"), ("clusterName", "C"), ("haServerAddr", "ha1"), ("brokerId", "1")];

    fn topics(fixture: &Fixture) -> Vec<String> {
        fixture.namesrv.routes.read().topic_list().topic_list
    }

    #[test]
    fn a_body_with_a_wrong_checksum_is_rejected() {
        let fixture = Fixture::new();
        let with_crc = |crc: &'static str| [&MASTER[..], &[("bodyCrc32", crc)]].concat();
        let rejected = send(&fixture.namesrv, RequestCode::REGISTER_BROKER, &with_crc("5"), b"{}");
        assert_eq!(code_and_remark(&rejected), (1, "crc32 not match"));
        let crc: &'static str = body_crc(b"{}").to_string().leak();
        assert_eq!(
            code_and_remark(&send(&fixture.namesrv, RequestCode::REGISTER_BROKER, &with_crc(crc), b"{}")),
            (0, "")
        );
    }

    #[test]
    fn the_body_of_very_old_brokers_is_the_table_alone() {
        let fixture = Fixture::new();
        let body = br#"{"dataVersion":{"counter":3},"topicConfigTable":{"A":{"perm":6},"Old":{"perm":6}}}"#;
        let old = Version(Version::V3_0_11.0 - 1);
        let response = send_as(&fixture.namesrv, old, RequestCode::REGISTER_BROKER, &MASTER, body);
        assert_eq!(code_and_remark(&response), (0, ""));
        assert_eq!(topics(&fixture), ["A", "Old"]);
    }

    #[test]
    fn a_compressed_body_is_detected_regardless_of_the_header() {
        let mut body = RegisterBrokerBody::default();
        for name in ["A", "B"] {
            let topic = raptormq_protocol::body::TopicConfig { topic_name: name.to_owned(), ..Default::default() };
            body.topic_config_serialize_wrapper.topic_config_table.insert(name.to_owned(), topic);
        }
        let compressed = body.encode_compressed().unwrap();
        for flag in ["true", "false"] {
            let fixture = Fixture::new();
            let fields = [&MASTER[..], &[("compressed", flag)]].concat();
            let response = send(&fixture.namesrv, RequestCode::REGISTER_BROKER, &fields, &compressed);
            assert_eq!(code_and_remark(&response), (0, ""));
            assert_eq!(topics(&fixture), ["A", "B"]);
        }
    }

    #[test]
    fn an_invalid_registration_body_is_rejected_with_the_reason() {
        let fixture = Fixture::new();
        for body in [&b"garbage"[..], b"{", b"{\"topicConfigSerializeWrapper\":7}"] {
            let rejected = send(&fixture.namesrv, RequestCode::REGISTER_BROKER, &MASTER, body);
            assert_eq!(rejected.code, ResponseCode::SYSTEM_ERROR);
            assert!(rejected.remark.unwrap().contains("register body: "));
        }
        assert_eq!(fixture.namesrv.routes.read().cluster_info(), Default::default());
    }

    #[test]
    fn the_response_has_the_master_address_and_the_ordered_topics() {
        let fixture = Fixture::new();
        let plain = send(&fixture.namesrv, RequestCode::REGISTER_BROKER, &MASTER, b"");
        assert_eq!((plain.fields.iter().count(), text(&plain)), (0, ""));
        let order = [("namespace", "ORDER_TOPIC_CONFIG"), ("key", "A"), ("value", "a:4")];
        send(&fixture.namesrv, RequestCode::PUT_KV_CONFIG, &order, b"");
        let slave = send(&fixture.namesrv, RequestCode::REGISTER_BROKER, &SLAVE, b"");
        assert_eq!((slave.fields.get("haServerAddr"), slave.fields.get("masterAddr")), (Some("ha"), Some("a:0")));
        assert_eq!(text(&slave), r#"{"table":{"A":"a:4"}}"#);
        let off = b"returnOrderTopicConfigToBroker=false";
        send(&fixture.namesrv, RequestCode::UPDATE_NAMESRV_CONFIG, &[], off);
        assert_eq!(text(&send(&fixture.namesrv, RequestCode::REGISTER_BROKER, &SLAVE, b"")), "");
    }

    #[test]
    fn a_data_version_query_reports_changes_and_counts_as_a_heartbeat() {
        let fixture = Fixture::new();
        let query_version = |body: &[u8]| send(&fixture.namesrv, RequestCode::QUERY_DATA_VERSION, &MASTER, body);
        let unknown = query_version(br#"{"counter":1,"timestamp":2}"#);
        assert_eq!((unknown.fields.get("changed"), text(&unknown)), (Some("true"), ""));
        register_master(&fixture.namesrv, "a", "a:0");
        fixture.advance_ms(119_000);
        let same = query_version(br#"{"counter":1,"stateVersion":0,"timestamp":2}"#);
        assert_eq!(same.fields.get("changed"), Some("false"));
        assert_eq!(text(&same), r#"{"counter":1,"stateVersion":0,"timestamp":2}"#);
        fixture.advance_ms(119_000);
        assert!(fixture.namesrv.expire().is_empty(), "the query counts as a heartbeat");
        assert_eq!(query_version(br#"{"counter":2,"timestamp":2}"#).fields.get("changed"), Some("true"));
        assert_eq!(query_version(b"").fields.get("changed"), Some("true"));
        assert_eq!(query_version(b"[").code, ResponseCode::SYSTEM_ERROR);
    }

    #[test]
    fn heartbeats_keep_a_broker_and_silence_removes_it() {
        let fixture = Fixture::new();
        register_master(&fixture.namesrv, "a", "a:0");
        for _ in 0..3 {
            fixture.advance_ms(100_000);
            assert_eq!(code_and_remark(&send(&fixture.namesrv, RequestCode::BROKER_HEARTBEAT, &MASTER, b"")), (0, ""));
            assert!(fixture.namesrv.expire().is_empty());
        }
        fixture.advance_ms(120_001);
        assert_eq!(fixture.namesrv.expire(), [1]);
        assert!(topics(&fixture).is_empty());
    }

    #[test]
    fn unregistering_removes_a_broker_and_notifies_its_group() {
        let mut fixture = Fixture::with(|settings| settings.namesrv.notify_min_broker_id_changed = true);
        register_master(&fixture.namesrv, "a", "a:0");
        send(&fixture.namesrv, RequestCode::REGISTER_BROKER, &SLAVE, b"");
        assert_eq!(code_and_remark(&send(&fixture.namesrv, RequestCode::UNREGISTER_BROKER, &MASTER, b"")), (0, ""));
        let notice = fixture.notices.try_recv().unwrap();
        assert_eq!((notice.min_broker_id, notice.offline_broker_addr.as_deref()), (1, Some("a:0")));
        assert_eq!(code_and_remark(&send(&fixture.namesrv, RequestCode::UNREGISTER_BROKER, &MASTER, b"")), (0, ""));
        send(&fixture.namesrv, RequestCode::REGISTER_BROKER, &MASTER, b"");
        let notice = fixture.notices.try_recv().unwrap();
        assert_eq!((notice.min_broker_id, notice.ha_broker_addr.as_deref()), (0, Some("ha")));
    }

    #[test]
    fn a_group_is_encoded_with_unquoted_ids() {
        let fixture = Fixture::new();
        register_master(&fixture.namesrv, "a", "a:0");
        let fields = [("clusterName", "C"), ("brokerName", "a")];
        let response = send(&fixture.namesrv, RequestCode::GET_BROKER_MEMBER_GROUP, &fields, b"");
        assert_eq!(
            text(&response),
            r#"{"brokerMemberGroup":{"brokerAddrs":{0:"a:0"},"brokerName":"a","cluster":"C"}}"#
        );
    }

    #[test]
    fn write_permission_is_wiped_and_restored_with_a_count_of_topics() {
        let fixture = Fixture::new();
        register_master(&fixture.namesrv, "a", "a:0");
        let perm = || fixture.namesrv.routes.read().route("A", false).unwrap().queue_datas[0].perm;
        let fields = [("brokerName", "a")];
        let wiped = send(&fixture.namesrv, RequestCode::WIPE_WRITE_PERM_OF_BROKER, &fields, b"");
        assert_eq!((wiped.fields.get("wipeTopicCount"), perm()), (Some("2"), 4));
        let added = send(&fixture.namesrv, RequestCode::ADD_WRITE_PERM_OF_BROKER, &fields, b"");
        assert_eq!((added.fields.get("addTopicCount"), perm()), (Some("2"), 6));
    }
}
