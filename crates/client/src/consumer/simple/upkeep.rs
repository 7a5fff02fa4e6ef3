//! The background work of a simple consumer: it follows routes, returns unclaimed messages, serves tools, and leaves
//! the group.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::body::{ConsumerRunningInfo, GetConsumerStatusBody};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Version;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use super::Shared;
use crate::consumer::commands::{GroupCall, respond};
use crate::join::join_all;
use crate::name_server::CALL_TIMEOUT;

/// The interval between lookups of a topic that does not exist or is not readable.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// How long the messages of a cancelled `receive` are kept for the next one.
const UNCLAIMED_MAX: Duration = Duration::from_millis(500);

/// Runs until it is dropped.
pub(super) async fn run(shared: Arc<Shared>, route_changed: Arc<Notify>, calls: mpsc::Receiver<GroupCall>) {
    let returning = async {
        loop {
            tokio::time::sleep(UNCLAIMED_MAX).await;
            return_unclaimed(&shared, UNCLAIMED_MAX).await;
        }
    };
    tokio::join!(follow_routes(&shared, &route_changed), serve(&shared, calls), returning);
}

/// Returns the unclaimed messages, including those of pops in flight, and unregisters from the brokers.
pub(super) async fn leave(shared: Arc<Shared>) {
    loop {
        let changed = shared.changed.notified();
        if !shared.sources.lock().has_pops_in_flight() {
            break;
        }
        changed.await;
    }
    return_unclaimed(&shared, Duration::ZERO).await;
    shared.client.registry().remove_consumer(&shared.settings.group);
    shared.client.unregister(None, Some(&shared.settings.group)).await;
}

async fn follow_routes(shared: &Shared, route_changed: &Notify) {
    loop {
        let mut has_all = true;
        for topic in shared.subscriptions.keys() {
            match shared.client.subscribe_route(topic).await {
                Ok(Some(route)) => shared.update_sources(|sources| sources.follow(&shared.client, topic, &route, true)),
                Ok(None) => {}
                Err(error) => tracing::debug!(topic, %error, "cannot look up the route"),
            }
            has_all &= shared.sources.lock().has_topic(topic);
        }
        shared.client.register_with_new_brokers(CALL_TIMEOUT).await;
        tokio::select! {
            () = route_changed.notified() => {}
            () = tokio::time::sleep(LOOKUP_INTERVAL), if !has_all => {}
        }
    }
}

/// Makes popped messages of at least this age visible to the group again.
async fn return_unclaimed(shared: &Shared, age: Duration) {
    let now = Instant::now();
    let unclaimed: Vec<_> = shared.popped.lock().extract_if(.., |delivery| delivery.age(now) >= age).collect();
    let returned = join_all(unclaimed.iter().map(|delivery| delivery.suspend(Duration::ZERO))).await;
    if let Some(error) = returned.into_iter().find_map(Result::err) {
        tracing::debug!(%error, "cannot return a message; it is redelivered after its invisible time");
    }
}

async fn serve(shared: &Shared, mut calls: mpsc::Receiver<GroupCall>) {
    while let Some(call) = calls.recv().await {
        match call {
            // The brokers keep the offsets.
            GroupCall::ResetOffsets(_) => {}
            GroupCall::Status(_, responder) => respond(responder, &GetConsumerStatusBody::default()),
            GroupCall::RunningInfo(responder) => respond(responder, &running_info(shared)),
            GroupCall::ConsumeDirectly(_, responder) => {
                responder.respond(ResponseCode::SYSTEM_ERROR, Some("a consumer that pops cannot be given a message"));
            }
        }
    }
}

/// The subscriptions, and the settings under the Java client's property names.
fn running_info(shared: &Shared) -> ConsumerRunningInfo {
    let settings = &shared.settings;
    let properties = [
        ("PROP_NAMESERVER_ADDR", shared.client.name_servers().text()),
        ("PROP_CONSUMER_START_TIMESTAMP", shared.started_ms.to_string()),
        ("PROP_CONSUME_TYPE", "CONSUME_POP".to_owned()),
        ("PROP_CLIENT_VERSION", Version::CURRENT.to_string()),
        ("consumerGroup", settings.group.clone()),
        ("popInvisibleTime", settings.invisible_time.as_millis().to_string()),
    ];
    ConsumerRunningInfo {
        properties: properties.map(|(name, value)| (name.to_owned(), value)).into(),
        subscription_set: shared.subscriptions.values().cloned().collect(),
        ..ConsumerRunningInfo::default()
    }
}
