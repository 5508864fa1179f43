//! The metrics by topic and by client, and those of the disk and the certificates. Users choose the names in these labels, so
//! only the largest and the busiest get series.

use std::cmp::Reverse;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use thetis_net::usage::ClientUsage;
use thetis_report::{TablePartition, TableStatus};
use thetis_types::ColdSort;

use crate::Backend;
use crate::api::clients::ClientName;

/// Topics that have series on one node: half of them by size, half by traffic.
const TOPICS_MAX: usize = 500;
/// Clients that have series on one node: half of them by requests, half by bytes.
const CLIENTS_MAX: usize = 100;

type Labels<'a> = &'a [(&'static str, &'a str)];

#[derive(Debug)]
struct Family {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    series: Vec<Series>,
}

#[derive(Debug)]
struct Series {
    labels: Vec<(&'static str, String)>,
    value: u64,
}

/// The families, in the order in which they are written.
#[derive(Debug, Default)]
pub(crate) struct Usage(Vec<Family>);

impl Usage {
    pub(super) fn of(backend: &Backend) -> Usage {
        let mut usage = Usage::default();
        usage.add_topics(backend);
        usage.add_tables(backend.tables.as_ref().map(|it| it.status(None)).unwrap_or_default());
        usage.add_clients(backend.traffic.clients.clients().items);
        let lost = backend.catalog.losses.lost_records();
        for kind in thetis_report::ReaderKind::ALL.map(thetis_report::ReaderKind::name) {
            let help = "Records that retention, a TTL or a quota deleted before a reader had them, once for each reader";
            usage.counter(
                "reader_lost_records",
                help,
                &[("kind", kind)],
                lost.get(kind).copied().unwrap_or(0),
            );
        }
        if let Some(disk) = backend.traffic.disk() {
            let help = "Free space in the file system of the data directory";
            usage.gauge("disk_free_bytes", help, &[], disk.free_bytes);
            let help = "Used and free space in the file system of the data directory";
            usage.gauge("disk_total_bytes", help, &[], disk.total_bytes);
        }
        for (file, expiry) in backend.node.certificates() {
            let help = "The earliest expiry in a certificate chain in use, in seconds since 1970";
            usage.gauge(
                "tls_certificate_expiry_timestamp_seconds",
                help,
                &[("file", &file)],
                expiry,
            );
        }
        usage.0.cold_sort_by_key(|it| it.name);
        backend.node.lags().add_to(&mut usage);
        usage
    }

    fn add_topics(&mut self, Backend { catalog, traffic, .. }: &Backend) {
        let led = catalog.list().into_iter().filter(|topic| topic.here().next().is_some());
        let mut topics = Vec::from_iter(led.map(|topic| (traffic.sizes.of_topic(&topic), topic)));
        let rates = traffic.rates.lock();
        let omitted = keep_top(
            &mut topics,
            TOPICS_MAX,
            |(size, _)| size.bytes,
            |(_, topic)| {
                let (now, total) = (rates.current(Some(topic.id)), rates.total(topic.id));
                // Floats that are not negative have the order of their bits.
                ((now.bytes_in + now.bytes_out).to_bits(), total.bytes_in)
            },
        );
        let help = "Topics with partitions here that have no series because there are too many";
        self.gauge("topics_omitted", help, &[], omitted);
        for (size, topic) in topics {
            let total = rates.total(topic.id);
            let labels = &[("topic", topic.name.as_str())];
            let mut counter = |name, help, value| self.counter(name, help, labels, value);
            counter("topic_in_records", "Records appended to a topic", total.records_in);
            counter("topic_in_bytes", "Bytes appended to a topic", total.bytes_in);
            counter("topic_out_records", "Records read from a topic", total.records_out);
            counter("topic_out_bytes", "Bytes read from a topic", total.bytes_out);
            let elsewhere = [("objects", size.object_bytes), ("bookkeeper", size.bookkeeper_bytes)];
            let elsewhere = elsewhere.into_iter().filter(|(_, bytes)| *bytes > 0);
            for (place, bytes) in elsewhere.chain([("disk", size.disk_bytes)]) {
                let help = "Bytes in one replica of a topic's partitions that this node leads";
                self.gauge("topic_stored_bytes", help, &[labels[0], ("place", place)], bytes);
            }
        }
    }

