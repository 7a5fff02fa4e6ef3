//! For RaptorMQ's own tools. Any release may change this module.

use raptormq_protocol::body::KVTable;
use raptormq_remoting::{Request, Response};

use crate::{Admin, Result};

/// Sends a request that [`Admin`] has no method for.
///
/// # Errors
/// The server does not respond, or rejects the request.
pub async fn call(admin: &Admin, address: &str, request: Request) -> Result<Response> {
    admin.call(address, request).await
}

/// The entries of a namespace at a name server.
///
/// # Errors
/// No name server responds, or one rejects the request.
pub async fn kv_table(admin: &Admin, namespace: &str) -> Result<KVTable> {
    admin.kv_table(namespace).await
}
