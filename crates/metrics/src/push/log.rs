//! Formats a metric as one line of JSON.

use std::collections::BTreeMap;

use raptormq_protocol::collections::CollectTree;
use serde_json::json;

use super::{Export, MetricChunk};
use crate::metric::Kind;

pub(super) fn line(export: &Export, (family, series): &MetricChunk<'_>) -> serde_json::Value {
    let points = series.clone().map(|series| {
        let labels: BTreeMap<_, _> = export.snapshot.sets.labels(family.sets[series]).collect_tree();
        let number = family.numbers[series];
        match family.metric.kind {
            Kind::Histogram(bounds) => {
                json!({"labels": labels, "sum": number, "bounds": bounds, "counts": family.buckets(series)})
            }
            _ => json!({"labels": labels, "value": number}),
        }
    });
    json!({"metric": family.metric.name, "unit": family.metric.unit, "points": Vec::from_iter(points)})
}
