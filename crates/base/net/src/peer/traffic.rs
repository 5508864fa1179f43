//! Bytes between this node and nodes in other racks. Only the node that connects counts a connection, in both directions:
//! it knows whom it calls, and the sum over all nodes has each byte once.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use thetis_types::measure::{Figure, Samples};

use super::Service;
use crate::connection::ByteCounts;

/// The counts of all connections that this node has made.
#[derive(Default)]
pub(super) struct Traffic {
    /// Bytes whose rack was not looked up yet.
    by_address: Mutex<HashMap<(String, Service), Arc<ByteCounts>>>,
    across_racks: Mutex<HashMap<Service, ByteCounts>>,
}

impl Traffic {
    /// What connections to a service at `address` add their bytes to.
    pub(super) fn counts(&self, address: &str, service: Service) -> Arc<ByteCounts> {
        self.by_address.lock().entry((address.to_owned(), service)).or_default().clone()
    }

    /// See [`super::Peers::measure_racks`].
    pub(super) fn measure(&self, is_other_rack: &dyn Fn(&str) -> Option<bool>, into: &mut Samples) {
        let mut totals = self.across_racks.lock();
        for ((address, service), counts) in &*self.by_address.lock() {
            let Some(is_other) = is_other_rack(address) else { continue };
            let total = totals.entry(*service).or_default();
            for (new, total) in [(&counts.sent, &total.sent), (&counts.received, &total.received)] {
                let bytes = new.swap(0, Ordering::Relaxed);
                total.fetch_add(if is_other { bytes } else { 0 }, Ordering::Relaxed);
            }
        }
        let help = "Bytes on connections that this node has made to nodes in other racks";
        for service in Service::ALL {
            let total = totals.entry(service).or_default();
            let mut add = |direction, bytes: &AtomicU64| {
                let labels = [("service", service.label()), ("direction", direction)];
                let bytes = Figure::Counter(bytes.load(Ordering::Relaxed));
                into.add("cluster_cross_rack_bytes", help, &labels, bytes);
            };
            add("sent", &total.sent);
            add("received", &total.received);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_count_once_and_only_when_the_rack_is_known_to_differ() {
        let traffic = Traffic::default();
        for (address, bytes) in [("near:1", 1), ("far:1", 10), ("new:1", 100)] {
            traffic.counts(address, Service::Kafka).sent.fetch_add(bytes, Ordering::Relaxed);
        }
        let total = |is_other_rack: &dyn Fn(&str) -> Option<bool>| {
            let mut samples = Samples::default();
            traffic.measure(is_other_rack, &mut samples);
            let labels = [("service", "kafka"), ("direction", "sent")];
            samples.0.into_iter().find(|it| it.labels == labels).unwrap().figure
        };
        assert_eq!(total(&|it| (it != "new:1").then_some(it == "far:1")), Figure::Counter(10));
        assert_eq!(total(&|_| Some(true)), Figure::Counter(110));
        assert_eq!(total(&|_| None), Figure::Counter(110));
    }
}
