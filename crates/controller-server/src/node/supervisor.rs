//! What the leader does without being asked: it reviews every group whenever there is news, and at each tick.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use raptormq_config::TERMINAL;
use raptormq_controller::Epoch;
use raptormq_protocol::body::{ElectionCause, EpochEntryCache};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::json;
use raptormq_remoting::Request;
use tokio::time::{Instant, sleep};

use super::Controller;
use crate::consensus::Hearing;
use crate::liveness::TICK;
use crate::policy::{Decision, EPOCH_MAX, election, guidance, reject};
use crate::state::{BrokerId, Group, Phase};

/// The interval of the tasks that are not urgent.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for asking a broker whether it is a master.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// A group's problem is logged when it has lasted this long. Many pass with the next heartbeat.
const PROBLEM_DELAY: Duration = Duration::from_secs(2);
/// The delay before a master is asked again to hand over, because each attempt pauses sends.
const HANDOVER_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How often the masters' confirm offsets are saved, and the pause after each, because a commit writes the whole state.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
const SAVE_PAUSE: Duration = Duration::from_secs(1);

/// Why groups need an operator, by broker name: since when, and what was logged.
type Problems = BTreeMap<String, (Instant, Option<String>)>;

impl Controller {
    /// Runs until the future is dropped.
    pub(super) async fn supervise(self: &Arc<Self>) {
        tokio::join!(
            biased;
            self.review_groups(),
            self.improve_masters(),
            self.report_hearing(),
            self.keep_house(),
            self.save_confirm_offsets(),
        );
    }

    async fn review_groups(self: &Arc<Self>) {
        let (mut standing, mut led_term) = (self.consensus.standing(), None);
        let (mut busy, mut decisions, mut problems) = (BTreeSet::new(), FuturesUnordered::new(), Problems::new());
        loop {
            let term = standing.borrow_and_update().led_term();
            self.liveness(|liveness| liveness.set_leadership(term));
            if term.is_some() && term != led_term && self.notifies_brokers.load(Ordering::Relaxed) {
                // The last leader may have died between a commit and its notifications.
                self.groups().iter().filter(|group| group.master.is_some()).for_each(|group| self.notify(group));
            }
            led_term = term;
            if term.is_some() {
                let due = self.find_due(&mut problems).into_iter().filter(|name| busy.insert(name.clone()));
                decisions.extend(due.map(|name| self.review(name)));
            }
            tokio::select! {
                biased;
                Some(name) = decisions.next() => drop(busy.remove(&name)),
                () = self.news.notified() => {}
                _ = standing.changed() => {}
                () = sleep(TICK) => {}
            }
        }
    }

    /// Returns the names of the groups that need a decision, and logs those that need an operator.
    fn find_due(&self, problems: &mut Problems) -> Vec<String> {
        let (mut due, mut before) = (Vec::new(), std::mem::take(problems));
        for group in self.groups() {
            match self.observe(&group, |view, context| election::review(&group, view, context)) {
                Ok(Decision::Keep) => {}
                Ok(_) => due.push(group.name.clone()),
                Err(problem) => {
                    let (since, mut logged) = before.remove(&group.name).unwrap_or((Instant::now(), None));
                    if since.elapsed() >= PROBLEM_DELAY && logged.as_ref() != Some(&problem) {
                        tracing::error!(target: TERMINAL, "{}: {}", group.name, logged.insert(problem));
                    }
                    problems.insert(group.name.clone(), (since, logged));
                }
            }
        }
        due
    }

    /// Commits what the group needs, and returns its name.
    async fn review(self: &Arc<Self>, name: String) -> String {
        let absent = reject(ResponseCode::CONTROLLER_BROKER_METADATA_NOT_EXIST, "the group was removed");
        let decided = self
            .decide(&name, absent, &|group, view, context| {
                Ok(election::review(group, view, context).unwrap_or(Decision::Keep))
            })
            .await;
        if let Err(rejection) = decided {
            tracing::debug!(broker = name, reason = rejection.remark, "cannot change a broker group");
            sleep(TICK).await;
        }
        name
    }

    /// Tells the other controllers how well this one could lead.
    async fn report_hearing(&self) {
        loop {
            let has_candidate =
                |group: &&Arc<Group>| self.observe(group, |view, _| election::has_candidate(group, view));
            let group_count = self.groups().iter().filter(has_candidate).count();
            let broker_count = self.liveness(|liveness| liveness.broker_count());
            self.consensus.set_hearing(Hearing { group_count, broker_count });
            sleep(TICK).await;
        }
    }

