//! The thread `broker-pending`, which tells the store's retention what is pending in its oldest log file: delayed, timer
//! and half messages, pop checkpoints, and lite messages. It runs in every role, because a slave may be promoted.
//!
//! The file stays until its [`census`] is empty. A master has the threads that deliver them carry the first four kinds
//! forward, and a slave follows its progress. Popped and lite messages are read from the bucket or from side logs, for
//! which lite topics keep their entries.
//!
//! Layer: above `lite`.

mod census;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_config::backoff::Backoff;
use raptormq_store::Inquiry;

use self::census::{Census, IdleWheel};
use crate::base::last_warning::LastWarning;
use crate::core::Core;
use crate::deferred::Deferred;
use crate::deferred::alarm::Alarm;
use crate::pop::Pops;
use crate::pop::worker::safe_end;

/// The pause between two censuses of one file.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(5), max: Duration::from_secs(1) };
/// Repeated work rests for this multiple of the time that it took.
const REST_FACTOR: u32 = 4;
/// How long an empty census waits for the quorum before it is taken again.
const QUORUM_WAIT_MAX: Duration = Duration::from_secs(1);

/// The thread's body. Runs until the alarm is stopped.
pub(crate) fn run(pops: &Pops, alarm: &Arc<Alarm>) {
    let deferred = &*pops.deferred;
    let store = &deferred.core.store;
    let woken = Arc::clone(alarm);
    store.on_inquiry(move || woken.ring(i64::MIN));
    let mut last = None;
    let mut pause = BACKOFF.min;
    let mut warning = LastWarning::default();
    let mut idle_wheel = IdleWheel::default();
    while alarm.begin() {
        store.set_pending_counts(census::estimate(deferred));
        let (inquiry, began) = (store.inquiry(), Instant::now());
        let answered = inquiry.map_or(Ok(()), |inquiry| answer(pops, &mut idle_wheel, inquiry));
        pause = if std::mem::replace(&mut last, inquiry) == inquiry { BACKOFF.after(pause) } else { BACKOFF.min };
        let rest = pause.max(began.elapsed() * REST_FACTOR);
        let error = answered.err().filter(|error| error.kind() != io::ErrorKind::WouldBlock);
        if let Some(error) = error {
            if warning.is_new(&error) {
                let error = error.to_string();
                tracing::warn!(error, "cannot find the pending messages of a commit log file; will retry");
            }
        } else {
            warning.clear();
        }
        alarm.wait(0, if store.inquiry().is_some() { rest } else { BACKOFF.max });
    }
}

fn answer(pops: &Pops, idle_wheel: &mut IdleWheel, inquiry: Inquiry) -> io::Result<()> {
    let deferred = &*pops.deferred;
    let (core, store) = (&*deferred.core, &deferred.core.store);
    let is_master = core.role.is_writable();
    if is_master && deferred.timer.wheel.load_full().is_some_and(|wheel| wheel.is_carrying()) {
        return Ok(());
    }
    // The log of a deposed master may lose the deliveries that its progress counts.
    let term = core.role.master.get();
    let is_trusted = || term.as_ref().map_or_else(|| deferred.follows_master(), |term| !term.is_over());
    let was_trusted = is_trusted();
    let Census { counts, timers } = Census::take(pops, idle_wheel, inquiry)?;
    if counts.is_empty() && !(was_trusted && is_lasting(core)? && is_trusted()) {
        return Ok(());
    }
    store.answer_inquiry(inquiry, counts);
    if !counts.is_empty() && is_master && store.begin_carrying(inquiry) {
        if let Some((wheel, waiting)) = timers {
            wheel.carry(waiting);
            deferred.timer.alarm.ring(i64::MIN);
        }
        deferred.alarm.ring(i64::MIN);
    }
    Ok(())
}

/// Whether this broker's offsets are those of its group: it is the master, or has copied the master's.
pub(crate) fn has_current_progress(deferred: &Deferred) -> bool {
    deferred.core.role.master.get().map_or_else(|| deferred.follows_master(), |term| !term.is_over())
}

/// Whether the log as it is now, with the deliveries and copies that have emptied a file, survives a power loss and an
/// election. Waits briefly for that.
fn is_lasting(core: &Core) -> io::Result<bool> {
    let (log_end, deadline) = (core.store.log_max_offset(), Instant::now() + QUORUM_WAIT_MAX);
    core.store.sync_log()?;
    while safe_end(core) < log_end && Instant::now() < deadline {
        std::thread::sleep(BACKOFF.min);
    }
    Ok(safe_end(core) >= log_end)
}
