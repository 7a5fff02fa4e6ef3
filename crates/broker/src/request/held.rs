//! Holds sends while a new master compares its log with the bucket or its group, or loads the tables of topics with a deduplication
//! window. A send that would create a topic also waits for the first registration, and for the deletion of an earlier topic
//! with its name. Any send waits for the purge of its topic.
//!
//! Rejecting them would send retries, which are most common just after a failover, to another broker.
//!
//! A deletion can hang, so sends are held for it only up to half of `sendThreadPoolQueueCapacity`. Commits of
//! transactions wait for the deduplication tables too.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Command;
use raptormq_remoting::{Connection, StoredRequest};

use super::service::BrokerService;
use crate::base::failure::{Failure, TOPIC_BEING_DELETED};
use crate::base::limits::Permit;
use crate::broker::Broker;
use crate::handlers::call::Awaited;
use crate::handlers::turn::Turn;

/// How many bytes of requests an I/O thread holds. Further sends are rejected.
const BYTES_MAX: usize = 64 << 20;

/// The sends that one I/O thread holds, by what they wait for.
#[derive(Default)]
pub(super) struct HeldSends {
    bucket: SendQueue,
    dedup_tables: SendQueue,
    registration: SendQueue,
    deletion: SendQueue,
}

/// Sends in their order of arrival.
#[derive(Default)]
struct SendQueue {
    sends: Rc<RefCell<Vec<(StoredRequest, Permit)>>>,
    bytes: Cell<usize>,
    /// Stays set until all are released.
    is_holding: Rc<Cell<bool>>,
}

impl HeldSends {
    pub(super) fn new(turn: &Turn) -> HeldSends {
        let dedup_tables = SendQueue { is_holding: Rc::clone(&turn.holds_sends), ..SendQueue::default() };
        let deletion = SendQueue { is_holding: Rc::clone(&turn.holds_for_deletion), ..SendQueue::default() };
        HeldSends { dedup_tables, deletion, ..HeldSends::default() }
    }

    /// Holds a send, if there is capacity, until it is released to a service from `new_service`.
    pub(super) fn hold(
        &self,
        broker: &Arc<Broker>,
        (peer, command): (&Connection, &Command<'_>),
        awaited: Awaited,
        new_service: impl FnOnce() -> BrokerService,
    ) -> Result<(), Failure> {
        let queue = match awaited {
            Awaited::Bucket => &self.bucket,
            Awaited::DedupTables => &self.dedup_tables,
            Awaited::Registration => &self.registration,
            Awaited::Deletion => &self.deletion,
        };
        if !queue.is_holding.replace(true) {
            queue.bytes.set(0);
            let (broker, sends, is_holding) =
                (Arc::clone(broker), Rc::clone(&queue.sends), Rc::clone(&queue.is_holding));
            let service = new_service();
            tokio::task::spawn_local(async move {
                match awaited {
                    Awaited::Bucket => broker.core.role.checked().await,
                    Awaited::DedupTables => broker.dedup.loaded().await,
                    Awaited::Registration => broker.cluster.registrar.lost_topics_known().await,
                    Awaited::Deletion => broker.core.topics.deletion_ended().await,
                }
                is_holding.set(false);
                // Their own permits would make the limit of pending sends reject them.
                let sends: Vec<_> = sends.take().into_iter().map(|(send, _)| send).collect();
                service.release(&sends);
            });
        }
        let fields = command.fields.iter();
        let bytes = queue.bytes.get() + command.body.len() + fields.map(|(_, value)| value.len()).sum::<usize>();
        // A deletion can hang, and the other topics need permits meanwhile.
        let starves_others = matches!(awaited, Awaited::Deletion) && broker.core.limits.sends.is_half_full();
        if bytes > BYTES_MAX || starves_others {
            let remark = match awaited {
                Awaited::Bucket => "this master is comparing its commit log with its bucket or its group; try again",
                Awaited::DedupTables => {
                    "the broker is loading the message ids of the topics with dedup.window.seconds; try again"
                }
                Awaited::Registration => "the broker creates no topic before it has tried to register; try again",
                Awaited::Deletion => TOPIC_BEING_DELETED,
            };
            return Err(Failure::new(ResponseCode::SYSTEM_BUSY, remark));
        }
        queue.bytes.set(bytes);
        let send = StoredRequest::new(peer, command);
        queue.sends.borrow_mut().push((send, broker.core.limits.sends.acquire()));
        Ok(())
    }
}
