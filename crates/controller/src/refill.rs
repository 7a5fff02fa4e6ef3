//! A slave that lacks unexpired records of its master drops its log and copies the master's, in both modes.
//!
//! Until the slave has caught up, it acknowledges nothing and cannot be elected. So it starts only when the group can
//! do without it, and of two such slaves the one with the lower id goes first. In DLedger mode it still votes
//! meanwhile.

use std::time::Duration;

use tokio::time::sleep;

use crate::coverage::ONLY_EXPIRED_ABSENT;
use crate::observed::Observed;
use crate::{Coverage, Host};

/// How long a refill must be needed before it starts. Members expire files at slightly different times, and the others
/// must learn of the intent.
const DELAY: Duration = Duration::from_secs(3);
/// The time for the host's coverage to show an expiry that the slave has adopted.
const ADOPTION_PAUSE: Duration = Duration::from_secs(1);

const LACKS: &str = "this broker lacks unexpired log files that the master has";

/// A slave, as its mode sees it.
pub(crate) trait Slave {
    type View;

    /// When the group can do without the slave, in the words of a warning.
    const DISPENSABLE: &str;

    fn view(&self) -> &Observed<Self::View>;

    fn host(&self) -> &dyn Host;

    /// The logs of this slave and of its master, if both are known.
    fn logs(view: &Self::View) -> Option<Logs>;

    /// The master's log, if this slave should copy it.
    fn source(view: &Self::View) -> Option<Coverage>;

    /// Tells the group whether the slave intends to refill.
    fn announce(&self, wants_refill: bool);

    /// Whether the group can do without the slave right now.
    async fn is_dispensable(&self) -> bool;

    fn warn(&self, line: String);
}

/// The beginnings of a slave's log and of its master's.
pub(crate) struct Logs {
    pub own: Coverage,
    pub master: Coverage,
}

/// Runs until the future is dropped.
pub(crate) async fn run<S: Slave>(slave: &S) {
    tokio::join!(biased; adopt_expiry(slave), refill_when_needed(slave));
}

/// Tells the host when all the files that it lacks have expired at its master. Another member may still have them.
async fn adopt_expiry<S: Slave>(slave: &S) {
    loop {
        let log_offset = slave.view().find(expiry_to_adopt::<S>).await;
        slave.host().note_expired_at_master(log_offset);
        sleep(ADOPTION_PAUSE).await;
    }
}

fn expiry_to_adopt<S: Slave>(view: &S::View) -> Option<i64> {
    let Logs { own, master } = S::logs(view)?;
    if master.intact_from == ONLY_EXPIRED_ABSENT && (1..=master.start).contains(&own.intact_from) {
        return Some(master.start);
    }
    None
}

async fn refill_when_needed<S: Slave>(slave: &S) {
    let host = slave.host();
    loop {
        if slave.view().read(S::source).is_none() {
            slave.announce(false);
        }

        let source = slave.view().find(S::source).await;
        let is_wanted = host.replica().is_writable && host.can_refill(source.start);
        slave.announce(is_wanted);

        let waited = slave.view().run_while(|view| S::source(view).is_some(), sleep(DELAY)).await;
        if waited.is_none() {
            continue;
        }

        if !is_wanted {
            slave.warn(format!(
                "{LACKS}, so it does not serve as master; it copies them when its disk has space and its \
                 fileReservedTime covers them"
            ));
        } else if slave.is_dispensable().await && host.can_refill(source.start) {
            slave.warn(format!("{LACKS}; copying the log again"));
            host.refill();
        } else {
            slave.warn(format!("{LACKS}; it copies the log again when {}", S::DISPENSABLE));
        }
    }
}
