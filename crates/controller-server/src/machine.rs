//! Everything outside a controller, other than tokio's clock.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raptormq_controller::{BoxFuture, Disk};
use raptormq_remoting::{Request, Response};

/// What a controller runs on.
pub struct Machine {
    /// Reaches other controllers and brokers.
    pub network: Arc<dyn Network>,
    /// Persists the controller's state.
    pub disk: Arc<dyn Disk>,
    /// What the disk last wrote; `None` if it is blank.
    pub content: Option<Vec<u8>>,
    /// The time in ms since 1970. No timeout depends on it.
    pub now_ms: Arc<dyn Fn() -> i64 + Send + Sync>,
    /// A number that differs at each start of each controller.
    pub seed: u64,
}

/// Sends requests to a `host:port`.
pub trait Network: Send + Sync + 'static {
    /// Waits for the response, and fails as soon as the connection closes or `timeout` passes.
    fn call(&self, address: &str, request: Request, timeout: Duration) -> BoxFuture<'_, io::Result<Response>>;

    /// Sends a request that has no response.
    fn oneway(&self, address: &str, request: Request) -> BoxFuture<'_, io::Result<()>>;
}
