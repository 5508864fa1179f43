//! State shared by all journals of the process that are on one device. Decides when cold reads yield to flushes.
//!
//! A device serves its requests roughly in order, so a flush waits for all earlier reads. A single consumer that
//! catches up asks for 16 partitions at once, up to 2 MiB of each.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use thetis_os::PerProcess;
use thetis_types::sync::{Mutex, MutexGuard, StaticMutex};

/// How long after a flush another one is expected.
const FLUSHING: Duration = Duration::from_millis(50);

/// Devices with their numbers.
type DeviceList = Vec<(u64, Weak<Device>)>;

/// All devices in use.
pub(super) static DEVICES: PerProcess<StaticMutex<DeviceList>> =
    PerProcess::new(StaticMutex::default);

/// One device.
#[derive(Default)]
pub(super) struct Device {
    flushed_at: Mutex<Option<Instant>>,
    reader: Mutex<()>,
}

#[expect(clippy::disallowed_methods, reason = "this is the port's engine")]
impl Device {
    /// The device with this number.
    pub(super) fn numbered(number: u64) -> Arc<Device> {
        let mut all = DEVICES.get().lock();
        all.retain(|(_, device)| device.strong_count() > 0);
        let known = all.iter().filter(|it| it.0 == number).find_map(|it| it.1.upgrade());
        known.unwrap_or_else(|| {
            let device = Arc::default();
            all.push((number, Arc::downgrade(&device)));
            device
        })
    }

    /// Notes that a flush begins.
    pub(super) fn flushes(&self) {
        *self.flushed_at.lock() = Some(Instant::now());
    }

    /// While flushes are expected, takes a lock that lets only one thread read at a time. Blocks until it is free.
    pub(super) fn turn_beside_flushes(&self) -> Option<MutexGuard<'_, ()>> {
        let flushed_at = *self.flushed_at.lock();
        flushed_at.filter(|at| at.elapsed() < FLUSHING).map(|_| self.reader.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_take_turns_only_on_a_device_that_flushes() {
        let [one, same, other] = [u64::MAX, u64::MAX, u64::MAX - 1].map(Device::numbered);
        // On a busy machine the flush may be long ago by the next line.
        let turn = (0..1_000).find_map(|_| {
            one.flushes();
            same.turn_beside_flushes()
        });
        assert!(turn.is_some() && one.reader.try_lock().is_none());
        assert!(other.turn_beside_flushes().is_none());
    }
}
