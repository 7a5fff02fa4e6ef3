//! When a slave [refills](crate::refill): once the controllers say that the group can do without it.

use super::Node;
use super::problem::Problem;
use super::view::View;
use crate::observed::Observed;
use crate::{Coverage, Host, Role, refill};

impl refill::Slave for Node {
    type View = View;

    const DISPENSABLE: &str = "the sync state set has minInSyncReplicas healthy members without it, and another slave \
        could replace the master; add a replica, or wait until the master has deleted those files too";

    fn view(&self) -> &Observed<View> {
        &self.shared.view
    }

    fn host(&self) -> &dyn Host {
        &*self.host
    }

    fn logs(view: &View) -> Option<refill::Logs> {
        if !matches!(view.role(), Role::Slave { .. }) {
            return None;
        }
        Some(refill::Logs { own: view.coverage?, master: view.group.guidance.source? })
    }

    fn source(view: &View) -> Option<Coverage> {
        if !view.missing().favors_another() || view.replica.is_filling {
            return None;
        }
        view.better_log()
    }

    fn announce(&self, wants_refill: bool) {
        self.shared.change(|view| view.condition.wants_refill = wants_refill);
    }

    async fn is_dispensable(&self) -> bool {
        let Ok(leader) = self.leader().await else { return false };
        let Ok(state) = leader.group_state().await else { return false };

        self.shared.change(|view| {
            let is_dispensable = view.is_dispensable(&state);
            view.may_have_dropped_log |= is_dispensable;
            is_dispensable
        })
    }

    fn warn(&self, line: String) {
        Node::warn(self, &Problem::Incomplete(line));
    }
}
