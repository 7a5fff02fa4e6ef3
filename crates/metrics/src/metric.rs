//! What a metric is called, and of what kind it is.

/// The declaration of a metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    pub(crate) unit: &'static str,
    pub(crate) kind: Kind,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Counter,
    Gauge,
    Age,
    Histogram(&'static [f64]),
}

impl Metric {
    /// A number that only grows. Its name ends in `_total`; `help` is one line.
    pub const fn counter(name: &'static str, help: &'static str) -> Metric {
        Metric { name, help, unit: "", kind: Kind::Counter }
    }

    /// A number that goes up and down.
    pub const fn gauge(name: &'static str, help: &'static str) -> Metric {
        Metric { name, help, unit: "", kind: Kind::Gauge }
    }

    /// A gauge in milliseconds. Of several values for one series the greatest counts, not their sum.
    pub const fn age(name: &'static str, help: &'static str) -> Metric {
        Metric { name, help, unit: "milliseconds", kind: Kind::Age }
    }

    /// A distribution over buckets with these ascending upper bounds, and one for the rest.
    pub const fn histogram(name: &'static str, help: &'static str, bounds: &'static [f64]) -> Metric {
        Metric { name, help, unit: "", kind: Kind::Histogram(bounds) }
    }

    /// The same with a unit, which OTLP has in a field and the page at the end of the name.
    pub const fn unit(self, unit: &'static str) -> Metric {
        Metric { unit, ..self }
    }

    pub(crate) fn page_name(&self) -> String {
        let unit = if self.unit == "ms" { "milliseconds" } else { self.unit };
        if self.name.contains(unit) { self.name.to_owned() } else { format!("{}_{unit}", self.name) }
    }

    pub(crate) fn is_cumulative(&self) -> bool {
        matches!(self.kind, Kind::Counter | Kind::Histogram(_))
    }

    /// Lines that one series takes on the page.
    pub(crate) fn line_count(&self) -> usize {
        match self.kind {
            // With `+Inf`, `_sum` and `_count`.
            Kind::Histogram(bounds) => bounds.len() + 3,
            _ => 1,
        }
    }
}
