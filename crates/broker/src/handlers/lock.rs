//! Queue locks for orderly consumers (41, 42). Java: `processor/AdminBrokerProcessor.java`.

use raptormq_protocol::body::{LockBatchRequestBody, LockBatchResponseBody, UnlockBatchRequestBody};
use raptormq_protocol::json;

use super::call::{Call, Reply};
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::group_state::history;

/// LOCK_BATCH_MQ (41).
pub(crate) fn lock(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let body: LockBatchRequestBody = json::from_slice(call.request.body).map_err(Failure::body)?;
    if broker.core.standby.is_standby() {
        return call.success_json(&LockBatchResponseBody::default());
    }

    let locked = broker.consumers.locks.lock(&body.consumer_group, &body.client_id, body.mq_set, broker.core.now_ms());
    history::note_locks(&broker.pops, &body.consumer_group, &locked);
    broker.consumers.locks.save(&broker.core);

    let response = LockBatchResponseBody { lock_ok_mq_set: locked };
    // Consumption must continue when all disks are full or too few replicas run, even though the locks cannot be
    // replicated then.
    match broker.core.store.is_writeable() && !broker.core.slaves.is_below_minimum() {
        true => call.json_when_replicated(&broker.core, &response),
        false => call.success_json(&response),
    }
}

/// UNLOCK_BATCH_MQ (42).
pub(crate) fn unlock(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let body: UnlockBatchRequestBody = json::from_slice(call.request.body).map_err(Failure::body)?;
    if broker.core.standby.is_standby() {
        return Ok(call.success());
    }

    broker.consumers.locks.unlock(&body.consumer_group, &body.client_id, &body.mq_set);
    broker.consumers.locks.save(&broker.core);
    Ok(if broker.core.slaves.is_below_minimum() { call.success() } else { call.success_when_replicated(&broker.core) })
}
