//! Rejects a broker whose settings omit the access control of its group. It would serve the group's messages to
//! everybody.
//!
//! Only a start can be rejected: while a rolling restart turns access control on, the remaining members must keep serving.

use std::io;
use std::time::Duration;

use raptormq_auth::AclError;
use raptormq_config::{BrokerRole, BrokerSettings, Origin};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{GetKVConfigRequestHeader, GetKVConfigResponseHeader};
use raptormq_protocol::route::AUTHENTICATING_BROKERS;
use raptormq_remoting::{Client, Request, task};

use crate::error::StartError;
use crate::metadata::users;
use crate::peers::client;
use crate::peers::dns::configured_names;

/// How long a name server that does not respond delays the start.
const TIMEOUT: Duration = Duration::from_secs(2);
const THREAD: &str = "broker-check";

pub(super) fn check(settings: &BrokerSettings) -> Result<(), StartError> {
    let is_replica = settings.elects_master() || settings.store.broker_role == BrokerRole::Slave;
    let is_decided = settings.auth.authentication_enabled
        || settings.broker.acl_enable
        || settings.value_origin("authenticationEnabled") == Origin::Set;
    // A master that never had users must not wait for a name server.
    let may_have_protected_messages = is_replica || users::path(settings).exists();
    if !may_have_protected_messages || is_decided {
        return Ok(());
    }
    let client = client::new(settings)?;
    // The caller may be inside a runtime, where it cannot block on another.
    let authenticates = std::thread::scope(|scope| {
        let query = || -> io::Result<bool> {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(group_authenticates(settings, &client)))
        };
        let thread = std::thread::Builder::new().name(THREAD.to_owned()).spawn_scoped(scope, query)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    if !authenticates.map_err(|source| StartError::Thread { name: THREAD, source })? {
        return Ok(());
    }
    let reason = format!(
        "the last master of {} had authenticationEnabled=true, but this member would serve everybody; copy the keys of \
         access control from another member, or set authenticationEnabled=false to turn it off",
        settings.broker.broker_name
    );
    Err(AclError::Content { path: "the broker's settings".into(), reason }.into())
}

/// Whether any name server remembers that the group's last master authenticated its clients.
async fn group_authenticates(settings: &BrokerSettings, client: &Client) -> bool {
    let broker = &settings.broker;
    let header = GetKVConfigRequestHeader { namespace: AUTHENTICATING_BROKERS, key: &broker.broker_name };
    let query = |name: String| {
        let (client, request) = (client.clone(), Request::new(RequestCode::GET_KV_CONFIG).header(&header));
        task::spawn(async move { client.call(&name, request, TIMEOUT).await })
    };
    let calls: Vec<_> = configured_names(broker).into_iter().map(query).collect();
    for call in calls {
        if let Ok(Ok(response)) = call.await
            && let Ok(entry) = response.header::<GetKVConfigResponseHeader<'_>>()
            && entry.value == Some(broker.broker_cluster_name.as_str())
        {
            return true;
        }
    }
    false
}