    /// Asks masters to hand over to better replicas.
    async fn improve_masters(&self) {
        // By broker name: the epoch and the successor, and the time from which its delay counts.
        let mut waiting = BTreeMap::<String, ((Epoch, BrokerId), Instant)>::new();
        loop {
            sleep(HOUSEKEEPING_INTERVAL / 2).await;
            let (mut before, now) = (std::mem::take(&mut waiting), Instant::now());
            let groups = if self.consensus.standing().borrow().is_deciding { self.groups() } else { Vec::new() };
            for group in groups {
                let Some((id, delay)) = self.observe(&group, |view, _| guidance::successor(&group, view)) else {
                    continue;
                };
                let wish = (group.master_epoch, id);
                let mut since = before.remove(&group.name).filter(|(old, _)| *old == wish).map_or(now, |(_, at)| at);
                if now >= since + delay && self.requested_handover(&group).is_none() {
                    tracing::info!(
                        broker = group.name,
                        successor = id,
                        "asking the master to hand over to a better replica"
                    );
                    self.request_handover(&group, id, ElectionCause::Handover);
                    since = now + HANDOVER_RETRY_DELAY;
                }
                waiting.insert(group.name.clone(), (wish, since));
            }
        }
    }

    /// Keeps [`Group::confirmed`] recent, in case the controllers fail together with a master.
    async fn save_confirm_offsets(self: &Arc<Self>) {
        loop {
            sleep(SAVE_INTERVAL).await;
            let groups = if self.consensus.standing().borrow().is_deciding { self.groups() } else { Vec::new() };
            for group in groups {
                let absent = reject(ResponseCode::CONTROLLER_BROKER_METADATA_NOT_EXIST, "the group was removed");
                let decided = self
                    .decide(&group.name, absent, &|group, view, _| match view.confirmed > group.confirmed {
                        true => Ok(Decision::Update(Group { confirmed: view.confirmed, ..group.clone() })),
                        false => Ok(Decision::Keep),
                    })
                    .await;
                match decided {
                    Ok(decided) if decided.is_changed => sleep(SAVE_PAUSE).await,
                    Ok(_) => {}
                    Err(_) => break,
                }
            }
        }
    }

    async fn keep_house(&self) {
        loop {
            sleep(HOUSEKEEPING_INTERVAL).await;
            let groups = self.groups();
            let epochs: BTreeMap<&str, Epoch> =
                groups.iter().map(|group| (&*group.name, group.master_epoch)).collect_tree();
            self.liveness(|liveness| liveness.prune(|name| epochs.get(name).copied().unwrap_or(0)));
            self.epochs.lock().retain(|name, _| epochs.contains_key(name.as_str()));
            if self.consensus.standing().borrow().is_deciding {
                let mut queries = Vec::new();
                for group in groups.iter().filter(|group| group.phase == Phase::Recovering) {
                    let java_ids: Vec<_> = self.observe(group, |view, _| {
                        view.all_alive().filter(|(_, heartbeat)| heartbeat.report.is_none()).map(|(id, _)| id).collect()
                    });
                    let addresses = java_ids.into_iter().filter_map(|id| group.address_of(id));
                    queries.extend(addresses.map(|address| self.query_role(&group.name, address)));
                }
                join_all(queries).await;
            }
        }
    }

    /// Asks a RocketMQ broker with GET_BROKER_EPOCH_CACHE (1007) whether it is a master. Its heartbeats do not tell.
    async fn query_role(&self, name: &str, address: &str) {
        let response =
            self.network.call(address, Request::new(RequestCode::GET_BROKER_EPOCH_CACHE), QUERY_TIMEOUT).await;
        let response = response.ok().filter(|response| response.is_success());
        let cache = response.and_then(|response| json::from_slice::<EpochEntryCache>(&response.body).ok());
        let cache = cache.filter(|cache| cache.broker_id == 0 && cache.broker_name == name);
        let claim =
            cache.and_then(|cache| Some(cache.epoch_list.last()?.epoch)).filter(|epoch| (1..EPOCH_MAX).contains(epoch));
        self.liveness(|liveness| liveness.set_master_claim(name, address, claim));
    }
}
