//! Shows what a broker waits for, and ends that wait.

use anyhow::{Context as _, bail};
use raptormq_client::{Admin, unstable};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::ElectMasterRequestHeader;
use raptormq_remoting::Request;
use raptormq_store::{Clock as _, SystemClock};

use super::until;

pub(super) async fn run(admin: &Admin, broker: &str, is_forced: bool) -> anyhow::Result<()> {
    let request = || Request::new(RequestCode::RESUME_REPLICA);
    let ask = || unstable::call(admin, broker, request());
    let response = ask().await?;
    let Some(reason) = response.fields.get("reason") else {
        say!("{broker} waits for no decision");
        return Ok(());
    };
    say!("{broker} waits: {reason}");
    let Some(loss) = response.fields.get("loss") else { bail!("--force cannot end this wait") };
    say!("continuing gives up {loss}");
    if !is_forced {
        bail!("nothing was changed; add --force to accept that");
    }
    match response.fields.get("candidateId") {
        Some(id) => elect(admin, broker, id.parse()?).await?,
        None => drop(unstable::call(admin, broker, request().field("force", "true").field("loss", loss)).await?),
    }
    until(&format!("{broker} still waits"), async || Ok(ask().await?.fields.get("reason").map(str::to_owned))).await?;
    say!("{broker} has resumed");
    Ok(())
}

/// Has the controllers elect the broker. They reject that if another running replica has more.
async fn elect(admin: &Admin, broker: &str, broker_id: i64) -> anyhow::Result<()> {
    let settings = admin.broker_config(broker).await?;
    let setting = |key| settings.get(key).map_or("", |value| value.trim());
    let broker_name = setting("brokerName");
    let controllers = admin.controllers(setting("controllerAddr"));
    let group = controllers.sync_state_sets(&[broker_name.to_owned()]).await?.remove(broker_name).unwrap_or_default();
    let master = group.in_sync_replicas.iter().find(|replica| Some(replica.broker_id) == group.master_broker_id);
    if let Some(master) = master.filter(|master| master.alive) {
        bail!("nothing was changed, because the controllers have elected {}, which is running", master.broker_address);
    }
    let header = ElectMasterRequestHeader {
        cluster_name: setting("brokerClusterName"),
        broker_name,
        broker_id,
        designate_elect: true,
        invoke_time: SystemClock.now_ms(),
        drained_epoch: None,
    };
    let request = Request::new(RequestCode::CONTROLLER_ELECT_MASTER).header(&header).field("acceptsLoss", "true");
    let metadata = controllers.metadata().await?;
    let leader = metadata.leader().context("the controllers have no leader; a majority of them must run")?;
    unstable::call(admin, leader, request).await?;
    Ok(())
}
