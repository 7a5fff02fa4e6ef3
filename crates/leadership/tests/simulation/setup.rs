//! The topology and the settings of one run.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Configured,
    Controller,
    DLedger,
}

/// A bug that the product has had. The model plants it by blinding the inputs of the rule that has fixed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defect {
    /// A later term ranks first, although a broker that starts as the master by mistake has one too.
    StartCountsAsPromotion,
    /// A broker steps aside for any later promotion.
    ReplacedByOtherGroup,
    /// A master registers wherever it finds a standby, and name servers compare only epochs.
    RegistersAtOtherGroup,
    /// A standby takes any master as its source.
    FollowsOtherGroup,
    /// A switch begins without the source's controllers, and then waits for them.
    SwitchNeedsControllers,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    pub(crate) mode: Mode,
    /// On production's first side.
    pub(crate) broker_count: usize,
    pub(crate) name_server_count: usize,
    pub(crate) standby_count: usize,
    /// Whether a configured master is a `SYNC_MASTER`.
    pub(crate) is_sync: bool,
    pub(crate) is_sync_flush: bool,
    pub(crate) has_bucket: bool,
    /// Whether an unrelated group with the same cluster name and broker name runs, on two sides of its own.
    pub(crate) has_foreign_group: bool,
    pub(crate) defect: Option<Defect>,
}

/// What a schedule needs. The seed chooses the rest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Needs {
    pub(crate) modes: &'static [Mode],
    pub(crate) standbys: bool,
    pub(crate) foreign_group: bool,
    pub(crate) async_flush: bool,
}

impl Setup {
    pub(crate) fn choose(random: &mut fastrand::Rng, needs: Needs, defect: Option<Defect>) -> Setup {
        let mode = needs.modes[random.usize(..needs.modes.len())];
        let is_sync = mode == Mode::Configured && random.bool();
        let has_standbys = needs.standbys && mode != Mode::DLedger;

        Setup {
            mode,
            broker_count: if mode == Mode::DLedger { 3 } else { random.usize(2..=3) },
            name_server_count: random.usize(1..=2),
            // A promoted `SYNC_MASTER` needs a slave.
            standby_count: if has_standbys { random.usize(1..=2).max(2 * usize::from(is_sync)) } else { 0 },
            is_sync,
            is_sync_flush: mode != Mode::Configured || (!needs.async_flush && random.u8(..3) > 0),
            has_bucket: random.u8(..4) == 0,
            has_foreign_group: needs.foreign_group,
            defect,
        }
    }
}
