//! The [`Broker`], which ties the layers together.
//!
//! Layer: above `cluster`. Only metrics, request handling and start-up may use it.

use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;

use crate::cluster::Cluster;
use crate::compaction::Compaction;
use crate::consume::Consumers;
use crate::core::Core;
use crate::dedup::Dedup;
use crate::deferred::Deferred;
use crate::lite::Lite;
use crate::pop::Pops;
use crate::stats::Stats;
use crate::stats::stalls::StallSample;
use crate::tiering::Tiering;

/// One broker: the state of all its layers.
pub struct Broker {
    pub(crate) core: Arc<Core>,
    pub(crate) tiering: Arc<Tiering>,
    pub(crate) compaction: Arc<Compaction>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) consumers: Arc<Consumers>,
    pub(crate) deferred: Arc<Deferred>,
    pub(crate) dedup: Arc<Dedup>,
    pub(crate) pops: Arc<Pops>,
    pub(crate) lite: Arc<Lite>,
    pub(crate) cluster: Arc<Cluster>,
    /// The watchdog thread's latest observation.
    pub(crate) watchdog_sample: ArcSwap<StallSample>,
    /// For handlers whose work outlives the request, on a read pool or in a task.
    pub(crate) this: Weak<Broker>,
}
