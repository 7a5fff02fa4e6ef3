//! Serves metrics and health checks over HTTP, and exports metrics by OTLP or to the log. Knows no broker.
//!
//! Nothing is registered and nothing is sampled. When a scraper asks or an export is due, the [`Exporter`] has each
//! [`Source`] write its present values into a [`Snapshot`]. `page` prints that for `server`, and `push` sends it.
//! A [`Tally`] counts events for which a source has no counter of its own. Probes get the sources' [`Health`], which is
//! also published as a metric.
#![forbid(unsafe_code)]

mod connections;
mod exporter;
mod health;
mod metric;
mod node;
mod options;
mod page;
mod push;
mod server;
mod snapshot;
mod source;
mod tally;

pub use connections::Connections;
pub use exporter::Exporter;
pub use health::{Check, Health, Status};
pub use metric::Metric;
pub use node::Node;
pub use options::{Options, StartError};
pub use snapshot::Snapshot;
pub use source::Source;
pub use tally::Tally;
