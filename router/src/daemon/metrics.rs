//! The metrics that `/metrics` exports. For each scrape, the event loop creates a [`Snapshot`], and the HTTP handler
//! encodes it.

mod collect;

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

pub(super) use collect::collect;

/// A metric with its samples.
#[derive(Debug)]
struct Family {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    /// The sample of a metric without a label.
    value: Option<u64>,
    /// The samples of a metric with a label, each with the label's name and value.
    labelled: Vec<([(&'static str, &'static str); 1], u64)>,
}

impl Family {
    /// Sets the only sample.
    fn set(&mut self, value: impl TryInto<u64>) {
        self.value = Some(as_u64(value));
    }

    /// Sets a sample for each value of a label.
    fn by<N: TryInto<u64>>(
        &mut self,
        label: &'static str,
        samples: impl IntoIterator<Item = (&'static str, N)>,
    ) {
        self.labelled.extend(samples.into_iter().map(|(value, n)| ([(label, value)], as_u64(n))));
    }

    fn encode_sample(&self, value: u64, encoder: MetricEncoder<'_>) -> fmt::Result {
        match self.kind {
            MetricType::Counter => ConstCounter::new(value).encode(encoder),
            _ => ConstGauge::new(value).encode(encoder),
        }
    }
}

fn as_u64(value: impl TryInto<u64>) -> u64 {
    value.try_into().unwrap_or(u64::MAX)
}

/// The values of all metrics at one time.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    families: Vec<Family>,
}

impl Snapshot {
    /// Adds a metric that never decreases. The encoder adds `_total` to its name.
    fn counter(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.add(name, help, MetricType::Counter)
    }

    /// Adds a metric that can increase and decrease.
    fn gauge(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.add(name, help, MetricType::Gauge)
    }

    fn add(&mut self, name: &'static str, help: &'static str, kind: MetricType) -> &mut Family {
        self.families.push(Family { name, help, kind, value: None, labelled: Vec::new() });
        self.families.last_mut().expect("invariant: a family was just added")
    }

    /// Encodes the metrics in the OpenMetrics text format.
    pub(super) fn encode(self) -> Result<String, fmt::Error> {
        let mut registry = Registry::with_prefix("weft");
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry)?;
        Ok(text)
    }
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for family in &self.families {
            let mut metric =
                encoder.encode_descriptor(family.name, family.help, None, family.kind)?;
            for (label, value) in &family.labelled {
                family.encode_sample(*value, metric.encode_family(label)?)?;
            }
            if let Some(value) = family.value {
                family.encode_sample(value, metric)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_encoded_as_openmetrics_text() {
        let mut snapshot = Snapshot::default();
        snapshot.counter("things", "Things").set(3);
        snapshot
            .gauge("connections", "Connections")
            .by("state", [("established", 2), ("failed", 0)]);
        let expected = "# HELP weft_things Things\n# TYPE weft_things counter\n\
            weft_things_total 3\n\
            # HELP weft_connections Connections\n# TYPE weft_connections gauge\n\
            weft_connections{state=\"established\"} 2\nweft_connections{state=\"failed\"} 0\n# EOF\n";
        assert_eq!(snapshot.encode().unwrap(), expected);
    }
}
