//! Pulls (11, 361).
//! Java: `processor/PullMessageProcessor.java`, `processor/DefaultPullMessageResultHandler.java`.

use std::time::Instant;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::{PullMessageRequestHeader, PullMessageResponseHeader};
use raptormq_protocol::pull_flag;
use raptormq_remoting::Response;

use super::call::{Call, Reply};
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::cluster::elected::last_consumers;
use crate::cluster::slave_reads;
use crate::consume::pull::referral::Puller;

/// PULL_MESSAGE (11).
pub(crate) fn pull(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: PullMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    accept(broker, call, &header, false)
}

/// LITE_PULL_MESSAGE (361).
pub(crate) fn lite_pull(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: PullMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    accept(broker, call, &header, true)
}

#[inline(always)]
fn accept(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: &PullMessageRequestHeader<'_>,
    is_lite: bool,
) -> Result<Reply, Failure> {
    if broker.core.is_slave() {
        return accept_at_slave(broker, call, header, is_lite);
    }
    execute(broker, call, header, is_lite)
}

/// Serves the pull, or [refers](crate::consume::pull::referral) the client to another member. Any failure may be
/// particular to this slave, whose settings and tables can differ from the master's.
#[inline(never)]
fn accept_at_slave(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: &PullMessageRequestHeader<'_>,
    is_lite: bool,
) -> Result<Reply, Failure> {
    let mut header = header.clone();
    // A standby has only the offsets of its source.
    if broker.core.standby.is_standby() {
        header.sys_flag &= !pull_flag::COMMIT_OFFSET;
    }

    let checked = if last_consumers::admit(&broker.cluster, header.consumer_group, call.peer) {
        slave_reads::check_log(&broker.core)
    } else {
        slave_reads::check(&broker.core)
    };
    let outcome = checked.and_then(|()| execute(broker, call, &header, is_lite));
    let Err(failure) = outcome else { return outcome };
    // The leader of a static topic's queue would mistake a referral for the end of the physical queue.
    if super::static_topic::is_physical(call) {
        return Err(failure);
    }

    let puller = Puller {
        connection_id: Some(call.peer.id()),
        group: header.consumer_group,
        topic: header.topic,
        queue_id: header.queue_id,
    };
    let Some(broker_id) = broker.consumers.referrals.refer(&puller, header.queue_offset, Instant::now()) else {
        return Err(failure);
    };

    // This slave may have no valid offsets of the queue, so it reports an empty range at the client's offset.
    let referral = PullMessageResponseHeader {
        suggest_which_broker_id: broker_id,
        next_begin_offset: header.queue_offset,
        min_offset: header.queue_offset,
        max_offset: header.queue_offset,
        ..PullMessageResponseHeader::default()
    };
    let response = Response::new(ResponseCode::PULL_RETRY_IMMEDIATELY).remark(&*failure.remark).with_header(&referral);
    call.out.respond_with(call.request, &response);
    Ok(Reply::Done)
}

#[inline(always)]
fn execute(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: &PullMessageRequestHeader<'_>,
    is_lite: bool,
) -> Result<Reply, Failure> {
    if broker.core.topics.mappings.has_any() {
        return super::static_topic::pull(broker, call, header, is_lite);
    }
    super::physical_pull::run(broker, call, header, is_lite, None)
}
