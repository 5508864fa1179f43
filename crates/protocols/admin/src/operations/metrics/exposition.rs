//! Metrics as text: in the OpenMetrics format 1.0 for clients that ask for it, otherwise in the older format of
//! Prometheus. The library knows their grammar. Owns the mapping from our kinds of metrics to its.

use std::collections::BTreeMap;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{self, DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use thetis_types::measure::{Figure, LATENCY_BOUNDS_US, LatencySnapshot, Sample, Samples};

use super::process::Process;
use super::usage::Usage;

/// What a client says that reads OpenMetrics.
const OPENMETRICS: &str = "application/openmetrics-text";

/// A text format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Format {
    /// The format of Prometheus, version 0.0.4, which other tools read too.
    Prometheus,
    /// OpenMetrics 1.0.
    OpenMetrics,
}

impl Format {
    /// The one for a client that accepts these media types.
    pub(crate) fn accepted(types: Option<&str>) -> Format {
        match types {
            Some(types) if !types.contains(OPENMETRICS) => Format::Prometheus,
            // A client that names nothing gets what it always got.
            _ => Format::OpenMetrics,
        }
    }

    /// The content type of the response.
    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Format::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// Before the name of every family but those of the process.
const PREFIX: &str = "thetis";

/// The metrics of the node and of the process it runs in.
pub(crate) fn text(
    format: Format,
    samples: Samples,
    usage: Usage,
) -> Result<String, std::fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Process));
    let of_node = registry.sub_registry_with_prefix(PREFIX);
    of_node.register_collector(Box::new(Families(samples)));
    of_node.register_collector(Box::new(usage));
    let mut text = String::new();
    match format {
        Format::Prometheus => encoding::prometheus_text::encode(&mut text, &registry)?,
        Format::OpenMetrics => encoding::text::encode(&mut text, &registry)?,
    }
    Ok(text)
}

#[derive(Debug)]
struct Families(Samples);

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        // A family is written once, with all that belongs to it.
        let mut families: BTreeMap<&str, Vec<&Sample>> = BTreeMap::new();
        for sample in &self.0.0 {
            families.entry(sample.family).or_default().push(sample);
        }
        for (family, samples) in families {
            let kind = kind(&samples[0].figure);
            let mut described = encoder.encode_descriptor(family, samples[0].help, None, kind)?;
            for sample in samples {
                let labels = sample.labels.as_slice();
                match labels.is_empty() {
                    true => write(&sample.figure, &mut described)?,
                    false => write(&sample.figure, &mut described.encode_family(&labels)?)?,
                }
            }
        }
        Ok(())
    }
}

fn kind(figure: &Figure) -> MetricType {
    match figure {
        Figure::Counter(_) => MetricType::Counter,
        Figure::Gauge(_) => MetricType::Gauge,
        Figure::Latency(_) => MetricType::Histogram,
    }
}

fn write(figure: &Figure, encoder: &mut MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
    match figure {
        Figure::Counter(count) => encoder.encode_counter::<NoLabelSet, u64, u64>(count, None),
        Figure::Gauge(value) => encoder.encode_gauge(value),
        Figure::Latency(LatencySnapshot { buckets, sum_us }) => {
            let bounds = LATENCY_BOUNDS_US.iter().map(|us| seconds(*us));
            let bounds = bounds.chain(std::iter::once(f64::INFINITY));
            let counted: Vec<(f64, u64)> = bounds.zip(buckets.iter().copied()).collect();
            let count = buckets.iter().sum();
            encoder.encode_histogram::<NoLabelSet>(seconds(*sum_us), count, &counted, None)
        }
    }
}

// The unit of the format is the second. The last digits of a metric do not matter.
#[expect(clippy::cast_precision_loss, reason = "a metric")]
fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use thetis_types::measure::Latency;

    use super::*;

    #[test]
    fn families_are_written_once_with_all_that_is_theirs() {
        let latency = Latency::default();
        latency.record(Duration::from_micros(60));
        latency.record(Duration::from_secs(60));
        let mut samples = Samples::default();
        let outcome = |word| [("outcome", word)];
        samples.add("appends", "Appends", &outcome("committed"), Figure::Counter(7));
        samples.gauge("streams", "Streams", 3);
        samples.add("appends", "Appends", &outcome("refused"), Figure::Counter(1));
        samples.add("flush_seconds", "Flushes", &[], Figure::Latency(latency.snapshot()));
        let text = text(Format::OpenMetrics, samples, Usage::default()).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines.iter().filter(|line| line.starts_with("# TYPE thetis_appends")).count(),
            1
        );
        for line in [
            "thetis_appends_total{outcome=\"committed\"} 7",
            "thetis_appends_total{outcome=\"refused\"} 1",
            "thetis_streams 3.0",
            "thetis_flush_seconds_bucket{le=\"0.00005\"} 0",
            "thetis_flush_seconds_bucket{le=\"0.0001\"} 1",
            "thetis_flush_seconds_bucket{le=\"+Inf\"} 2",
            "thetis_flush_seconds_sum 60.00006",
            "# EOF",
        ] {
            assert!(lines.contains(&line), "{line} is not in\n{text}");
        }
    }
}
