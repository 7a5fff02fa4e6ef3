//! The way of a request: [`service`] gets it from remoting, [`dispatch`] finds its handler, [`access`] checks its rights.
//! [`lane`] and [`budget`] bound what waits; a refusal is a [`failure`].
//! The first three may use `Broker` and every other folder; the last three use none of them.

pub(crate) mod access;
pub(crate) mod budget;
pub(crate) mod dispatch;
pub(crate) mod failure;
pub(crate) mod lane;
pub(crate) mod service;
