//! The task that ends invisible times, expires silent clients, and forgets groups that are no longer valid.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use raptormq_protocol::attributes::{self, LiteGroup};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::LiteTerm;
use super::group::{Group, State};

/// The longest sleep, because the clock may jump forward, and the interval between checks of the groups' settings.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Wakes the task early for a deadline.
#[derive(Default)]
pub(super) struct Alarm {
    /// When the task wakes next; `i64::MAX` while it looks for deadlines, and may miss a new one.
    armed_ms: AtomicI64,
    earlier: Notify,
}

impl Alarm {
    /// Called after a lite topic was blocked until `due_ms`.
    pub(super) fn ring(&self, due_ms: i64) {
        if due_ms < self.armed_ms.load(Ordering::SeqCst) {
            self.earlier.notify_one();
        }
    }
}

/// Runs for as long as the term does.
pub(super) async fn run(lite: &LiteTerm) {
    let (mut checked, mut expired) = (Instant::now(), Instant::now());
    let mut log_end = 0;
    loop {
        let interval = Duration::from_millis(lite.core.settings().broker.lite_subscription_check_interval);
        if checked.elapsed() >= WAIT_MAX {
            checked = Instant::now();
            remove_invalid(lite);
            // Messages that an acting master still copies from its master do not pass through `arrivals`.
            let before = std::mem::replace(&mut log_end, lite.core.store.log_max_offset());
            if log_end != before && lite.core.is_slave() {
                lite.all_groups().iter().for_each(|group| group.with(State::request_scan));
            }
        }
        if expired.elapsed() >= interval {
            expired = Instant::now();
            expire_clients(lite);
        }

        lite.alarm.armed_ms.store(i64::MAX, Ordering::SeqCst);
        let now_ms = lite.core.now_ms();
        let offer_due = |group: Arc<Group>| {
            group.with(|state| {
                state.offer_due(now_ms);
                state.batches.first_deadline_ms()
            })
        };
        let latest_ms = now_ms + WAIT_MAX.min(interval).as_millis() as i64;
        let next_ms = lite.all_groups().into_iter().filter_map(offer_due).fold(latest_ms, i64::min);
        lite.alarm.armed_ms.store(next_ms, Ordering::SeqCst);
        if next_ms <= now_ms {
            tokio::task::yield_now().await;
            continue;
        }
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(next_ms.abs_diff(now_ms))) => {}
            () = lite.alarm.earlier.notified() => {}
        }
    }
}

/// Forgets the groups that were deleted or rebound, or whose parent is gone.
fn remove_invalid(lite: &LiteTerm) {
    let core = &*lite.core;
    let is_valid = |group: &Group| {
        let config = core.groups.get(&group.name);
        config.as_deref().and_then(LiteGroup::of).is_some_and(|settings| group.has_binding(&settings))
            && core.topics.get(&group.parent).is_some_and(|topic| attributes::is_lite_parent(&topic.config))
    };
    for invalid in lite.all_groups().iter().filter(|group| !is_valid(group)) {
        lite.remove_groups(|group| std::ptr::eq(group, &**invalid));
    }
}

/// Removes the clients that have neither subscribed nor popped for `liteSubscriptionCheckTimeoutMills`.
fn expire_clients(lite: &LiteTerm) {
    let timeout_ms = lite.core.settings().broker.lite_subscription_check_timeout_mills;
    let oldest_ms = lite.core.now_ms().saturating_sub_unsigned(timeout_ms);
    for group in lite.all_groups() {
        let (silent, unused_list) = group.with(|state| {
            let silent = state.clients.values().filter(|client| client.seen_ms < oldest_ms);
            let silent: Vec<_> = silent.map(|client| Arc::clone(&client.id)).collect();
            silent.iter().for_each(|id| state.remove_client(id, |name| lite.queue(&group.parent, name)));
            (silent, state.wildcard_list.take_if(|_| !state.clients.values().any(|client| client.is_synced)))
        });
        drop(unused_list);
        for client_id in silent {
            tracing::info!(group = %group.name, %client_id, timeout_ms, "removed a silent lite consumer");
        }
    }
    // Closed in the same step as it is found unused, so that no subscription gets in between.
    lite.remove_groups(|group| {
        group.with(|state| {
            state.is_closed = state.clients.is_empty() && state.batches.len() == 0;
            state.is_closed
        })
    });
}
