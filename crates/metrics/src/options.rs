//! The metrics configuration of the broker and the proxy, and its validation.

use std::collections::BTreeMap;
use std::io;

use raptormq_remoting::Perimeter;

/// Raw configuration values. [`Exporter::start`](crate::Exporter::start) validates those that it uses.
/// Not `Debug`, because the headers contain credentials.
#[derive(Clone)]
pub struct Options {
    /// `metricsExporterType`.
    pub exporter_type: String,
    /// `metricsPromExporterHost`; empty for all addresses.
    pub host: String,
    /// `metricsPromExporterPort`.
    pub port: u16,
    /// Who may read the metrics on that port.
    pub perimeter: Perimeter,
    /// `healthCheckEnable`: opens that port for probes regardless of the exporter type.
    pub serves_health: bool,
    /// `metricsGrpcExporterTarget`.
    pub grpc_target: String,
    /// `metricsGrpcExporterHeader`.
    pub grpc_headers: String,
    /// `metricGrpcExporterTimeOutInMills`.
    pub grpc_timeout_ms: u64,
    /// `metricGrpcExporterIntervalInMills`.
    pub grpc_interval_ms: u64,
    /// `metricLoggingExporterIntervalInMills`.
    pub log_interval_ms: u64,
    /// `metricsLabel`.
    pub labels: String,
    /// `metricsInDelta`.
    pub in_delta: bool,
    /// `metricsOtelCardinalityLimit`. Each line of a histogram counts, as it does in Prometheus.
    pub series_max: usize,
    /// OpenTelemetry's instrumentation scope.
    pub scope: &'static str,
}

/// Why an exporter did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A configuration key has an invalid value.
    #[error("{key}: {reason}")]
    Key {
        /// The key.
        key: &'static str,
        /// What is wrong, and what is expected.
        reason: String,
    },
    /// The HTTP port cannot be bound.
    #[error("cannot listen on {address}: {error}; change metricsPromExporterHost or metricsPromExporterPort")]
    Listen {
        /// Host and port.
        address: String,
        /// The operating system's error.
        error: io::Error,
    },
    /// The thread or its runtime cannot be created.
    #[error("cannot start the metrics thread: {0}; raise the limits on threads and open files (ulimit)")]
    Thread(io::Error),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExporterType {
    Disable,
    OtlpGrpc,
    Prom,
    Log,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            exporter_type: "DISABLE".to_owned(),
            host: String::new(),
            port: 5557,
            perimeter: Perimeter::default(),
            serves_health: false,
            grpc_target: String::new(),
            grpc_headers: String::new(),
            grpc_timeout_ms: 3000,
            grpc_interval_ms: 60_000,
            log_interval_ms: 10_000,
            labels: String::new(),
            in_delta: false,
            series_max: 50_000,
            scope: "broker-meter",
        }
    }
}

impl Options {
    /// Whether an exporter is enabled.
    pub fn exports(&self) -> bool {
        self.parse_type().is_ok_and(|kind| kind != ExporterType::Disable)
    }

    pub(crate) fn parse_type(&self) -> Result<ExporterType, StartError> {
        match self.exporter_type.trim().to_ascii_uppercase().as_str() {
            "DISABLE" | "0" | "" => Ok(ExporterType::Disable),
            "OTLP_GRPC" | "1" => Ok(ExporterType::OtlpGrpc),
            "PROM" | "2" => Ok(ExporterType::Prom),
            "LOG" | "3" => Ok(ExporterType::Log),
            _ => Err(StartError::Key {
                key: "metricsExporterType",
                reason: format!("expected DISABLE, PROM, OTLP_GRPC or LOG, not {:?}", self.exporter_type),
            }),
        }
    }

    /// The labels that are added to every series.
    pub(crate) fn parse_labels(&self, kind: ExporterType) -> Result<BTreeMap<String, String>, StartError> {
        const KEY: &str = "metricsLabel";
        let mut labels = BTreeMap::new();
        if kind == ExporterType::Disable {
            return Ok(labels);
        }
        for (name, value) in pairs(KEY, &self.labels)? {
            let on_page = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            if !name.starts_with(|c: char| c.is_ascii_alphabetic()) || name == "le" || on_page.starts_with("otel_") {
                let reason =
                    format!("expected a name that begins with a letter, other than le and otel_*, not {name:?}");
                return Err(StartError::Key { key: KEY, reason });
            }
            labels.insert(if kind == ExporterType::Prom { on_page } else { name.to_owned() }, value.to_owned());
        }
        if self.in_delta && kind != ExporterType::Prom {
            labels.insert("aggregation".to_owned(), "delta".to_owned());
        }
        Ok(labels)
    }
}

/// Parses `name:value,name:value`. Errors do not quote the text, which may contain secrets.
pub(crate) fn pairs<'a>(key: &'static str, text: &'a str) -> Result<Vec<(&'a str, &'a str)>, StartError> {
    let pair = |(number, entry): (usize, &'a str)| match entry.split_once(':') {
        Some((name, value)) => Ok((name.trim(), value.trim())),
        None => {
            Err(StartError::Key { key, reason: format!("entry {number} has no colon; expected name:value,name:value") })
        }
    };
    (1..).zip(text.split(',')).filter(|(_, entry)| !entry.trim().is_empty()).map(pair).collect()
}
