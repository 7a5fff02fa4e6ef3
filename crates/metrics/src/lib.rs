//! Serves metrics and health checks over HTTP, and exports metrics by OTLP or to the log.
//! This is an internal part of the RaptorMQ server, shared by the broker and the proxy; applications do not need it.
//!
//! There is no registry and no background sampling. On each scrape or export, the [`Exporter`] calls every [`Source`]
//! to write its current values into a [`Snapshot`]. `page` formats the snapshot, `server` sends it as a `body`, and
//! `push` exports it.
//! A [`Tally`] counts events for which a source has no counter. Probes report the sources' [`Health`], which is also
//! published as a metric.
#![forbid(unsafe_code)]

mod body;
mod buckets;
mod certificates;
mod connections;
mod exporter;
mod health;
mod labels;
mod metric;
mod node;
mod options;
mod page;
mod push;
mod server;
mod snapshot;
mod source;
mod tally;

pub use buckets::Buckets;
pub use certificates::collect_certificates;
pub use connections::Connections;
pub use exporter::Exporter;
pub use health::{Check, Health, Status};
pub use metric::Metric;
pub use node::Node;
pub use options::{Options, StartError};
pub use snapshot::Snapshot;
pub use source::Source;
pub use tally::Tally;
