//! Mishaps that concern lite topics and LMQs.

use std::fs;

use anyhow::Result;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::message::batch::{self, InnerMessage};
use raptormq_remoting::Request;
use raptormq_testkit::peer::send_header;

use super::Scene;
use crate::harness::oracle::Kind;
use crate::harness::replicas::Replicas;
use crate::harness::topology::Topology;
use crate::harness::workload::remoting::offset;
use crate::harness::workload::{Workload, send_lite};
use crate::harness::{sequence, session, until, witness};

pub(super) fn with_proxies(topology: &mut Topology, _: &mut Workload) {
    (topology.has_local_proxies, topology.has_access_control, topology.has_limits) = (true, false, false);
}

pub(super) fn with_lmqs(topology: &mut Topology, _: &mut Workload) {
    topology.has_sessions = true;
}

/// The second broker name gets a parent topic without its type. Every acknowledged message must be in its lite topic.
pub(super) fn omit_type(scene: &mut Scene<'_>) -> Result<()> {
    const PARENT: &str = "addedParent";
    let plain = witness::create_topic(PARENT, 4);
    scene.stage.brokers[1].command(&plain)?;
    scene.stage.brokers[0].command(&plain.field("attributes", "+message.type=LITE"))?;
    scene.wait(2_000..3_000);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let send = |lite_topic| runtime.block_on(send_lite(&scene.stage.load, PARENT, lite_topic));
    let acknowledged: Vec<_> = (0..16).filter_map(send).collect();
    scene.log(&format!("{} of 16 messages are acknowledged", acknowledged.len()));
    for queue in acknowledged {
        let count = end_of(&mut scene.stage.brokers[0], &queue)? + end_of(&mut scene.stage.brokers[1], &queue)?;
        scene.replicas().expect(count > 0, Kind::Lost, format!("an acknowledged message is not in {queue}"));
    }
    scene.stage.brokers[1].command(&sequence::send(PARENT, "__LITE_TOPIC\u{1}remoting\u{2}", 0))?;
    let count = end_of(&mut scene.stage.brokers[1], &format!("%LMQ%${PARENT}$remoting"))?;
    scene.replicas().expect(count > 0, Kind::Lost, "a remoting producer's message is not in its lite topic".to_owned());
    for (name, messages) in [("first", ["__LITE_TOPIC\u{1}first", ""]), ("second", ["", "__LITE_TOPIC\u{1}second"])] {
        let mut body = Vec::new();
        for properties in messages {
            batch::encode(&InnerMessage { flag: 0, body: b"0", properties }, &mut body)?;
        }
        let header = send_header(witness::GROUP, PARENT);
        scene.stage.brokers[1].command(&Request::new(RequestCode::SEND_BATCH_MESSAGE).header(&header).body(body))?;
        let count = end_of(&mut scene.stage.brokers[1], &format!("%LMQ%${PARENT}${name}"))?;
        scene.replicas().expect(count > 0, Kind::Lost, format!("a batch's {name} message is not in its lite topic"));
    }
    Ok(())
}

/// A delayed message comes due while the master does not know where its LMQ ends, and must wait until it does.
pub(super) fn lack_lmq_ends(scene: &mut Scene<'_>) -> Result<()> {
    const LMQ: &str = "%LMQ%home%alarm%";
    scene.allow_crash();
    let (master, properties) = (scene.master, format!("INNER_MULTI_DISPATCH\u{1}{LMQ}\u{2}DELAY\u{1}3\u{2}"));
    let marker = scene.member(master).store().join("raptormq.incomplete");
    scene.replicas().command(&sequence::send(session::TOPIC, &properties, 0))?;
    scene.member(master).stop()?;
    fs::write(&marker, "%LMQ% ends\n")?;
    scene.member(master).start()?;
    // The third level has 10 s.
    scene.wait(11_000..12_000);
    let end = end_of(scene.replicas(), LMQ)?;
    scene.replicas().expect(end == 0, Kind::Lost, format!("{LMQ} has got a message although its end is unknown"));
    scene.member(master).stop()?;
    fs::remove_file(&marker)?;
    scene.member(master).start()?;
    until("the delayed message is in its LMQ", || Ok((end_of(scene.replicas(), LMQ)? > 0).then_some(())))
}

pub(super) fn end_of(replicas: &mut Replicas, queue: &str) -> Result<i64> {
    let request = Request::new(RequestCode::GET_MAX_OFFSET).field("topic", queue).field("queueId", "0");
    Ok(offset(&replicas.command(&request)?).unwrap_or(0))
}
