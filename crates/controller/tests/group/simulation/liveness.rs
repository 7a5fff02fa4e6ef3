//! When sends must resume under RaptorMQ's controllers, and how soon.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::hardware::Hardware;
use super::{World, note};

/// Sends resume within this time.
const PAUSE_MAX: Duration = Duration::from_secs(10);

impl World {
    /// Checks that sends resume in time if they must, under the faults that last.
    pub(crate) async fn check_liveness(&self) {
        let hardware =
            self.machines.iter().map(|it| &it.hardware).chain(self.controllers.iter().map(|it| &it.hardware));
        let pauses = hardware.filter_map(|it| {
            Some(it.lock()).and_then(|it| it.stopped_until.max(it.stalled_until.filter(|_| it.hang.is_none())))
        });
        sleep_until(pauses.max().unwrap_or_else(Instant::now)).await;
        if !self.must_serve() {
            return;
        }
        note("sends must resume".to_owned());
        let (began, count) = (Instant::now(), self.ledger.lock().acks.len() + 2);
        // A replica that is cut off from the master leaves the set meanwhile, and is no longer complete.
        self.until("sends resume", |world| world.ledger.lock().acks.len() >= count || !world.must_serve()).await;
        assert!(began.elapsed() <= PAUSE_MAX, "sends have paused for {:?}", began.elapsed());
    }

    /// Whether a complete, healthy replica, enough others and a majority of the controllers all reach each other.
    fn must_serve(&self) -> bool {
        let is_healthy =
            |hardware: &Hardware| !hardware.refuses_votes && hardware.sync_ms <= 50 && hardware.hung_for().is_none();
        let is_linked = |one: usize, other: usize| {
            let is_whole = |at| !self.net.wrong_mtus.lock().contains(&at);
            one == other
                || self.net.reaches((one, other)) && self.net.reaches((other, one)) && is_whole(one) && is_whole(other)
        };
        let quality = *self.net.quality.lock();
        if !self.has_own_controllers() || self.roster.lock().has_forgotten || quality.bytes_per_ms.is_some() {
            return false;
        }
        let controllers = self.all_controllers().into_iter().zip(&self.controllers);
        let controllers = controllers.filter(|(_, it)| it.process.is_some() && is_healthy(&it.hardware.lock()));
        let controllers: Vec<usize> = controllers.map(|(at, _)| at).collect();
        let brokers = self.voters().filter(|(_, it)| it.store.is_writeable() && is_healthy(&it.hardware.lock()));
        let brokers = brokers.filter(|(_, it)| !it.hardware.lock().is_foreign);
        let brokers: Vec<usize> = brokers.map(|(at, _)| at).collect();
        subsets(&controllers, self.controllers.len() / 2 + 1).any(|majority| {
            subsets(&brokers, self.size_min).any(|replicas| {
                let all = [&majority[..], &replicas].concat();
                replicas.iter().any(|at| self.roster.lock().is_complete(self.broker(*at)))
                    && all.iter().all(|one| all.iter().all(|other| is_linked(*one, *other)))
            })
        })
    }
}

fn subsets(all: &[usize], size: usize) -> impl Iterator<Item = Vec<usize>> {
    let masks = (0..1_u32 << all.len()).filter(move |mask| mask.count_ones() as usize == size);
    masks.map(|mask| (0..all.len()).filter(|at| mask & 1 << at != 0).map(|at| all[at]).collect())
}
