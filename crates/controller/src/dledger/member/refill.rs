//! When a member [refills](crate::refill): once a majority without it has the log.

use tokio::time::timeout;

use super::Node;
use super::progress::{CATCH_UP_TIMEOUT, reached_by};
use crate::dledger::view::{Status, View};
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
        let master = view.master().filter(|_| matches!(view.role, Role::Slave { .. }) && !view.me.is_filling)?;
        let is_better = view.me.lacks_records_of(master) && !master.missing.favors_another() && !master.is_leaving;
        master.coverage.filter(|coverage| is_better && coverage.is_intact())
    }

    fn announce(&self, wants_refill: bool) {
        self.shared.change(|view| view.me.wants_refill = wants_refill && view.me.is_writable);
    }

    /// Whether a majority of the group, not counting this member, has all of its records and can confirm new ones.
    async fn is_dispensable(&self) -> bool {
        let (before, log) = (self.shared.view.read(holders), self.host.replica().log);
        let reached = reached_by(self, &before, log, |reached| reached.len() >= self.group().majority());
        timeout(CATCH_UP_TIMEOUT, reached).await == Ok(true)
            && self
                .shared
                .view
                .read(|view| view.me.wants_refill && Self::source(view).is_some() && holders(view) == before)
    }

    fn warn(&self, line: String) {
        Node::warn(self, line);
    }
}

fn holders(view: &View) -> Vec<MemberId> {
    let me = view.me.process.id;
    let stays = |status: &&Status| {
        let goes_first = status.wants_refill && status.process.id < me;
        status.process.id != me && status.is_willing() && !status.is_filling && !goes_first
    };
    view.voters().filter(stays).map(|status| status.process.id).collect()
}