    fn add_tables(&mut self, mut tables: Vec<TableStatus>) {
        let sum = |table: &TableStatus, of: fn(&TablePartition) -> u64| -> u64 {
            table.partitions.iter().map(of).sum()
        };
        let lag_ms = |it: &TableStatus| it.partitions.iter().map(|it| it.lag_ms).max().unwrap_or(0);
        let harm = |it: &TableStatus| (it.faults.len(), sum(it, |it| it.lost_records));
        let omitted = keep_top(&mut tables, TOPICS_MAX, harm, lag_ms);
        let help = "Tables that have no series because there are too many";
        self.gauge("tables_omitted", help, &[], omitted);
        for table in &tables {
            let mut gauge =
                |name, help, value| self.gauge(name, help, &[("topic", &table.topic)], value);
            let help = "Records that a table lacks, in the partitions that this node leads";
            gauge("table_lag_records", help, sum(table, |it| it.lag_records));
            let help = "How long a table has lacked records of these partitions";
            gauge("table_lag_seconds", help, lag_ms(table) / 1_000);
            let help = "Records of these partitions that a table has kept with an error";
            gauge("table_bad_records", help, sum(table, |it| it.bad_records));
            let help = "Records of these partitions that were deleted before a table had them";
            gauge("table_lost_records", help, sum(table, |it| it.lost_records));
            let help = "1 while a table's commits or its upkeep fail on this node";
            gauge("table_faults", help, table.faults.len() as u64);
        }
    }

    fn add_clients(&mut self, mut clients: Vec<ClientUsage>) {
        let activity = |it: &ClientUsage| [it.tally.recent(), it.tally.total];
        let requests = |it: &ClientUsage| activity(it).map(|it| it.requests + it.connects);
        let bytes = |it: &ClientUsage| activity(it).map(|it| it.bytes_in + it.bytes_out);
        let omitted = keep_top(&mut clients, CLIENTS_MAX, requests, bytes);
        let help = "Clients that have no series because there are too many";
        self.gauge("clients_omitted", help, &[], omitted);
        for ClientUsage { identity, tally, .. } in clients {
            let name = ClientName::of(&identity);
            let labels = &[
                ("protocol", identity.protocol),
                ("user", name.user.as_deref().unwrap_or_default()),
                ("client_id", name.client_id.as_deref().unwrap_or_default()),
                ("host", name.host.as_deref().unwrap_or_default()),
            ];
            let total = tally.total;
            let mut counter = |name, help, value| self.counter(name, help, labels, value);
            counter("client_connects", "Connections opened by a client", total.connects);
            counter("client_requests", "Requests of a client", total.requests);
            counter("client_in_bytes", "Bytes received from a client", total.bytes_in);
            counter("client_out_bytes", "Bytes sent to a client", total.bytes_out);
        }
    }

    fn counter(&mut self, name: &'static str, help: &'static str, labels: Labels<'_>, value: u64) {
        self.family(name, help, MetricType::Counter).add(labels, value);
    }

    pub(super) fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Labels<'_>,
        value: u64,
    ) {
        self.family(name, help, MetricType::Gauge).add(labels, value);
    }

    fn family(&mut self, name: &'static str, help: &'static str, kind: MetricType) -> &mut Family {
        let index = self.0.iter().position(|it| it.name == name).unwrap_or(self.0.len());
        if index == self.0.len() {
            self.0.push(Family { name, help, kind, series: Vec::new() });
        }
        &mut self.0[index]
    }
}

impl Family {
    fn add(&mut self, labels: Labels<'_>, value: u64) {
        let labels = labels.iter().map(|(key, text)| (*key, (*text).to_owned())).collect();
        self.series.push(Series { labels, value });
    }
}

/// Keeps `max` items: half of them the largest by `first`, the rest the largest by `second`. Returns how many it drops.
fn keep_top<T, A: Ord, B: Ord>(
    items: &mut Vec<T>,
    max: usize,
    first: impl Fn(&T) -> A,
    second: impl Fn(&T) -> B,
) -> u64 {
    let omitted = items.len().saturating_sub(max);
    if omitted > 0 {
        items.sort_by_cached_key(|it| Reverse(first(it)));
        items[max / 2..].sort_by_cached_key(|it| Reverse(second(it)));
        items.truncate(max);
    }
    omitted as u64
}

impl Collector for Usage {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        for Family { name, help, kind, series } in &self.0 {
            let mut family = encoder.encode_descriptor(name, help, None, *kind)?;
            for Series { labels, value } in series {
                match kind {
                    MetricType::Counter => family
                        .encode_family(labels)?
                        .encode_counter::<NoLabelSet, u64, u64>(value, None)?,
                    _ if labels.is_empty() => family.encode_gauge(value)?,
                    _ => family.encode_family(labels)?.encode_gauge(value)?,
                }
            }
        }
        Ok(())
    }
}
