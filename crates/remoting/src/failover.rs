//! Chooses the name server for a request that any of them can serve.

use parking_lot::Mutex;

/// Sends requests to the name server that responded last, so that one that is down delays only one request. The caller
/// owns the list of addresses, which may change between requests.
#[derive(Debug, Default)]
pub struct NameServerFailover {
    last: Mutex<String>,
}

impl NameServerFailover {
    /// Runs `attempt` for one address after another until it succeeds, and otherwise returns the last error. It begins
    /// at [`NameServerFailover::current`] and wraps around. Returns `None` if there is no address.
    pub async fn call<'a, T, E, F>(
        &self,
        addresses: &'a [String],
        mut attempt: impl FnMut(&'a str) -> F,
    ) -> Option<Result<T, E>>
    where
        F: Future<Output = Result<T, E>>,
    {
        let (first, mut last_error) = (self.position(addresses), None);
        for index in first..first + addresses.len() {
            let address = &addresses[index % addresses.len()];
            // Boxed, so that this rare step does not enlarge the futures of the message path that contain it.
            match Box::pin(attempt(address)).await {
                Ok(value) => {
                    self.last.lock().clone_from(address);
                    return Some(Ok(value));
                }
                Err(error) => last_error = Some(error),
            }
        }
        last_error.map(Err)
    }

    /// The address that responded last if it is still listed, and otherwise the first.
    pub fn current<'a>(&self, addresses: &'a [String]) -> Option<&'a String> {
        addresses.get(self.position(addresses))
    }

    /// Makes `address` the current one.
    pub fn prefer(&self, address: &str) {
        address.clone_into(&mut self.last.lock());
    }

    fn position(&self, addresses: &[String]) -> usize {
        let last = self.last.lock();
        addresses.iter().position(|address| *address == *last).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a server. Returns those that were tried, and the one that responded or failed last.
    async fn call(failover: &NameServerFailover, listed: &str, up: &str) -> (String, Option<Result<String, String>>) {
        let (addresses, mut tried) = (Vec::from_iter(listed.chars().map(String::from)), String::new());
        let attempt = |address: &str| {
            tried.push_str(address);
            std::future::ready(if up.contains(address) { Ok(address.to_owned()) } else { Err(address.to_owned()) })
        };
        let result = failover.call(&addresses, attempt).await;
        (tried, result)
    }

    #[tokio::test]
    async fn requests_stay_with_the_server_that_responded_last() {
        let failover = NameServerFailover::default();
        assert_eq!(call(&failover, "abc", "bc").await, ("ab".into(), Some(Ok("b".into()))));
        assert_eq!(call(&failover, "abc", "abc").await, ("b".into(), Some(Ok("b".into()))));
        assert_eq!(call(&failover, "abc", "").await, ("bca".into(), Some(Err("a".into()))));
        assert_eq!(call(&failover, "abc", "a").await, ("bca".into(), Some(Ok("a".into()))));
    }

    #[tokio::test]
    async fn the_list_may_change_between_requests() {
        let failover = NameServerFailover::default();
        assert_eq!(call(&failover, "ab", "b").await.0, "ab");
        assert_eq!(failover.current(&["c", "a", "b"].map(String::from)).unwrap(), "b");
        assert_eq!(call(&failover, "cab", "abc").await.0, "b");
        assert_eq!(call(&failover, "ca", "abc").await.0, "c");
        assert_eq!(call(&failover, "", "abc").await, (String::new(), None));
    }
}
