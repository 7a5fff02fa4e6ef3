//! Prometheus' text format 0.0.4, written piece by piece.

use std::io::Write;

use crate::labels::{Key, LabelSets, Shape};
use crate::metric::{Kind, Metric};
use crate::snapshot::{Family, Snapshot};

pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Up to this magnitude, an integer has the same digits as an `f64` and as an `i64`.
const EXACT_INTEGER_MAX: u64 = 1 << f64::MANTISSA_DIGITS;

/// The part of a page that has not been written.
pub(crate) struct Page {
    sets: LabelSets,
    /// By shape.
    templates: Vec<Template>,
    /// The remaining families, last first.
    families: Vec<Family>,
    /// The next series of the next family.
    series: usize,
}

impl Page {
    /// A page of the metrics whose Prometheus names are in `wanted`, or of all metrics if it is empty.
    pub(crate) fn new(snapshot: Snapshot, scope: Option<&str>, wanted: &[String]) -> Page {
        let (sets, mut families) = snapshot.into_parts();
        families.retain(|family| wanted.is_empty() || wanted.contains(&family.metric.page_name()));
        families.reverse();
        let templates = sets.shapes.iter().map(|shape| Template::new(shape, scope)).collect();
        Page { sets, templates, families, series: 0 }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.families.is_empty()
    }

    /// Appends whole series until `out` has at least `bytes` or the page is finished.
    pub(crate) fn write(&mut self, out: &mut Vec<u8>, bytes: usize) {
        while let Some(family) = self.families.last() {
            let lines = Lines::of(&family.metric);
            while let Some(set) = family.sets.get(self.series) {
                if out.len() >= bytes {
                    return;
                }
                if self.series == 0 {
                    write_header(out, &family.metric);
                }
                let key = self.sets.key(*set);
                lines.write(out, |out| self.templates[key.shape].write(out, key), family, self.series);
                self.series += 1;
            }
            self.families.pop();
            self.series = 0;
        }
    }
}

fn write_header(out: &mut Vec<u8>, metric: &Metric) {
    let kind = match metric.kind {
        Kind::Counter => "counter",
        Kind::Gauge | Kind::Age => "gauge",
        Kind::Histogram(_) => "histogram",
    };
    let name = metric.page_name();
    out.extend_from_slice(format!("# HELP {name} {}\n# TYPE {name} {kind}\n", metric.help).as_bytes());
}

/// The text around the labels in the lines of a metric.
enum Lines {
    Number { start: String },
    Histogram { bucket: String, bounds: Vec<String>, sum: String, count: String },
}

impl Lines {
    fn of(metric: &Metric) -> Lines {
        let name = metric.page_name();
        let Kind::Histogram(bounds) = metric.kind else { return Lines::Number { start: name + "{" } };
        // Keep the decimal point, as RocketMQ does, because queries compare `le` as a string.
        let bounds = bounds.iter().map(|bound| format!("le=\"{bound:?}\"")).chain(["le=\"+Inf\"".to_owned()]);
        let [bucket, sum, count] = ["_bucket{", "_sum{", "_count{"].map(|suffix| name.clone() + suffix);
        Lines::Histogram { bucket, bounds: bounds.collect(), sum, count }
    }

    fn write(&self, out: &mut Vec<u8>, write_labels: impl Fn(&mut Vec<u8>), family: &Family, series: usize) {
        let mut line = |start: &str, bound: Option<&str>, number: f64| {
            out.extend_from_slice(start.as_bytes());
            write_labels(out);
            if let Some(bound) = bound {
                out.extend((out.last() != Some(&b'{')).then_some(b','));
                out.extend_from_slice(bound.as_bytes());
            }
            out.extend_from_slice(b"} ");
            write_number(out, number);
            out.push(b'\n');
        };
        match self {
            Lines::Number { start } => line(start, None, family.numbers[series]),
            Lines::Histogram { bucket, bounds, sum, count } => {
                let mut total = 0;
                for (bound, in_bucket) in bounds.iter().zip(family.buckets(series)) {
                    total += in_bucket;
                    line(bucket, Some(bound), total as f64);
                }
                line(sum, None, family.numbers[series]);
                line(count, None, total as f64);
            }
        }
    }
}

/// The labels of a shape as text, cut where the values of the own labels belong.
struct Template {
    before_values: Vec<Vec<u8>>,
    end: Vec<u8>,
}

impl Template {
    fn new(shape: &Shape, scope: Option<&str>) -> Template {
        let (mut before_values, mut text) = (Vec::new(), Vec::new());
        let labels = shape.labels.iter().map(|(name, shared)| (name.as_str(), shared.as_deref()));
        for (name, shared) in scope.map(|scope| ("otel_scope_name", Some(scope))).into_iter().chain(labels) {
            text.extend(name.bytes().chain(*b"=\""));
            match shared {
                Some(value) => write_escaped(&mut text, value.as_bytes()),
                None => before_values.push(std::mem::take(&mut text)),
            }
            text.extend_from_slice(b"\",");
        }
        text.pop();
        Template { before_values, end: text }
    }

    fn write(&self, out: &mut Vec<u8>, key: Key<'_>) {
        for (text, value) in self.before_values.iter().zip(key.values()) {
            out.extend_from_slice(text);
            write_escaped(out, value);
        }
        out.extend_from_slice(&self.end);
    }
}

fn write_escaped(out: &mut Vec<u8>, mut value: &[u8]) {
    while let Some(at) = value.iter().position(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
        out.extend_from_slice(&value[..at]);
        out.extend([b'\\', if value[at] == b'\n' { b'n' } else { value[at] }]);
        value = &value[at + 1..];
    }
    out.extend_from_slice(value);
}

fn write_number(out: &mut Vec<u8>, number: f64) {
    let integer = number as i64;
    if integer as f64 == number && integer.unsigned_abs() <= EXACT_INTEGER_MAX {
        return out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
    }
    write!(out, "{number}").expect("a vector accepts all writes");
}
