//! The path of a request: [`service`] receives it from remoting, and [`dispatch`] admits it and calls its handler.
//! [`unsupported`] lists the codes that have none.
//!
//! Layer: above `handlers`.

pub(crate) mod dispatch;
mod held;
pub(crate) mod service;
pub(crate) mod unsupported;
