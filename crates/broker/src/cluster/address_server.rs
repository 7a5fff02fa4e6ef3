//! Name servers from an address server: asked at the start and then again and again, while the settings name none.
//!
//! Java: `BrokerController.initializeScheduledTasks`, `out/BrokerOuterAPI.java` fetchNameServerAddr.

use std::sync::Arc;
use std::time::Duration;

use raptormq_config::BrokerSettings;
use raptormq_remoting::ask_address_server;
use tokio::sync::watch;

use crate::broker::Broker;
use crate::cluster::registration::NameServers;

/// An address server, and how often it is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AddressServer {
    url: String,
    interval: Duration,
}

impl AddressServer {
    /// That of the settings; none when they name the name servers.
    pub(crate) fn of(settings: &BrokerSettings) -> Option<AddressServer> {
        let interval = Duration::from_millis(settings.broker.fetch_namesrv_addr_interval);
        settings.address_server().map(|url| AddressServer { url, interval })
    }
}

/// Finds the name servers for as long as this is polled.
pub(crate) async fn run(broker: Arc<Broker>) {
    let mut known = broker.outer.name_servers();
    loop {
        let server = match known.wait_for(|known| known.address_server.is_some()).await {
            Ok(known) => known.address_server.clone(),
            // The broker is gone.
            Err(_) => return,
        };
        let Some(server) = server else { continue };
        tokio::select! {
            () = ask(&broker, &server) => {}
            // What the other one answers counts no more.
            () = replaced(&mut known, &server) => {}
        }
    }
}

/// Waits until another address server is to be asked, or none.
async fn replaced(known: &mut watch::Receiver<NameServers>, server: &AddressServer) {
    // An error would be a broker that is gone, which ends this as well.
    let _ = known.wait_for(|known| known.address_server.as_ref() != Some(server)).await;
}

/// Asks again and again. While no list comes, the last one counts.
async fn ask(broker: &Broker, server: &AddressServer) {
    let mut is_failing = false;
    loop {
        match ask_address_server(&server.url).await {
            Ok(names) => {
                let list = names.join(";");
                if broker.outer.take_names(server, names) {
                    tracing::info!(url = server.url, list, "the address server names other name servers");
                } else if is_failing {
                    tracing::info!(url = server.url, "the address server answers again");
                }
                is_failing = false;
            }
            Err(error) => {
                // Said once, not every ten seconds.
                if !is_failing {
                    let known = broker.outer.names().join(";");
                    tracing::warn!(%error, known, "the name servers stay as they are; trying on");
                }
                is_failing = true;
            }
        }
        tokio::time::sleep(server.interval).await;
    }
}
