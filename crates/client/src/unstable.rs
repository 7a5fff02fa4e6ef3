//! For RaptorMQ's own tools. Any release may change this module.

use raptormq_remoting::{Request, Response};

use crate::{Admin, Result};

/// Sends a request that [`Admin`] has no method for.
///
/// # Errors
/// The server does not respond, or rejects the request.
pub async fn call(admin: &Admin, address: &str, request: Request) -> Result<Response> {
    admin.call(address, request).await
}
