//! Routes the end of a transaction to the broker that has the half message.
//!
//! Older clients name neither broker nor topic in END_TRANSACTION, and may send it on another connection or to another
//! proxy. But all clients return the queue offset that they received with the send result or the check. So if there are
//! several brokers, the proxy puts a tag for the broker into the high bits of that offset, and needs no state.

use std::net::SocketAddr;

use raptormq_protocol::hash::java_hash;
use raptormq_protocol::message::record::RecordView;
use raptormq_remoting::{OwnedFields, Request, Response};

use super::{Client, Failure, has_several_brokers};
use crate::Proxy;
use crate::brokers::fields::set_field;

const OFFSET_FIELD: &str = "tranStateTableOffset";
/// The bits of the queue offset itself: enough for 10,000 transactions a second over three years. Larger offsets get no
/// tag.
const OFFSET_BITS: u32 = 40;
const HASH_BITS: u32 = 22;
/// Set in a tagged offset, above the hash of the broker's name.
const TAGGED: i64 = 1 << (OFFSET_BITS + HASH_BITS);
const OFFSET_MASK: i64 = (1 << OFFSET_BITS) - 1;

/// Tags the result of a half message that `broker` has stored.
pub(super) async fn tag_send_result(proxy: &Proxy, response: &mut Response, broker: &str) {
    if has_several_brokers(proxy).await {
        add_tag(&mut response.fields, "queueOffset", broker);
    }
}

/// Prepares a broker's transaction check for the client by adding the tag and the real topic. Clients copy the topic
/// into their response, and RocketMQ brokers and older RaptorMQ brokers require Pub on it.
pub(super) async fn check_for_client(proxy: &Proxy, mut check: Request, from: SocketAddr) -> Request {
    if let Ok(half) = RecordView::parse(&check.body) {
        set_field(&mut check.fields, "topic", half.topic);
    }
    let cluster = proxy.brokers.cluster().await.unwrap_or_default();
    if cluster.broker_addr_table.len() > 1 {
        // 4.x brokers do not send their name.
        let from = from.to_string();
        let sender = cluster.broker_addr_table.values().find(|one| one.broker_addrs.values().any(|at| *at == from));
        if let Some(broker) = check.fields.get("bname").or(sender.map(|one| &*one.broker_name)).map(str::to_owned) {
            add_tag(&mut check.fields, OFFSET_FIELD, &broker);
        }
    }
    check
}

/// Restores the offset of an END_TRANSACTION, and returns its tag if it had one.
pub(super) fn take_tag(end: &mut Request) -> Option<i64> {
    let offset: i64 = end.fields.get(OFFSET_FIELD)?.parse().ok().filter(|offset| *offset >= TAGGED)?;
    set_field(&mut end.fields, OFFSET_FIELD, &(offset & OFFSET_MASK).to_string());
    Some(offset & !OFFSET_MASK)
}

/// The brokers that match a tag. One that is restarting is known only to the connection that has used it.
pub(super) async fn brokers_with_tag(client: &Client, tag: i64) -> Result<Vec<String>, Failure> {
    let mut names = client.proxy.brokers.masters().await.unwrap_or_default();
    names.extend(client.used.borrow().iter().cloned());
    names.retain(|name| tag_of(name) == tag);
    names.dedup();
    if names.is_empty() {
        return Err(Failure::system("the broker of this transaction has no master; see mqadmin clusterList"));
    }
    Ok(names)
}

fn add_tag(fields: &mut OwnedFields, key: &str, broker: &str) {
    let offset = fields.get(key).and_then(|offset| offset.parse::<i64>().ok());
    if let Some(offset) = offset.filter(|offset| (0..=OFFSET_MASK).contains(offset)) {
        set_field(fields, key, &(tag_of(broker) | offset).to_string());
    }
}

fn tag_of(broker: &str) -> i64 {
    TAGGED | (i64::from(java_hash(broker)) & ((1 << HASH_BITS) - 1)) << OFFSET_BITS
}
