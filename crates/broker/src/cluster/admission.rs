//! Who belongs to a group that has access control: who may replicate without `haSharedSecret`, and who may register.
//!
//! A broker proves its inner credentials at the replication port. RocketMQ and releases before 2.0.0 cannot, so they are
//! known by their address: the one that they have registered, or from which they have just signed a replica's request.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raptormq_auth::{AccessControl, Origin, Receiver, SENDER_FIELD};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;
use raptormq_remoting::{Client, Connection, Inbound, Output, Request, Response};

use super::{Cluster, membership};
use crate::peers::signing::{PROVES_FIELD, may_prove};
use crate::tables::peer;

/// The field of the response to EXCHANGE_BROKER_HA_INFO with the replication address, if that port takes proofs.
const PROOF_PORT_FIELD: &str = "takesProofAt";
/// The timeout for asking a member whether it proves its credentials. Its slave waits 3 s for the master.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The fields with which the response to EXCHANGE_BROKER_HA_INFO says whether this broker takes and sends proofs.
pub(crate) fn announcement(cluster: &Cluster) -> Vec<(&'static str, String)> {
    let access = &cluster.core.access;
    let settings = cluster.core.settings();
    let mut fields = Vec::new();
    if !access.is_on || !settings.store.ha_shared_secret.is_empty() {
        return fields;
    }

    fields.push((PROOF_PORT_FIELD, cluster.registrar.ha_server_addr()));
    if may_prove(&settings) && access.control.has_valid_proof() {
        fields.push((PROVES_FIELD, "true".to_owned()));
    }
    fields
}

/// At a slave: whether its master has announced that it takes proofs at this address.
pub(super) async fn master_takes_proof(cluster: &Cluster, client: &Client, ha_address: &str) -> bool {
    if cluster.core.access.control.inner.is_none() {
        return false;
    }

    let Some(master) = cluster.registrar.log_master_addr() else { return false };
    let response = announcement_of(client, &master, peer::TIMEOUT).await;
    response.is_some_and(|response| response.fields.get(PROOF_PORT_FIELD) == Some(ha_address))
}

/// At a master: whether a replica that cannot prove its credentials is at this address.
pub(super) async fn is_member_without_proof(cluster: &Cluster, client: &Client, ip: IpAddr) -> bool {
    if cluster.core.access.old_replicas.contains(ip) {
        return true;
    }

    let members = membership::others_at_any(cluster, client).await.unwrap_or_default();
    join_all(members.iter().map(|(_, member)| lacks_proof_at(client, member, ip))).await.contains(&true)
}

async fn lacks_proof_at(client: &Client, member: &str, ip: IpAddr) -> bool {
    let addresses = raptormq_remoting::resolve(member).await.unwrap_or_default();
    // Connections to any loopback address come from the first one.
    let is_same = |listed: IpAddr| listed == ip || (listed.is_loopback() && ip.is_loopback());
    if !addresses.iter().any(|address| is_same(address.ip().to_canonical())) {
        return false;
    }

    // Otherwise every account on a member's machine could read the log. A firewall may keep a master from calling.
    announcement_of(client, member, QUERY_TIMEOUT)
        .await
        .is_none_or(|response| response.fields.get(PROVES_FIELD).is_none())
}

async fn announcement_of(client: &Client, broker: &str, timeout: Duration) -> Option<Response> {
    client.call(broker, Request::new(RequestCode::EXCHANGE_BROKER_HA_INFO), timeout).await.ok()
}

/// Tells a name server, on the broker's own connection, whether the sender of a registration for this group has signed as
/// an administrator or with the inner credentials. The name server knows no password.
pub(crate) struct Voucher(pub(crate) Arc<AccessControl>);

impl Inbound for Voucher {
    fn handle(&self, name_server: &Connection, request: &Command<'_>, out: &mut Output) {
        let sender = request.fields.get(SENDER_FIELD).and_then(Origin::parse);
        let Some(sender) = sender else { return ().handle(name_server, request, out) };

        let mut original = Command::empty();
        original.code = request.code;
        original.body = request.body;
        for (key, value) in request.fields.iter().filter(|(key, _)| *key != SENDER_FIELD) {
            // The fields come from a command, so they fit into one.
            let _ = original.fields.push(key, value);
        }

        let is_member = is_from_member(&self.0, &original, sender);
        out.respond(request, if is_member { ResponseCode::SUCCESS } else { ResponseCode::NO_PERMISSION }, None);
    }
}

fn is_from_member(control: &AccessControl, request: &Command<'_>, sender: Origin) -> bool {
    if control.authority().signer_at(request, sender, Receiver::NameServer).is_ok_and(|who| who.is_admin()) {
        return true;
    }
    control.inner.as_ref().is_some_and(|inner| !inner.is_sample() && inner.has_signed(request, Receiver::NameServer))
}
