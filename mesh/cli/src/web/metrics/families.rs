//! Samples in any order, sorted into families and written in the classic text format of Prometheus.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

pub(super) type Labels = Vec<(&'static str, String)>;

/// Each family by its name. Prometheus refuses two samples with the same labels, so the last one counts.
#[derive(Default, Debug)]
pub(super) struct Families(BTreeMap<String, (&'static str, BTreeMap<Labels, Sample>)>);

#[derive(Debug)]
enum Sample {
    Value(f64),
    /// The sum, and each upper bound with its own count.
    Histogram(f64, Vec<(f64, u64)>),
}

impl Families {
    /// A counter if the name ends with `_total`, else a gauge.
    pub(super) fn value(&mut self, name: &str, help: &'static str, labels: &Labels, value: f64) {
        self.add(name, help, labels, Sample::Value(value));
    }

    pub(super) fn flag(&mut self, name: &str, help: &'static str, labels: &Labels, is_set: bool) {
        self.value(name, help, labels, u8::from(is_set).into());
    }

    pub(super) fn histogram(
        &mut self,
        name: &str,
        help: &'static str,
        labels: &Labels,
        sum: f64,
        mut buckets: Vec<(f64, u64)>,
    ) {
        // The counts come from other boards, and the encoder adds them.
        let count_max = u64::MAX / buckets.len().max(1) as u64;
        buckets.iter_mut().for_each(|(_, count)| *count = count_max.min(*count));
        self.add(name, help, labels, Sample::Histogram(sum, buckets));
    }

    pub(super) fn text(self) -> String {
        let (mut registry, mut text) = (Registry::with_prefix("hedgerow"), String::new());
        registry.register_collector(Box::new(self));
        // Writing to a String cannot fail.
        let _ = encode_registry(&mut text, &registry);
        text
    }

    fn add(&mut self, name: &str, help: &'static str, labels: &Labels, sample: Sample) {
        let (_, samples) = self.0.entry(name.to_owned()).or_insert((help, BTreeMap::new()));
        samples.insert(labels.clone(), sample);
    }
}

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for (name, (help, samples)) in &self.0 {
            let kind = match samples.values().next() {
                Some(Sample::Histogram(..)) => MetricType::Histogram,
                _ if name.ends_with("_total") => MetricType::Counter,
                _ => MetricType::Gauge,
            };
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for (labels, sample) in samples {
                match labels.is_empty() {
                    true => sample.encode(&mut family)?,
                    false => sample.encode(&mut family.encode_family(labels)?)?,
                }
            }
        }
        Ok(())
    }
}

impl Sample {
    fn encode(&self, encoder: &mut MetricEncoder) -> fmt::Result {
        match self {
            // Also a counter: in the classic format, `_total` is part of the family's name, and `encode_counter` would add it.
            Self::Value(value) => encoder.encode_gauge(value),
            Self::Histogram(sum, buckets) => {
                let count = buckets.iter().map(|(_, count)| count).sum();
                encoder.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)
            }
        }
    }
}
