//! Wrong clocks. They stay wrong for the rest of the schedule.

use std::time::Duration;

use anyhow::Result;

use super::Scene;
use crate::harness::Draw as _;

/// Messages are due by the broker's clock. A step forward ends invisible times early; a step back repeats nothing.
fn set(scene: &mut Scene<'_>, member: usize, skew_s: i64) -> Result<()> {
    scene.log(&format!("the clock of member {member} is at {skew_s:+} s"));
    if skew_s > scene.member(member).skew_s {
        scene.allow_crash();
    }
    let (lowest, highest) = &mut scene.stage.skews_s;
    (*lowest, *highest) = (skew_s.min(*lowest), skew_s.max(*highest));
    scene.stage.load.ledger.lock().clock_spread = Duration::from_secs(highest.abs_diff(*lowest));
    scene.member(member).set_skew(skew_s)
}

pub(super) fn skew(scene: &mut Scene<'_>) -> Result<()> {
    let member = scene.any_member();
    let step_s = scene.random.pick(&[-12, -8, -5, 6]);
    let members = if scene.random.one_in(2) { scene.others(member) } else { Vec::new() };
    let members = if members.is_empty() { vec![member] } else { members };
    members.into_iter().try_for_each(|member| set(scene, member, scene.members()[member].skew_s + step_s))
}

/// In the end all clocks of the broker name show the latest time that any has shown, so that all messages become due.
pub(super) fn jump(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let base_s = scene.stage.skews_s.1;
    for minutes in [60, -60, -10, 10, -5, 3] {
        let member = scene.any_member();
        set(scene, member, base_s + minutes * 60)?;
        scene.replicas().serves()?;
    }
    if scene.shape().elects() {
        let master = scene.replicas().master;
        scene.member(master).kill()?;
        scene.serve_without(master)?;
    }
    (0..scene.members().len()).try_for_each(|member| set(scene, member, base_s + 3600))
}
