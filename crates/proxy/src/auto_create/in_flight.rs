//! The creations that are in flight. Each waits for its brokers' disks, so those of different topics run concurrently,
//! and all sends to one topic share one.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use raptormq_grpc::Code;
use raptormq_remoting::task;

use crate::status::{RpcError, require};

const CREATIONS_MAX: usize = 256;

type Creation = Shared<BoxFuture<'static, Result<(), RpcError>>>;

#[derive(Default)]
pub(super) struct InFlight(Arc<Mutex<HashMap<String, Entry>>>);

struct Entry {
    creation: Creation,
    /// Whether it has passed the limit on topics.
    is_admitted: bool,
}

impl InFlight {
    /// Returns the creation of `topic`, and starts `create` if there is none. It runs to completion even if all callers
    /// are cancelled, so that the topic is not left on only some of the brokers.
    pub(super) fn join(
        &self,
        topic: &str,
        create: impl Future<Output = Result<(), RpcError>> + Send + 'static,
    ) -> Result<Creation, RpcError> {
        let mut entries = self.0.lock();
        if let Some(entry) = entries.get(topic) {
            return Ok(entry.creation.clone());
        }
        require!(
            entries.len() < CREATIONS_MAX,
            Code::TooManyRequests,
            "{CREATIONS_MAX} topics are being created; send to {topic} again later"
        );
        let (table, key) = (self.0.clone(), topic.to_owned());
        let task = task::spawn(create.inspect(move |_| drop(table.lock().remove(&key))));
        let result =
            task.map(|joined| joined.map_err(|error| RpcError::new(Code::InternalServerError, error.to_string())));
        let creation = result.map(Result::flatten).boxed().shared();
        entries.insert(topic.to_owned(), Entry { creation: creation.clone(), is_admitted: false });
        Ok(creation)
    }

    /// Counts the topic towards the limit until its creation ends.
    pub(super) fn admit(&self, topic: &str) {
        if let Some(entry) = self.0.lock().get_mut(topic) {
            entry.is_admitted = true;
        }
    }

    pub(super) fn admitted(&self) -> Vec<String> {
        self.0.lock().iter().filter(|(_, entry)| entry.is_admitted).map(|(topic, _)| topic.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn a_slow_creation_is_shared_and_delays_no_other_topic() {
        let in_flight = InFlight::default();
        let slow = in_flight.join("Slow", pending()).unwrap();
        assert!(in_flight.join("Slow", ready(Ok(()))).unwrap().ptr_eq(&slow));
        assert_eq!(in_flight.join("Other", ready(Ok(()))).unwrap().await, Ok(()));
        let started = (0..CREATIONS_MAX).filter(|number| in_flight.join(&number.to_string(), pending()).is_ok());
        assert_eq!(started.count(), CREATIONS_MAX - 1);
    }
}
