//! Converts metrics to OTLP messages.

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value};
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value::{AsDouble, AsInt};
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint, ResourceMetrics,
    ScopeMetrics, Sum,
};
use opentelemetry_proto::tonic::resource::v1::Resource;

use super::{Export, MetricChunk};
use crate::metric::Kind;
use crate::source::Sources;

/// Back ends turn it into the label `job`, and the shipped `prometheus.yml` has this job name.
const SERVICE_NAME: &str = "rocketmq";

pub(super) fn request(export: &Export, sources: &Sources, batch: &[MetricChunk<'_>]) -> ExportMetricsServiceRequest {
    let scope = Some(InstrumentationScope { name: sources.scope.to_owned(), ..Default::default() });
    let metrics = batch.iter().map(|chunk| metric(export, chunk)).collect();
    let scope_metrics = vec![ScopeMetrics { scope, metrics, ..Default::default() }];
    // A series may have only one writer, and a master has the same labels as its slaves.
    let instance = sources.instance();
    let identity = instance.iter().flat_map(|id| [("service.name", SERVICE_NAME), ("service.instance.id", id)]);
    let resource = Resource { attributes: identity.map(attribute).collect(), ..Default::default() };
    let resource_metrics = ResourceMetrics { resource: Some(resource), scope_metrics, ..Default::default() };
    ExportMetricsServiceRequest { resource_metrics: vec![resource_metrics] }
}

fn metric(export: &Export, (family, series): &MetricChunk<'_>) -> Metric {
    let metric = family.metric;
    let attributes = |series: usize| export.snapshot.sets.labels(family.sets[series]).map(attribute).collect();
    let temporality = if export.in_delta { AggregationTemporality::Delta } else { AggregationTemporality::Cumulative };
    let aggregation_temporality = temporality.into();
    // RocketMQ's counters and gauges are integers, and some back ends reject a series whose type changes.
    let is_fraction = matches!(metric.unit, "ratio" | "seconds");
    let number = |series: usize| NumberDataPoint {
        attributes: attributes(series),
        start_time_unix_nano: export.start_ns_of(family, series),
        time_unix_nano: export.time_ns,
        value: Some(if is_fraction { AsDouble(family.numbers[series]) } else { AsInt(family.numbers[series] as i64) }),
        ..Default::default()
    };
    let numbers = || series.clone().map(number).collect();
    let data = match metric.kind {
        Kind::Gauge | Kind::Age => Data::Gauge(Gauge { data_points: numbers() }),
        Kind::Counter => Data::Sum(Sum { data_points: numbers(), aggregation_temporality, is_monotonic: true }),
        Kind::Histogram(bounds) => {
            let points = series.clone().map(|series| HistogramDataPoint {
                attributes: attributes(series),
                start_time_unix_nano: export.start_ns_of(family, series),
                time_unix_nano: export.time_ns,
                count: family.count(series),
                sum: Some(family.numbers[series]),
                bucket_counts: family.buckets(series).to_vec(),
                explicit_bounds: bounds.to_vec(),
                ..Default::default()
            });
            Data::Histogram(Histogram { data_points: points.collect(), aggregation_temporality })
        }
    };
    let [name, description, unit] = [metric.name, metric.help, metric.unit].map(str::to_owned);
    Metric { name, description, unit, data: Some(data), ..Default::default() }
}

fn attribute((key, text): (&str, &str)) -> KeyValue {
    // RocketMQ's `is_system` and `is_retry` are booleans.
    let flag = text.parse().ok().filter(|_| key.starts_with("is_"));
    let value = flag.map_or_else(|| any_value::Value::StringValue(text.to_owned()), any_value::Value::BoolValue);
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..Default::default() }
}
