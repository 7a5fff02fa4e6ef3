//! The thread `broker-tier`. It alone reads and writes the catalog in the bucket.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use raptormq_config::backoff::Backoff;
use tokio::sync::watch;

use super::local::Term;
use super::master::Master;
use super::presence::{Challenge, Presence};
use super::shared::{Shared, Stop};
use super::{Host, Standing, clock, follower, replica, restored, status, takeover};
use crate::catalog::{Change, Log};
use crate::error::Loss;
use crate::write::Headroom;
use crate::{Error, ErrorKind, Result};

/// The bounds of the pause between two steps, which is a quarter of the upload interval. An idle step sends nothing.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The longest pause after an error.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// How often a slave reads the catalog while its log has records that the catalog lacks.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(15);
/// The bounds of the time between two reads of the catalog otherwise, which is the upload interval.
const IDLE_INTERVAL_MIN: Duration = Duration::from_secs(1);
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(300);

/// The thread's state.
pub(super) struct Worker {
    session: Session,
    /// `None` at a slave.
    term: Option<Term>,
    stage: Stage,
    /// `Some` while this master holds the catalog.
    presence: Option<Presence>,
    /// `None` if the catalog must be read before anything else.
    refreshed_at: Option<Instant>,
    _alive: watch::Sender<()>,
}

/// What each part of a step works with.
pub(super) struct Session {
    pub(super) host: Arc<dyn Host>,
    pub(super) shared: Arc<Shared>,
    pub(super) log: Log,
    /// The round that a test waits for, in which every upload is due.
    pub(super) awaited_round: Option<u64>,
}

/// How far a master has come in its term. Only an operator returns it to an earlier stage, so two masters cannot
/// alternate.
enum Stage {
    Claiming(Challenge),
    Aligning,
    Uploading(Box<Master>),
    Fenced,
}

impl Worker {
    pub(super) fn new(host: Arc<dyn Host>, shared: Arc<Shared>, log: Log, alive: watch::Sender<()>) -> Worker {
        let session = Session { host, shared, log, awaited_round: None };
        Worker {
            session,
            term: None,
            stage: Stage::Claiming(Challenge::default()),
            presence: None,
            refreshed_at: None,
            _alive: alive,
        }
    }

    pub(super) fn run(mut self) {
        let shared = Arc::clone(&self.session.shared);
        let mut backoff = Duration::ZERO;
        while shared.stopping().is_none() {
            self.session.awaited_round = shared.awaited_round();
            let result = self.step();
            if shared.stopping().is_some() && result.is_err() {
                return;
            }

            if result.is_err() {
                self.presume_standing();
            }
            let interval = shared.options.load().upload_interval;
            self.report(&result);

            match result {
                Ok(has_more) => {
                    backoff = Duration::ZERO;
                    shared.sleep(if has_more { Duration::ZERO } else { pause(interval) });
                }
                Err(_) => {
                    if let Stage::Claiming(challenge) = &mut self.stage {
                        challenge.note_failure();
                    }
                    // This also settles whether a failed commit took effect.
                    self.refreshed_at = None;
                    backoff = next_backoff(backoff, interval);
                    shared.sleep(backoff);
                }
            }
        }

        self.upload_before_stop();
    }

    /// After a failed step, lets the catalog in memory decide whether a master may append.
    fn presume_standing(&self) {
        let Some(term) = self.term else { return };
        let shared = &*self.session.shared;
        if shared.gate.has_accepted(term, Loss::Comparison) {
            return;
        }

        let presumed = takeover::presumed(shared, self.session.host.store());
        shared.gate.set_if(term, presumed, |old| matches!(old, Standing::Checking | Standing::Agreed));
    }

    /// Shows the result of a step to operators, and to a test that waits for a round.
    fn report(&self, result: &Result<bool>) {
        let shared = &*self.session.shared;
        let mut report = shared.report.lock();
        report.is_uploader = matches!(self.stage, Stage::Uploading(_));
        report.note(result.clone().err());
        drop(report);

        let Some(round) = self.session.awaited_round else { return };
        let is_busy = result.as_ref().is_ok_and(|has_more| *has_more || self.is_writing());
        if !is_busy {
            shared.finish_round(round);
        }
    }

    /// Makes the last upload of a clean stop, unless the last step has failed or the term has ended.
    fn upload_before_stop(&mut self) {
        let Some(Stop::AfterUpload(log_end)) = self.session.shared.stopping() else { return };
        let Stage::Uploading(master) = &mut self.stage else { return };
        if self.refreshed_at.is_none() || self.term != self.session.shared.local.term() {
            return;
        }

        if let Err(error) = master.finish(&mut self.session, log_end) {
            tracing::warn!(%error, "the last upload did not finish; it continues after the next start");
        }
    }

    fn is_writing(&self) -> bool {
        matches!(&self.stage, Stage::Uploading(master) if master.is_writing())
    }

    /// Returns whether there is more to do at once.
    fn step(&mut self) -> Result<bool> {
        let term = self.session.shared.local.term();
        if self.term != term {
            if self.term.is_some() {
                self.session.shared.has_running_original.store(false, Ordering::Release);
            }
            self.term = term;
            self.refreshed_at = None;
            self.presence = None;
            self.stage = Stage::Claiming(Challenge::default());
            *self.session.shared.last_overlap.lock() = None;
        }

        // The master may have created its catalog since the last look.
        let lacks_catalog = takeover::check_catalog_id(&self.session.shared).is_err();
        if lacks_catalog {
            self.refreshed_at = None;
        }
        status::measure_lag(&self.session.shared, &*self.session.host);

        let refreshed = self.refresh_if_due();
        // The log changes during an outage too.
        let published = self.session.publish();
        if !matches!(refreshed, Ok(false)) {
            self.session.shared.refresh_ended();
        }

        let is_fresh = refreshed.map_err(|error| error.with_loss(Loss::Comparison))?;
        if let Some(term) = term {
            self.session.shared.gate.note_read(term);
        }
        if !matches!(self.stage, Stage::Uploading(_)) {
            clock::observe(&self.session.shared, &*self.session.host);
        }

        // A queue that cannot be continued must not stop the uploads that free the disk.
        let has_more = match term {
            Some(term) => self.lead(term)?,
            None => {
                self.check_slave(is_fresh, lacks_catalog)?;
                false
            }
        };
        published.map(|()| has_more)
    }

