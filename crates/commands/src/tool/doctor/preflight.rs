//! Runs the broker's startup checks without side effects.

use std::fmt::{self, Write as _};
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_broker::{PortCheck, StartError};
use raptormq_config::{BrokerSettings, TERMINAL, host_port};
use raptormq_store::OpenError;
use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use super::report::{Finding, Report};
use super::{Target, host};
use crate::logging;
use crate::role::start;

/// `running` holds the settings of the broker if it is already running.
pub(super) fn examine(report: &mut Report, target: &Target, running: Option<&BrokerSettings>) {
    let warnings = Warnings::default();
    let subscriber = tracing_subscriber::registry().with(warnings.clone());
    let dry_run = tracing::subscriber::with_default(subscriber, || raptormq_broker::dry_run(&target.settings, running));
    for warning in warnings.0.lock().drain(..) {
        report.add("configuration", Finding::Warning(warning, target.edit()));
    }
    let finding = match (dry_run.error, logging::filter("info")) {
        (Some(error @ StartError::Store(OpenError::Locked { .. })), _) => Finding::Failure(
            error.to_string(),
            "raptormq health  # the state of a broker that is starting or does not respond".to_owned(),
        ),
        (Some(error), _) => Finding::Failure(start::with_origin(&target.settings, error).to_string(), target.edit()),
        (None, Err(error)) => Finding::Failure(error.to_string(), "unset ROCKETMQ_LOG_LEVEL RUST_LOG".to_owned()),
        (None, Ok(_)) => Finding::Ok("a broker accepts it".to_owned()),
    };
    report.add("configuration", finding);
    dry_run.store.iter().for_each(|store| host::disks(report, store));
    dry_run.ports.into_iter().for_each(|check| report.add("port", port(check)));
}

fn port(PortCheck { key, address, error, .. }: PortCheck) -> Finding {
    let Some(error) = error else { return Finding::Ok(format!("{address} is free for {key}")) };
    let port = host_port::port(&address).unwrap_or_default();
    Finding::Failure(
        format!("cannot listen on {address} for {key}: {error}"),
        format!("sudo ss -ltnp sport = :{port}  # stop that process, or change the port or its address"),
    )
}

/// Collects the distinct warnings that startup would print to the terminal.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<Vec<String>>>);

impl<S: Subscriber> Layer<S> for Warnings {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        if event.metadata().target() != TERMINAL {
            return;
        }
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            // Writing to a String cannot fail.
            let _ = match field.name() {
                "message" => write!(text, "{value:?}"),
                name => write!(text, " {name}={value:?}"),
            };
        });
        let mut warnings = self.0.lock();
        if !warnings.contains(&text) {
            warnings.push(text);
        }
    }
}
