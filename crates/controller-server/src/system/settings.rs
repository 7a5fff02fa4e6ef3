//! GET_CONTROLLER_CONFIG (1010) and UPDATE_CONTROLLER_CONFIG (1009), which concern only the controller that is asked.

use std::collections::BTreeMap;
use std::path::Path;

use parking_lot::Mutex;
use raptormq_config::file::persist_changes;
use raptormq_config::{ControllerSettings, Properties};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::collections::CollectTree;
use raptormq_remoting::Response;

use crate::node::Node;
use crate::policy::Rejection;

/// The keys that RocketMQ never changes at runtime, whatever `configBlackList` says.
const BLACK_LIST: [&str; 3] = ["configBlackList", "configStorePath", "rocketmqHome"];

/// All keys in properties format, sorted.
pub(super) fn get(settings: &Mutex<ControllerSettings>) -> Response {
    let pairs: BTreeMap<&str, String> = settings.lock().pairs().into_iter().collect_tree();
    let text: String = pairs.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
    Response::new(ResponseCode::SUCCESS).body(text)
}

/// Applies a properties text completely or not at all, and writes it to the configuration file. Blocks.
pub(super) fn update(settings: &Mutex<ControllerSettings>, node: &Node, body: &[u8]) -> Response {
    match try_update(settings, node, body) {
        Ok(remark) => Response { remark, ..Response::new(ResponseCode::SUCCESS) },
        Err(rejection) => Response::new(rejection.code).remark(rejection.remark),
    }
}

fn try_update(current: &Mutex<ControllerSettings>, node: &Node, body: &[u8]) -> Result<Option<String>, Rejection> {
    let failure = |code, remark: &dyn ToString| Rejection { code, remark: remark.to_string() };
    let text = std::str::from_utf8(body).map_err(|error| failure(ResponseCode::SYSTEM_ERROR, &error))?;
    let changes = Properties::parse(Path::new("the request"), Properties::escape(text).as_bytes())
        .map_err(|error| failure(ResponseCode::SYSTEM_ERROR, &error))?;
    let mut settings = current.lock().clone();
    let listed = settings.controller.config_black_list.split(';').map(str::trim);
    if listed.chain(BLACK_LIST).any(|key| changes.get(key).is_some()) {
        return Err(failure(ResponseCode::NO_PERMISSION, &"Can not update config in black list."));
    }
    // Inside a name server, the key in their common file is the name server's port.
    if changes.get("listenPort").is_some() {
        let remark = "listenPort: a controller listens on the port of its own entry in controllerDLegerPeers or \
                      jRaftControllerRPCAddr; change that in the config file";
        return Err(failure(ResponseCode::INVALID_PARAMETER, &remark));
    }
    let changed = settings.update(&changes).map_err(|error| failure(ResponseCode::INVALID_PARAMETER, &error))?;
    if changes.entries.is_empty() {
        return Ok(None);
    }
    // Never persist settings that the controller could not start with.
    super::check_settings(&settings).map_err(|error| failure(ResponseCode::INVALID_PARAMETER, &error))?;
    let remark = persist_changes(&settings.controller.config_store_path, &changes, &changed)
        .map_err(|error| failure(ResponseCode::SYSTEM_ERROR, &error))?;
    for key in changed {
        let takes_effect = if key.flags.is_dynamic { "now" } else { "at the next start" };
        tracing::info!(key = key.name, takes_effect, "configuration changed by request");
    }
    node.configure(&settings.controller);
    *current.lock() = settings;
    Ok(remark)
}