    /// Reads the catalog if that is due, and returns whether it was.
    fn refresh_if_due(&mut self) -> Result<bool> {
        let shared = &*self.session.shared;
        let store = self.session.host.store();
        let upload_interval = shared.options.load().upload_interval;
        let is_behind = !matches!(self.stage, Stage::Uploading(_)) && shared.verified_to() < store.log_max_offset();
        let interval = if !is_behind {
            upload_interval.clamp(IDLE_INTERVAL_MIN, IDLE_INTERVAL_MAX)
        } else if store.awaited_upload().is_some() {
            (upload_interval / 2).min(IDLE_INTERVAL_MIN)
        } else {
            (upload_interval / 2).min(FOLLOW_INTERVAL)
        };
        if !shared.take_refresh_request() && self.refreshed_at.is_some_and(|at| at.elapsed() < interval) {
            return Ok(false);
        }

        self.session.log.refresh()?;
        shared.follower.lock().is_current = true;
        self.refreshed_at = Some(Instant::now());
        Ok(true)
    }

    fn lead(&mut self, term: Term) -> Result<bool> {
        debug_assert_eq!(self.term, Some(term), "a master would continue at the stage of another term");
        debug_assert_eq!(
            self.presence.is_some(),
            matches!(self.stage, Stage::Aligning | Stage::Uploading(_)),
            "a master must respond to restored copies exactly while it holds the catalog"
        );

        let session = &mut self.session;
        let result = match &mut self.stage {
            Stage::Fenced if session.shared.gate.may_replace_writer(term) => {
                self.stage = Stage::Claiming(Challenge::default());
                return self.lead(term);
            }
            Stage::Fenced => return Err(takeover::stay_out(session, term, ErrorKind::Fenced)),
            Stage::Claiming(challenge) => {
                let bucket = session.shared.bucket.clone();
                let make_space = |error: &Error| {
                    if error.is_full() {
                        Headroom::default().release(&bucket);
                    }
                };
                if !challenge.has_passed(session, term).inspect_err(make_space)? {
                    return Ok(false);
                }

                takeover::claim(session, term).inspect_err(make_space)?;
                self.presence = Some(Presence::start(&session.shared));
                self.stage = Stage::Aligning;
                return Ok(true);
            }
            _ if !session.log.is_writer() => Err(Error::new(ErrorKind::Fenced, "another master has taken over")),
            Stage::Aligning => self.align(term),
            Stage::Uploading(master) => master.step(session),
        };

        match result {
            Err(error) if error.kind == ErrorKind::Fenced => {
                self.stage = Stage::Fenced;
                self.presence = None;
                self.session.shared.gate.forget_accepted(term);
                Err(takeover::stay_out(&self.session, term, ErrorKind::Fenced))
            }
            result => result,
        }
    }

    /// Completes the takeover. There is then more to do at once.
    fn align(&mut self, term: Term) -> Result<bool> {
        takeover::align(&mut self.session, term)?;
        restored::record_gaps(&mut self.session)?;

        tracing::info!(url = self.session.shared.bucket.url(), "this broker uploads to tiered storage");
        self.stage = Stage::Uploading(Box::default());
        Ok(true)
    }

    /// Rejects a catalog that is not the master's, or has another log. If one only ends differently, replication or the
    /// master reports that.
    fn check_slave(&self, is_fresh: bool, lacked_catalog: bool) -> Result<()> {
        let shared = &*self.session.shared;
        if is_fresh {
            replica::answer(&self.session)?;
        }
        if lacked_catalog {
            takeover::check_catalog_id(shared)?;
        }

        if shared.follower.lock().has_diverged && shared.verified_to() == 0 {
            return Err(Error::new(ErrorKind::Foreign, takeover::diverged(shared, "it has another commit log")));
        }
        Ok(())
    }
}

impl Session {
    /// Commits the changes, and passes them on to the store.
    pub(super) fn commit(&mut self, changes: Vec<Change>) -> Result<()> {
        self.log.commit(changes)?;
        // The next step reports the error.
        let _ = self.publish();
        Ok(())
    }

    /// Passes the changes of the catalog on to the store.
    pub(super) fn publish(&mut self) -> Result<()> {
        self.shared.set_catalog_id(self.log.catalog_id());
        let mut follower = self.shared.follower.lock();
        follower.changed.extend(self.log.take_changed());
        follower.durable_version = if self.log.is_durable() { self.shared.catalog.read().version() } else { 0 };
        drop(follower);
        follower::update(&self.shared, &*self.host)
    }
}

/// The pause between two steps.
fn pause(upload_interval: Duration) -> Duration {
    (upload_interval / 4).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// The pause after another error.
pub(super) fn next_backoff(backoff: Duration, upload_interval: Duration) -> Duration {
    Backoff { min: pause(upload_interval), max: upload_interval.clamp(PAUSE_MAX, BACKOFF_MAX) }.after(backoff)
}
