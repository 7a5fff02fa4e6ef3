//! The layers that contain the tables.

use crate::consume::Consumers;
use crate::core::Core;
use crate::deferred::Deferred;
use crate::lite::Lite;
use crate::pop::Pops;

/// What a table's functions may use.
#[derive(Clone, Copy)]
pub(crate) struct State<'a> {
    pub(crate) core: &'a Core,
    pub(crate) consumers: &'a Consumers,
    pub(crate) deferred: &'a Deferred,
    pub(crate) pops: &'a Pops,
    pub(crate) lite: &'a Lite,
}

impl<'a> State<'a> {
    pub(crate) fn new(lite: &'a Lite) -> State<'a> {
        let pops = &*lite.pops;
        State { core: &pops.core, consumers: &pops.consumers, deferred: &pops.deferred, pops, lite }
    }
}
