//! Backlogs: the messages that a consumer group has not consumed. Neither their age nor a full disk deletes them, unless
//! the operator has written that it should.
//!
//! The thread `broker-backlog` runs in every role, because a slave may be promoted. It collects the groups' [`claims`],
//! and reduces them to the [`floors`] of the queues. With those it decides about the files that [`retention`] wants to
//! delete, and measures the [`usage`], in which [`waiting`] messages count too. It [rejects](rejection) the topics that
//! hold too much, counts what has [`expired`], and releases the [`unwanted`] messages that a filter has passed,
//! and the consumed ones of [`lite`] topics. With tiered storage, the [`bucket`] keeps the backlogs instead.
//!
//! Layer: above `pending`. Its results are in [`Core::backlogs`](crate::core::Core).

mod bucket;
mod claims;
pub(crate) mod expired;
mod floors;
mod lite;
mod rejection;
pub(crate) mod report;
mod retention;
mod unwanted;
mod usage;
mod waiting;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_store::{DueFile, is_archive_error};
use raptormq_tier::Tier;

use self::bucket::BucketFloors;
use self::claims::{Claims, Starts};
use self::floors::Floors;
use self::rejection::Growth;
use self::retention::Decision;
use self::usage::Surveyor;
use crate::base::last_warning::LastWarning;
use crate::core::Core;
use crate::deferred::alarm::Alarm;
use crate::pending::has_current_progress;
use crate::pop::Pops;

/// The pause between two surveys, unless `cleanResourceInterval` is shorter.
const INTERVAL: Duration = Duration::from_secs(10);
/// The pause while the disk is filling, or a survey has failed or is wanted.
const INTERVAL_SHORT: Duration = Duration::from_secs(1);
/// The pause before the offsets are read again, if they are not known yet.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Surveys rest for this multiple of the time that they take.
const REST_FACTOR: u32 = 10;

/// The state of the thread.
struct Keeper<'a> {
    pops: &'a Pops,
    tier: Option<&'a Tier>,
    alarm: &'a Alarm,
    starts: Starts,
    surveyor: Surveyor,
    growth: Growth,
    /// The claims of the last survey.
    surveyed: Option<Claims>,
    /// Where the commit log began then.
    surveyed_log_min: i64,
    /// A file that was released, and the claims at that moment.
    released: Option<(DueFile, Claims)>,
    last_survey: Option<Instant>,
    rest: Duration,
}

