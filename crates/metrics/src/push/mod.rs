//! Periodic exports: [`otlp`] messages to a [`collector`], or lines to the [`log`].

mod collector;
mod log;
mod otlp;

use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use self::collector::Collector;
use crate::options::ExporterType;
use crate::snapshot::Family;
use crate::source::{NamingScheme, Sources};
use crate::{Options, Snapshot, StartError};

/// The maximum number of series in one request or log line. Collectors accept requests of up to 4 MiB.
const BATCH_SERIES_MAX: usize = 1000;

type ExportError = Box<dyn Error + Send + Sync>;

pub(crate) struct Push {
    /// `None` for the log.
    collector: Option<Collector>,
    interval: Duration,
    timeline: Timeline,
}

/// State from earlier exports, for deltas and start times.
struct Timeline {
    in_delta: bool,
    /// The start of the period that the next export covers.
    start_ns: u64,
    /// The last complete collection, and its time.
    last: Option<(Snapshot, u64)>,
}

/// The contents of one export.
struct Export {
    snapshot: Snapshot,
    in_delta: bool,
    start_ns: u64,
    time_ns: u64,
}

/// Series of one metric.
type MetricChunk<'a> = (&'a Family, Range<usize>);

impl Push {
    /// Returns `None` for exporter types that do not push.
    pub(crate) fn new(options: &Options, kind: ExporterType) -> Result<Option<Push>, StartError> {
        let (collector, interval) = match kind {
            ExporterType::Disable | ExporterType::Prom => return Ok(None),
            ExporterType::Log => (None, duration("metricLoggingExporterIntervalInMills", options.log_interval_ms)?),
            ExporterType::OtlpGrpc => (
                Some(Collector::new(options)?),
                duration("metricGrpcExporterIntervalInMills", options.grpc_interval_ms)?,
            ),
        };
        let timeline = Timeline { in_delta: options.in_delta, start_ns: now_ns(), last: None };
        Ok(Some(Push { collector, interval, timeline }))
    }

    /// Exports for as long as this is polled. Nothing is queued: after a failure the next export has newer values.
    pub(crate) async fn run(mut self, sources: Arc<Sources>) {
        let mut last_reason = None;
        loop {
            tokio::time::sleep(self.interval).await;
            let reason = self.export(&sources).await.err().map(|failure| root_cause(&*failure));
            match &reason {
                _ if reason == last_reason => {}
                Some(reason) => {
                    tracing::warn!(reason, "cannot export metrics, will retry; check metricsGrpcExporterTarget")
                }
                None => tracing::info!("metrics export resumed"),
            }
            last_reason = reason;
        }
    }

    async fn export(&mut self, sources: &Sources) -> Result<(), ExportError> {
        // Connect first, so that no delta is lost while the collector is unreachable.
        let mut connection = match &self.collector {
            Some(collector) => Some(collector.connect().await?),
            None => None,
        };
        let export = tokio::select! {
            biased;
            snapshot = sources.collect(NamingScheme::Current) => self.timeline.advance(snapshot?, now_ns()),
            checks = sources.checks_when_stalled() => self.timeline.at(checks, now_ns()),
        };
        for batch in batches(&export.snapshot) {
            match &mut connection {
                Some(connection) => connection.send(otlp::request(&export, sources, &batch)).await?,
                None => batch.iter().for_each(|chunk| tracing::info!("{}", log::line(&export, chunk))),
            }
            // This thread also serves probes.
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

impl Timeline {
    /// Computes the deltas or start times of a complete collection from the previous one.
    fn advance(&mut self, mut snapshot: Snapshot, time_ns: u64) -> Export {
        let last = self.last.take();
        if !self.in_delta
            && let Some((last, last_ns)) = &last
        {
            snapshot.set_start_times(last, *last_ns);
        }
        self.last = Some((snapshot.clone(), time_ns));
        if self.in_delta
            && let Some((last, _)) = &last
        {
            snapshot.subtract(last);
        }
        let export = self.at(snapshot, time_ns);
        self.start_ns = if self.in_delta { time_ns } else { export.start_ns };
        export
    }

    fn at(&self, snapshot: Snapshot, time_ns: u64) -> Export {
        // The clock may have been set back.
        Export { snapshot, in_delta: self.in_delta, start_ns: self.start_ns.min(time_ns), time_ns }
    }
}

impl Export {
    fn start_ns_of(&self, family: &Family, series: usize) -> u64 {
        family.start_ns(series).map_or(self.start_ns, |start_ns| start_ns.min(self.time_ns))
    }
}

/// All series, in batches of at most [`BATCH_SERIES_MAX`].
fn batches(snapshot: &Snapshot) -> Vec<Vec<MetricChunk<'_>>> {
    let (mut batches, mut capacity) = (Vec::<Vec<MetricChunk<'_>>>::new(), 0);
    for family in snapshot.families() {
        for start in (0..family.sets.len()).step_by(BATCH_SERIES_MAX) {
            let count = BATCH_SERIES_MAX.min(family.sets.len() - start);
            let chunk = (family, start..start + count);
            match batches.last_mut().filter(|_| count <= capacity) {
                Some(batch) => batch.push(chunk),
                None => {
                    batches.push(vec![chunk]);
                    capacity = BATCH_SERIES_MAX;
                }
            }
            capacity -= count;
        }
    }
    batches
}

fn duration(key: &'static str, ms: u64) -> Result<Duration, StartError> {
    match ms {
        0 => Err(StartError::Key { key, reason: "expected a positive number of milliseconds".to_owned() }),
        _ => Ok(Duration::from_millis(ms)),
    }
}

fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

fn now_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Metric;

    #[test]
    fn a_counter_that_restarts_gets_a_new_start_time() {
        let mut timeline = Timeline { in_delta: false, start_ns: 1, last: None };
        let steps = [(10, Some(5.0)), (20, Some(6.0)), (30, Some(2.0)), (40, Some(2.0)), (50, None), (60, Some(9.0))];
        let starts = steps.map(|(time_ns, number)| {
            let mut snapshot = Snapshot::new(Default::default(), 10);
            snapshot.add(Metric::counter("a_steady", ""), &[], time_ns as f64);
            number.into_iter().for_each(|number| snapshot.add(Metric::counter("b_deleted", ""), &[], number));
            let export = timeline.advance(snapshot, time_ns);
            export.snapshot.families().iter().map(|family| export.start_ns_of(family, 0)).collect::<Vec<_>>()
        });
        assert_eq!(starts, [&[1, 1][..], &[1, 1], &[1, 20], &[1, 20], &[1], &[1, 50]]);
    }

    #[test]
    fn small_metrics_share_a_batch_and_large_ones_are_split() {
        let mut snapshot = Snapshot::new(Default::default(), usize::MAX);
        for (name, count) in [("a", 1), ("b", 2), ("c", 2500), ("d", 500), ("e", 1)] {
            (0..count).for_each(|n| snapshot.add(Metric::gauge(name, ""), &[("n", &n.to_string())], 1.0));
        }
        let sizes = batches(&snapshot).into_iter().map(|batch| batch.iter().map(|(_, series)| series.len()).sum());
        assert_eq!(sizes.collect::<Vec<usize>>(), [3, 1000, 1000, 1000, 1]);
    }
}
