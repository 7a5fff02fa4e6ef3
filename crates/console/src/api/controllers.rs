//! The controllers, and planned changes of master.

use raptormq_client::ResponseCode;
use serde::{Deserialize, Serialize};

use crate::cluster::controllers::{ControlledGroup, ControllerGroup};
use crate::cluster::health::{self, Finding};
use crate::failure::{Code, Errors, Outcomes, Result};
use crate::http::call::{Call, expected};
use crate::http::reply::Json;
use crate::http::request::{Natural, NoArguments};

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct ControllerList {
    /// Empty if no broker runs in controller mode.
    rows: Vec<ControllerGroup>,
    /// The findings of the overview that concern controller mode.
    findings: Vec<Finding>,
    /// Name servers and brokers. The errors of controllers are in `rows`.
    errors: Errors,
}

pub(super) async fn list(call: &Call, _: NoArguments) -> Result<Json<ControllerList>> {
    let snapshot = call.cluster.snapshot().await;
    let (rows, findings) = (snapshot.controllers.clone(), health::of_controller_mode(&snapshot));
    Ok(Json(ControllerList { rows, findings, errors: snapshot.errors.clone() }))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct ElectMasterRequest {
    /// The name of the broker group.
    broker: String,
    /// The new master's id at the controller. It must be in the sync state set.
    id: Natural,
    /// The address of a controller. Required only if several groups of controllers list this broker name.
    controller: Option<String>,
}

pub(super) async fn elect(call: &Call, request: ElectMasterRequest) -> Result<Outcomes> {
    // A cached snapshot may have an earlier leader or sync state set.
    let snapshot = call.cluster.uncached_snapshot().await;
    let (controllers, group) = locate(&snapshot.controllers, &request)?;
    let (name, id) = (&group.name, request.id.0);
    let Some(leader) = &controllers.leader else {
        return Err(
            Code::Cluster.because(format!("the controllers of {name} have no leader; start a majority of them"))
        );
    };
    let replica = group.replicas.iter().find(|replica| replica.id == id);
    let replica = replica.ok_or_else(|| Code::NotFound.because(format!("id: {name} has no replica {id}")))?;
    // With `enableElectUncleanMaster`, the controller would elect it.
    if !replica.in_sync {
        return Err(Code::Invalid.because(format!(
            "id: replica {id} of {name} is not in the sync state set, so electing it could lose messages; wait until it \
             has caught up, or use mqadmin electMaster"
        )));
    }
    let outcome = match call.cluster.slow_admin.controllers(leader).elect_master(&group.cluster, name, id).await {
        Ok(_) => Ok(String::new()),
        Err(error) if error.code() == Some(ResponseCode::CONTROLLER_MASTER_STILL_EXIST) => {
            Ok("nothing to change".to_owned())
        }
        Err(error) => Err(error.into()),
    };
    Ok(Outcomes(vec![(replica.address.clone(), outcome)]))
}

fn locate<'g>(
    all: &'g [ControllerGroup],
    ElectMasterRequest { broker, controller, .. }: &ElectMasterRequest,
) -> Result<(&'g ControllerGroup, &'g ControlledGroup)> {
    let selected = || all.iter().filter(|group| controller.as_ref().is_none_or(|address| group.has(address)));
    let mut found = selected().filter_map(|controllers| Some((controllers, controllers.broker_group(broker)?)));
    match (found.next(), found.next()) {
        (Some(both), None) => Ok(both),
        (Some(_), Some(_)) => Err(expected("controller", &format!("an address, because several groups list {broker}"))),
        (None, _) => Err(match selected().find(|controllers| controllers.broker_groups.is_none()) {
            Some(ControllerGroup { error: Some(failure), .. }) => failure.clone(),
            Some(_) => {
                Code::Cluster.because(format!("no leader of the controllers reports {broker}; check that they run"))
            }
            None => Code::NotFound.because(format!("broker: no controller knows the broker group {broker}")),
        }),
    }
}
