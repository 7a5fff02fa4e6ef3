//! Reads the catalog of tiered storage, as a starting broker would. A running broker reports on its bucket itself.

use raptormq_config::BrokerSettings;
use raptormq_tier::bucket::Bucket;
use raptormq_tier::catalog::{Log, Owner};
use raptormq_tier::{ErrorKind, Result};
use tokio::sync::oneshot;

use super::Target;
use super::report::Finding;

/// Returns `None` if tiered storage is off.
pub(super) async fn examine(target: &Target) -> Option<Finding> {
    let (url, settings) = (target.settings.tier_url()?, target.settings.clone());
    let (sender, outcome) = oneshot::channel();
    // The catalog blocks on its requests, which a runtime's thread must not do.
    std::thread::spawn(move || sender.send(describe(url, &settings)));
    let command = || format!("{}  # and run this with the broker's AWS_ variables", target.edit());
    Some(match outcome.await.ok()? {
        Ok(text) => Finding::Ok(text),
        Err(error) if error.kind == ErrorKind::Unavailable => outage(&error.to_string(), command()),
        Err(error) => Finding::Failure(error.to_string(), command()),
    })
}

pub(super) fn outage(error: &str, command: String) -> Finding {
    Finding::Warning(format!("{error}; until this ends, old messages are unreadable and local files pile up"), command)
}

fn describe(url: String, settings: &BrokerSettings) -> Result<String> {
    let bucket = Bucket::open_configured(url.clone(), &settings.tier)?;
    let broker = &settings.broker;
    let owner = Owner { cluster: broker.broker_cluster_name.clone(), broker_name: broker.broker_name.clone() };
    let mut log = Log::open(bucket, Some(owner), None)?;
    log.refresh()?;
    let segment_count = log.catalog().read().segments().len();
    Ok(format!("{url} is readable and has {segment_count} segments; writing is tested when a master starts"))
}
