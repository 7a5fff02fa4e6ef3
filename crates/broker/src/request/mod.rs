//! The path of a request: [`service`] receives it from remoting, and [`dispatch`] admits it and calls its handler.
//! [`unsupported`] lists the codes that have none, and [`receiver`] rejects requests for another broker.
//! [`audit`] records the administrative changes.
//!
//! Layer: above `handlers`.

mod audit;
pub(crate) mod dispatch;
mod held;
mod receiver;
pub(crate) mod service;
pub(crate) mod unsupported;
