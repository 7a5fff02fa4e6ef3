//! A start with `tieredStoreReadOnly`, which tests a restored store while the real broker runs. It has that broker's
//! names, so it must stay away from its name servers, its controllers and its replicas.

use std::net::IpAddr;

use raptormq_config::{BrokerRole, BrokerSettings, TERMINAL};
use raptormq_store::{LayoutError, OpenError};

use crate::error::StartError;

/// Rejects settings with which the broker would join a group.
pub(crate) fn check(settings: &BrokerSettings) -> Result<(), StartError> {
    let is_slave = settings.store.broker_role == BrokerRole::Slave || settings.broker.broker_id != 0;
    if !is_on(settings) || !is_slave && !settings.elects_master() {
        return Ok(());
    }
    let error = LayoutError::Wrong {
        path: settings.store.store_path_root_dir.as_str().into(),
        expected: "a broker that runs alone, because of tieredStoreReadOnly=true".to_owned(),
        found: "a slave or a member of a group with elections".to_owned(),
        advice: "set brokerId=0, brokerRole=ASYNC_MASTER, enableControllerMode=false and enableDLegerCommitLog=false, \
                 and restore with these settings",
    };
    Err(OpenError::from(error).into())
}

/// Removes the name servers from the settings, and `brokerIP1`, which would lead clients to the real broker. Only an
/// explicit change at run time sets either.
pub(crate) fn isolate(settings: &mut BrokerSettings) {
    if is_on(settings) {
        settings.broker.namesrv_addr.clear();
        settings.broker.peer_namesrv_addr.clear();
        settings.broker.fetch_namesrv_addr_by_address_server = false;
        let bound = settings.server.bind_address.trim().parse::<IpAddr>().ok().filter(|ip| !ip.is_unspecified());
        settings.broker.broker_ip1 = bound.map_or_else(|| settings.environment().ip.clone(), |ip| ip.to_string());
        tracing::warn!(
            target: TERMINAL,
            "tieredStoreReadOnly=true: this broker rejects sends, does not write to its bucket, and registers with no \
             name server until updateBrokerConfig sets namesrvAddr. Its address is {} until that command sets brokerIP1",
            settings.broker.broker_ip1
        );
    }
}

fn is_on(settings: &BrokerSettings) -> bool {
    settings.tier.read_only && settings.tier_url().is_some()
}
