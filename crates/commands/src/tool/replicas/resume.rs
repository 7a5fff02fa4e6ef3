//! Shows what a broker waits for, and ends that wait.

use anyhow::{Context as _, bail};
use raptormq_client::{Admin, ErrorKind, unstable};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::ElectMasterRequestHeader;
use raptormq_remoting::Request;
use raptormq_store::{Clock as _, SystemClock};

use super::{switch, until};

const ROLE_LOSS: &str = "this broker's role, because another master serves. To let this one lead, stop that one first";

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
    let offers_role = response.fields.get("brokerRole").is_some();
    // A master that has lost its bucket must not take it back from a successor that serves.
    let has_successor = !offers_role && switch::is_replaced(admin, broker).await.unwrap_or(false);
    let demotes = offers_role || has_successor;
    say!("continuing gives up {}", if has_successor { ROLE_LOSS } else { loss });
    if !is_forced {
        bail!("nothing was changed; add --force to accept that");
    }
    match response.fields.get("candidateId") {
        Some(id) => elect(admin, broker, id.parse()?).await?,
        None if demotes => switch::demote(admin, broker).await?,
        None => match unstable::call(admin, broker, request().field("force", "true").field("loss", loss)).await {
            // The restart that the decision causes may precede the response. The wait below shows the effect.
            Err(error) if error.code().is_none() && error.kind() == ErrorKind::Unreachable => {}
            outcome => drop(outcome?),
        },
    }
    let obstacle = async || {
        // A slave that saves its store restarts meanwhile.
        let response = match ask().await {
            Ok(response) => response,
            Err(error) => return Ok(Some(error.to_string())),
        };
        let Some(reason) = response.fields.get("reason") else { return Ok(None) };
        if demotes && response.fields.get("loss").is_some_and(|next| next != loss) {
            bail!("{broker} now waits for another decision: {reason}");
        }
        Ok(Some(reason.to_owned()))
    };
    until(&format!("{broker} still waits"), obstacle).await?;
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
