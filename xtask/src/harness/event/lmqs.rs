//! Acknowledged messages that could miss their LMQ, or its readers.

use std::time::Duration;

use anyhow::Result;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::peer::send_header;
use serde_json::json;

use super::Scene;
use super::lite::end_of;
use crate::harness::oracle::Kind;
use crate::harness::replicas::Replicas;
use crate::harness::stage::create_group;
use crate::harness::topology::{Topology, pair_keys};
use crate::harness::workload::Workload;
use crate::harness::workload::remoting::offset;
use crate::harness::{sequence, session, within, witness};

const LMQ: &str = "%LMQ%home%window%";
const SESSION: &str = "%LMQ%window";
const DELAYED_LMQ: &str = "%LMQ%home%timer%";
const HALF_LMQ: &str = "%LMQ%home%order%";

/// With tiered storage, a new master keeps the offsets that are after its queues' ends.
pub(super) fn prepare(topology: &mut Topology, _: &mut Workload) {
    (topology.has_sessions, topology.is_tiered, topology.has_limits) = (true, false, false);
}

/// The slave lacks one of the keys for a while, copies a session that is ahead of its log, and restarts as master.
pub(super) fn promote_after_missing_key(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let (master, slave) = (scene.master, scene.slave());
    scene.replicas().command(&create_group(SESSION, false, 16, &json!({})))?;
    scene.replicas().command(&publish(LMQ, "", 0))?;
    scene.member(slave).stop()?;
    scene.member(slave).role_keys += "enableMultiDispatch=false\n";
    scene.replicas().settle()?;
    scene.replicas().command(&publish(LMQ, "", 1))?;
    scene.member(slave).stop()?;
    scene.member(slave).role_keys = pair_keys(slave, master).to_owned();
    scene.replicas().settle()?;
    scene.replicas().command(&about_session(RequestCode::UPDATE_CONSUMER_OFFSET).field("commitOffset", "10"))?;
    scene.replicas().share_metadata()?;

    for member in [master, slave] {
        scene.member(member).stop()?;
        scene.member(member).role_keys = pair_keys(member, slave).to_owned();
    }
    let replicas = scene.replicas();
    replicas.settle()?;
    let stored = offset(&replicas.command(&about_session(RequestCode::QUERY_CONSUMER_OFFSET))?);
    replicas.expect(stored <= Some(2), Kind::Lost, format!("a session is at {stored:?}, after the end of {LMQ}"));
    replicas.command(&publish(LMQ, "", 2))?;
    let bodies = Vec::from_iter(replicas.read(slave, LMQ)?.into_iter().map(|message| message.body));
    let is_whole = ["0", "1", "2"].iter().all(|sent| bodies.iter().any(|body| body == sent.as_bytes()));
    replicas.expect(is_whole, Kind::Lost, format!("the new master has only {bodies:?} in {LMQ}"));
    check_deferred(replicas)?;
    replicas.share_metadata()
}

/// A delayed message must be rejected or reach its LMQ, and a half message must not reach it.
fn check_deferred(replicas: &mut Replicas) -> Result<()> {
    let properties = format!("INNER_MULTI_DISPATCH\u{1}{HALF_LMQ}\u{2}TRAN_MSG\u{1}true\u{2}PGROUP\u{1}absent\u{2}");
    let header = send_header(witness::GROUP, session::TOPIC);
    let half = SendMessageRequestHeaderV2 { properties: Some(&properties), sys_flag: 4, ..header };
    replicas.command(&Request::new(RequestCode::SEND_MESSAGE_V2).header(&half).body("0"))?;

    let delay = "DELAY\u{1}1\u{2}";
    let with_illegal_name = publish(&format!("{DELAYED_LMQ},%LMQ%home/door"), delay, 0);
    // Near the limit of the properties, to which the broker adds the offset in the LMQ.
    let fill = |bytes| publish(DELAYED_LMQ, &format!("{delay}filler\u{1}{}\u{2}", "x".repeat(bytes)), 0);
    let requests = (32_500..32_700).step_by(10).map(fill).chain([with_illegal_name, fill(1)]);
    let count = requests.filter_map(|request| replicas.call_master(request)).filter(Response::is_success).count();
    let has_all = || Ok((end_of(replicas, DELAYED_LMQ)? >= count as i64).then_some(()));
    let has_all = within(Duration::from_secs(30), has_all)?.is_some();
    replicas.expect(has_all, Kind::Lost, format!("{DELAYED_LMQ} lacks some of {count} delayed messages"));
    let end = end_of(replicas, HALF_LMQ)?;
    replicas.expect(end == 0, Kind::Visible, format!("{HALF_LMQ} has a half message"));
    Ok(())
}

fn publish(lmqs: &str, properties: &str, number: u64) -> Request {
    sequence::send(session::TOPIC, &format!("INNER_MULTI_DISPATCH\u{1}{lmqs}\u{2}{properties}"), number)
}

fn about_session(code: RequestCode) -> Request {
    Request::new(code).field("topic", LMQ).field("consumerGroup", SESSION).field("queueId", "0")
}
