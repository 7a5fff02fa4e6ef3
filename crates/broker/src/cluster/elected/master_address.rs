//! How a slave in controller mode reaches its master's client port.
//!
//! The controllers know only `brokerIP1`, which may be a public address that the brokers cannot reach from inside their
//! network. The name servers also know `brokerIP2`, and the client port is usually open there too.

use std::io;
use std::time::Duration;

use raptormq_protocol::code::RequestCode;
use raptormq_remoting::{Client, Request, Response};

use crate::cluster::replica::Replica;
use crate::tables::peer;

/// While the master cannot be reached, the name servers are asked at this interval. They name the address only in the
/// response to a registration.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(1);

/// Sends EXCHANGE_BROKER_HA_INFO to both addresses. Returns the first response, and the address that gave it.
pub(super) async fn ask(replica: &Replica, public: &str) -> io::Result<(String, Response)> {
    let Replica { cluster, client, .. } = replica;
    let private = cluster.controlled().and_then(|controlled| controlled.private.lock().address_of(public));
    let asked = match private {
        None => call(client, public).await,
        Some(private) => tokio::select! {
            biased;
            Ok(first) = call(client, public) => Ok(first),
            Ok(first) = call(client, &private) => Ok(first),
            else => Err(io::Error::other(format!("it responds neither there nor at {private}"))),
        },
    };

    if let Some(controlled) = cluster.controlled()
        && controlled.private.lock().has_failed_for(asked.is_err(), REGISTRATION_INTERVAL)
    {
        cluster.registrar.topics_changed();
    }
    asked
}

async fn call(client: &Client, address: &str) -> io::Result<(String, Response)> {
    let request = Request::new(RequestCode::EXCHANGE_BROKER_HA_INFO);
    let response = client.call(address, request, peer::TIMEOUT).await.map_err(io::Error::other)?;
    Ok((address.to_owned(), response))
}
