//! Deleting several topics or groups with one request (5002, 5003). If a name is invalid, nothing is deleted.

use std::net::SocketAddr;

use raptormq_protocol::body::{DeleteSubscriptionGroupListRequestBody, DeleteTopicListRequestBody};
use raptormq_protocol::json;
use raptormq_remoting::task;

use super::call::{self, Call, Reply};
use super::{group, topic};
use crate::base::failure::Failure;
use crate::base::responses::reject_pending;
use crate::broker::Broker;
use crate::core::quorum;
use crate::metadata::persister::Table;

/// The maximum number of names in a request.
const NAMES_MAX: usize = 100_000;

/// DELETE_TOPIC_IN_BROKER_LIST (5002).
pub(crate) fn topics(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let DeleteTopicListRequestBody { topic_list } = json::from_slice(call.request.body).map_err(Failure::body)?;
    check_count(&topic_list, "topic")?;
    topic_list.iter().try_for_each(|name| topic::check_deletable(&broker.core, name))?;
    delete_each(broker, call, topic_list, Table::Topics, topic::delete_one)
}

/// DELETE_SUBSCRIPTION_GROUP_LIST (5003).
pub(crate) fn groups(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let DeleteSubscriptionGroupListRequestBody { clean_offset, group_name_list } =
        json::from_slice(call.request.body).map_err(Failure::body)?;
    check_count(&group_name_list, "group name")?;
    if group_name_list.iter().any(|name| name.trim().is_empty()) {
        return Err(Failure::invalid("The specified group name is blank."));
    }
    delete_each(broker, call, group_name_list, Table::Groups, move |broker, name, by| {
        group::delete_one(broker, name, clean_offset, by).map(drop)
    })
}

fn check_count(names: &[String], what: &str) -> Result<(), Failure> {
    match names.len() {
        0 => Err(Failure::invalid(format!("The specified {what} list is blank."))),
        1..=NAMES_MAX => Ok(()),
        count => {
            Err(Failure::invalid(format!("the {what} list has {count} entries; send at most {NAMES_MAX} at once")))
        }
    }
}

/// Lets the thread serve other requests between two deletions, and responds once `table` is persisted.
fn delete_each(
    broker: &Broker,
    call: &Call<'_, '_>,
    names: Vec<String>,
    table: Table,
    delete: impl Fn(&Broker, &str, SocketAddr) -> Result<(), Failure> + 'static,
) -> Result<Reply, Failure> {
    let broker = broker.this.upgrade().ok_or_else(|| Failure::system("the broker is shutting down"))?;
    let (responder, by) = (call.responder(), call.peer.peer_addr());
    // A configured slave has none, and deletes from its own tables.
    let term = broker.core.role.master.get();
    let permit = broker.core.limits.admin.acquire();
    task::spawn_local(async move {
        let _permit = permit;
        for name in &names {
            let delete = || delete(&broker, name, by);
            let deleted = match &term {
                Some(term) => term.step(delete).unwrap_or_else(|| Err(quorum::unconfirmed())),
                None => delete(),
            };
            if let Err(failure) = deleted {
                return reject_pending(responder, &failure);
            }
            tokio::task::yield_now().await;
        }
        let (core, registered) = (&*broker.core, broker.cluster.registrar.topics_registered());
        call::respond_when_persisted(core, responder, core.persister.persist(table), async {
            registered.await;
            None
        });
    });
    Ok(Reply::Done)
}
