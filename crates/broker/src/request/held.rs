//! Holds sends while a new master compares its log with the bucket or its group, or loads the tables of topics with a deduplication
//! window. A send that would create a topic also waits for the first registration.
//!
//! Rejecting them would send retries, which are most common just after a failover, to another broker.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Command;
use raptormq_remoting::Connection;

use super::service::BrokerService;
use crate::base::failure::Failure;
use crate::base::limits::Permit;
use crate::broker::Broker;
use crate::handlers::call::Awaited;
use crate::handlers::send::validation::NOT_REGISTERED;
use crate::handlers::stored_request::StoredRequest;

/// How many bytes of requests an I/O thread holds. Further sends are rejected.
const BYTES_MAX: usize = 64 << 20;

/// The sends that one I/O thread holds, in their order of arrival.
pub(super) struct HeldSends {
    awaited: Awaited,
    sends: Rc<RefCell<Vec<(StoredRequest, Permit)>>>,
    bytes: Cell<usize>,
}

impl HeldSends {
    pub(super) fn new(awaited: Awaited) -> HeldSends {
        HeldSends { awaited, sends: Rc::default(), bytes: Cell::new(0) }
    }

    /// Holds a send, if there is room. `is_holding` stays set until all are released to a service from `new_service`.
    pub(super) fn hold(
        &self,
        broker: &Arc<Broker>,
        (peer, command): (&Connection, &Command<'_>),
        is_holding: &Rc<Cell<bool>>,
        new_service: impl FnOnce() -> BrokerService,
    ) -> Result<(), Failure> {
        if !is_holding.replace(true) {
            self.bytes.set(0);
            let (broker, sends, is_holding) = (Arc::clone(broker), Rc::clone(&self.sends), Rc::clone(is_holding));
            let (service, awaited) = (new_service(), self.awaited);
            tokio::task::spawn_local(async move {
                match awaited {
                    Awaited::Bucket => broker.core.role.checked().await,
                    Awaited::DedupTables => broker.dedup.loaded().await,
                    Awaited::Registration => broker.cluster.registrar.lost_topics_known().await,
                }
                is_holding.set(false);
                // Their own permits would make the limit of pending sends reject them.
                let sends: Vec<_> = sends.take().into_iter().map(|(send, _)| send).collect();
                service.release(&sends);
            });
        }
        let fields = command.fields.iter();
        let bytes = self.bytes.get() + command.body.len() + fields.map(|(_, value)| value.len()).sum::<usize>();
        if bytes > BYTES_MAX {
            let remark = match self.awaited {
                Awaited::Bucket => "this master is comparing its commit log with its bucket or its group; try again",
                Awaited::DedupTables => {
                    "the broker is loading the message ids of the topics with dedup.window.seconds; try again"
                }
                Awaited::Registration => NOT_REGISTERED,
            };
            return Err(Failure::new(ResponseCode::SYSTEM_BUSY, remark));
        }
        self.bytes.set(bytes);
        let send = StoredRequest::new(peer, command);
        self.sends.borrow_mut().push((send, broker.core.limits.sends.acquire()));
        Ok(())
    }
}
