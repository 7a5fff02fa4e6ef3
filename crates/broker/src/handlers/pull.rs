//! Pulls (11, 361).
//! Java: `processor/PullMessageProcessor.java`, `processor/DefaultPullMessageResultHandler.java`.

use raptormq_protocol::header::PullMessageRequestHeader;

use super::call::{Call, Reply};
use crate::base::failure::Failure;
use crate::broker::Broker;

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
    match broker.core.topics.mappings.has_any() {
        true => super::static_topic::pull(broker, call, header, is_lite),
        false => super::physical_pull::run(broker, call, header, is_lite, None),
    }
}
