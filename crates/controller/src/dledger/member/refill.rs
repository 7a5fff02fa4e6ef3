//! When a member [refills](crate::refill): once a majority without it has the log.

use tokio::time::timeout;

use super::Node;
use super::progress::{CATCH_UP_TIMEOUT, reached_by};
use crate::dledger::view::View;
use crate::observed::Observed;
use crate::{Coverage, Host, MemberId, Role, refill};

impl refill::Slave for Node {
    type View = View;

    const DISPENSABLE: &str = "a majority of the group is up to date without it";

    fn view(&self) -> &Observed<View> {
        &self.shared.view
    }

    fn host(&self) -> &dyn Host {
        &*self.host
    }

    fn logs(view: &View) -> Option<refill::Logs> {
        if !matches!(view.role, Role::Slave { .. }) {
            return None;
        }
        Some(refill::Logs { own: view.me.coverage?, master: view.master()?.coverage? })
    }

    fn source(view: &View) -> Option<Coverage> {
        if !matches!(view.role, Role::Slave { .. }) || view.me.is_filling {
            return None;
        }

        let master = view.master()?;
        if !view.me.lacks_records_of(master) || master.missing.favors_another() || master.is_leaving {
            return None;
        }
        master.coverage.filter(Coverage::is_intact)
    }

    fn announce(&self, wants_refill: bool) {
        self.shared.change(|view| view.me.wants_refill = wants_refill && view.me.is_writable);
    }

    /// Whether a majority of the group, not counting this member, has all of its records and can confirm new ones.
    async fn is_dispensable(&self) -> bool {
        let before = self.shared.view.read(holders);
        let log = self.host.replica().log;
        let reached = reached_by(self, &before, log, |reached| reached.len() >= self.group().majority());
        if timeout(CATCH_UP_TIMEOUT, reached).await != Ok(true) {
            return false;
        }

        // The group may have changed during the wait.
        self.shared.view.read(|view| view.me.wants_refill && Self::source(view).is_some() && holders(view) == before)
    }

    fn warn(&self, line: String) {
        Node::warn(self, line);
    }
}

/// The other members that keep their logs while this member refills.
fn holders(view: &View) -> Vec<MemberId> {
    let me = view.me.process.id;
    let mut holders = Vec::new();
    for status in view.voters() {
        let id = status.process.id;
        let refills_first = status.wants_refill && id < me;
        if id != me && status.is_willing() && !status.is_filling && !refills_first {
            holders.push(id);
        }
    }
    holders
}
