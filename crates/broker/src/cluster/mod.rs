//! The broker among other servers: name servers ([`registration`], [`routes`], [`address_server`], [`dns`]), its master
//! or its slaves ([`role`], [`ha`], [`ha_tls`], [`slave`], [`offset_sync`], [`behind`], [`copies`], [`members`]),
//! a group that elects its master ([`dledger`]), and brokers of other names ([`escape`]).
//! May use `Broker`, `start` and every other folder; of `handle` only `assignment`, whose requests wait for routes.

pub(crate) mod address_server;
pub(crate) mod behind;
pub(crate) mod copies;
pub(crate) mod dledger;
mod dns;
pub(crate) mod escape;
pub(crate) mod ha;
pub(crate) mod ha_tls;
pub(crate) mod members;
mod offset_sync;
pub(crate) mod registration;
pub(crate) mod role;
pub(crate) mod routes;
pub(crate) mod slave;
pub(crate) mod timer_sync;
mod user_sync;
