//! A pop consumer that its caller drives one request at a time, outside the ledger.

use std::sync::Arc;

use raptormq_protocol::body::LiteSubscriptionAction;

use super::remoting::{Remoting, Subscription};
use super::{Attendance, BATCH_MAX, Consumer, Load, Mode, Path, Received, Sharing};
use crate::harness::topology::OPERATOR;

/// The lite topic to which a reader in a lite group subscribes.
pub(in crate::harness) const LITE_TOPIC: &str = "lite0";

pub(in crate::harness) struct Reader {
    client: Arc<Remoting>,
    subscription: Subscription,
}

impl Reader {
    /// A member of the group that has the topic's name.
    pub(in crate::harness) fn new(
        load: &Load,
        broker: usize,
        topic: &str,
        mode: Mode,
        sharing: Option<Sharing>,
    ) -> Reader {
        let spec = Consumer {
            topic: 0,
            mode,
            path: Path::Direct,
            attendance: Attendance::Steady,
            starts_at_end: false,
            has_failures: false,
            moves_to_grpc: false,
            retries_max: 16,
            sharing,
            push_client: None,
        };
        let client = Remoting::new(load.name_servers.clone(), spec.path, load.has_access_control.then_some(OPERATOR));
        let (group, topic) = (topic.to_owned(), topic.to_owned());
        Reader {
            client,
            subscription: Subscription {
                group,
                topic,
                broker,
                member: 0,
                batch_max: BATCH_MAX,
                has_long_polls: false,
                spec,
            },
        }
    }

    /// Pops once, and acknowledges the messages. Returns their bodies.
    pub(in crate::harness) async fn process(&self) -> Vec<String> {
        let messages = self.pop().await.unwrap_or_default();
        for message in &messages {
            self.client.settle(&self.subscription, message, None).await;
        }
        messages.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()).collect()
    }

    /// Pops once, and leaves the messages in flight.
    pub(in crate::harness) async fn abandon(&self) {
        self.pop().await;
    }

    async fn pop(&self) -> Option<Vec<Received>> {
        if self.subscription.spec.sharing.is_none() {
            return self.client.pop(&self.subscription).await;
        }
        let names = vec![LITE_TOPIC.to_owned()];
        self.client.subscribe_lite(&self.subscription, LiteSubscriptionAction::CompleteAdd, names).await;
        self.client.pop_lite(&self.subscription).await
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.client.close();
    }
}