/// The thread's body. Runs until the alarm is stopped.
pub(crate) fn run(pops: &Pops, tier: Option<&Tier>, alarm: &Arc<Alarm>) {
    let woken = Arc::clone(alarm);
    pops.core.store.on_due_file(move || woken.ring(i64::MIN));

    let mut keeper = Keeper {
        pops,
        tier,
        alarm,
        starts: Starts::default(),
        surveyor: Surveyor::default(),
        growth: Growth::default(),
        surveyed: None,
        surveyed_log_min: 0,
        released: None,
        last_survey: None,
        rest: Duration::ZERO,
    };
    let mut warning = LastWarning::default();
    while alarm.begin() {
        let pause = match keeper.step() {
            Ok(()) => {
                warning.clear();
                keeper.interval().min(INTERVAL_SHORT)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => RETRY_PAUSE,
            Err(error) => {
                if !is_archive_error(&error) && !alarm.is_stopped() && warning.is_new(&error) {
                    tracing::warn!(%error, "cannot keep the unconsumed messages, so no commit log file is deleted; will retry");
                }
                INTERVAL_SHORT
            }
        };
        alarm.wait(0, pause);
    }
}

impl Keeper<'_> {
    fn step(&mut self) -> io::Result<()> {
        // A file is due only after the one before it is gone, which must be counted before the next release.
        let due_file = self.pops.core.store.due_file();
        let counted = self.count_deleted();
        let freed = if self.has_deleted_lite_messages() { self.survey() } else { Ok(()) };
        let decided = due_file.map_or(Ok(()), |file| self.decide(file));
        let surveyed = if self.is_survey_due() { self.survey() } else { Ok(()) };
        counted.and(freed).and(decided).and(surveyed)
    }

    /// Whether a deleted file may have left consumed lite messages behind. A survey frees them before the next file adds
    /// its own.
    fn has_deleted_lite_messages(&self) -> bool {
        let store = &self.pops.core.store;
        store.log_min_offset() != self.surveyed_log_min && store.lite_topic_count(None) > 0
    }

    /// Counts the unconsumed messages of a released file, once it is gone.
    fn count_deleted(&mut self) -> io::Result<()> {
        let core = &*self.pops.core;
        let log_min = core.store.log_min_offset();
        let Some((_, claims)) = self.released.take_if(|(file, _)| file.end <= log_min) else { return Ok(()) };

        expired::count_missing(core, claims.of_queues.iter())?;
        expired::count_lite(core, &claims.of_lite_topics);
        Ok(())
    }

    fn decide(&mut self, file: DueFile) -> io::Result<()> {
        let store = &self.pops.core.store;
        let decided = self.decide_now(file);
        match &decided {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => store.keep_file(file),
            _ => {}
        }
        decided
    }

    fn decide_now(&mut self, file: DueFile) -> io::Result<()> {
        let core = &*self.pops.core;
        let is_stopped = || self.alarm.is_stopped();

        // A copy may take long, so the offsets are read again after it.
        loop {
            let seeks = core.store.seek_count();
            let was_current = has_current_progress(&self.pops.deferred);
            let mut claims = Claims::collect(self.pops, &mut self.starts, file.end)?;
            let is_current = was_current && has_current_progress(&self.pops.deferred);
            let Some(floors) = Floors::for_deletion(self.pops, &claims, is_current, file.end)? else {
                core.store.keep_file(file);
                return Ok(());
            };

            match retention::decide(core, &floors, file, seeks, &is_stopped)? {
                Decision::Copied if !is_stopped() => {}
                Decision::Keep | Decision::Copied => {
                    core.store.keep_file(file);
                    return Ok(());
                }
                Decision::Release => {
                    claims.of_lite_topics.retain(|claim| retention::gives_up(core, &claim.parent, file));
                    self.released = Some((file, claims));
                    core.store.release_file(file, seeks);
                    return Ok(());
                }
            }
        }
    }

    fn is_survey_due(&self) -> bool {
        let Some(last) = self.last_survey else { return true };
        if last.elapsed() < self.rest {
            return false;
        }
        self.pops.core.backlogs.take_survey_request() || last.elapsed() >= self.interval()
    }

    fn interval(&self) -> Duration {
        let core = &*self.pops.core;
        let disk = core.store.disk_state();
        let is_settled = core.backlogs.survey.load().as_ref().is_some_and(|survey| {
            // Whatever was appended since the survey may be a backlog.
            let appended_bytes = (core.store.log_max_offset() - survey.log_end).max(0).unsigned_abs();
            let limit_bytes = survey.disk.backlog_limit_bytes.unwrap_or(survey.own_space.limit_bytes);
            let is_filling = survey.disk.backlog_bytes + appended_bytes > limit_bytes / 2;
            survey.is_authoritative && !is_filling
        });

        let interval = if is_settled && !disk.is_scarce { INTERVAL } else { INTERVAL_SHORT };
        interval.min(Duration::from_millis(core.settings().store.clean_resource_interval).max(RETRY_PAUSE))
    }

    fn survey(&mut self) -> io::Result<()> {
        let began = Instant::now();
        let surveyed = self.survey_now();
        self.rest = began.elapsed() * REST_FACTOR;
        self.last_survey = Some(Instant::now());
        surveyed
    }

    fn survey_now(&mut self) -> io::Result<()> {
        let core = &*self.pops.core;
        let seeks = core.store.seek_count();
        let log_end = core.store.watermarks().dispatched.value();
        // Before the claims, because a copy may finish meanwhile.
        let unmeasured = uncopied_topics(core);
        let bucket_floors = self.tier.map(|tier| BucketFloors::begin(core, tier));
        let was_current = has_current_progress(&self.pops.deferred);
        let mut claims = Claims::collect(self.pops, &mut self.starts, 0)?;
        let is_current = was_current && has_current_progress(&self.pops.deferred);

        let mut trimmed = Ok(());
        self.surveyed_log_min = core.store.log_min_offset();
        if let Some(floors) = Floors::for_deletion(self.pops, &claims, is_current, self.surveyed_log_min)? {
            // In this order, because the messages that a trim deletes are counted by their entries.
            trimmed = retention::trim(core, &floors, seeks);
            trimmed = trimmed.and(lite::release(core, self.tier, &floors, seeks, &|| self.alarm.is_stopped()));
        }

        if is_current {
            // A group without an offset is always at the first message, so only its earlier claim shows what it has missed.
            let earlier = self.surveyed.iter().flat_map(|earlier| &earlier.of_queues).filter(|claim| !claim.is_stored);
            expired::count_missing(core, earlier.chain(&claims.of_queues))?;

            // After the count, because a claim also moves past messages that are gone.
            unwanted::release(core, &mut claims, seeks)?;
        }

        let floors = Floors::of(self.pops, &claims)?;
        if is_current && let Some(bucket_floors) = bucket_floors {
            bucket_floors.publish(core, &claims, &floors, seeks);
        }

        let mut survey = self.surveyor.measure(&self.pops.deferred, self.tier, &claims, &floors)?;
        survey.log_end = log_end;
        survey.is_authoritative = is_current;
        survey.unmeasured = unmeasured;
        survey.compacted_floors = std::mem::take(&mut claims.compacted_floors);
        survey.sent_bytes = self.growth.sent_bytes(&survey, core.store.log_max_offset());
        rejection::apply(&self.pops.consumers, &mut survey);

        core.backlogs.survey.store(Some(Arc::new(survey)));
        self.surveyed = Some(claims);
        trimmed
    }
}

/// The topics whose backlogs this broker has yet to copy; `None` while it does not know which those are.
fn uncopied_topics(core: &Core) -> Option<BTreeSet<String>> {
    let awaited = core.store.awaited_topics();
    if awaited.is_open {
        return None;
    }

    let mut topics = BTreeSet::from_iter(awaited.topics.into_keys());
    if awaited.lacks_lite_backlog {
        for topic in &core.topics.list().entries {
            if core.topics.is_lite_parent(&topic.config.topic_name) {
                topics.insert(topic.config.topic_name.clone());
            }
        }
    }
    Some(topics)
}
