//! Tests what the server does, by writing an object that has no other use.

use bytes::Bytes;

use super::Bucket;
use crate::Result;

impl Bucket {
    /// The name of the object that the probes write.
    pub const PROBE: &str = "probe";
    /// The name of the object with which a restored store tests whether a master still uses the bucket.
    pub(crate) const CLAIM: &str = "claim";

    /// Proves that the server rejects the creation of an object that exists. One that ignores the condition would let
    /// two masters overwrite each other's catalog entries. Also proves the permission to delete, with an unused name.
    pub async fn check_conditional_writes(&self) -> Result<()> {
        self.find_condition().await?;
        self.delete("probe-deletion").await
    }

    /// The time by the clock of [`Object::modified_ms`](super::Object::modified_ms). It may be a second behind.
    pub async fn server_time_ms(&self) -> Result<i64> {
        self.put(Bucket::PROBE, content()).await?;
        Ok(self.head(Bucket::PROBE).await?.modified_ms)
    }
}

pub(super) fn content() -> Vec<Bytes> {
    vec![Bytes::from_static(b"RaptorMQ writes this object to test the server.\n")]
}
