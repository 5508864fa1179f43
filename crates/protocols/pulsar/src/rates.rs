//! Counts messages and bytes, and tells their rates and times for statistics. `http/activity.rs` shows them, and `limits` restricts them.
//!
//! A meter has no timer: it moves on when it is used. `inflow` measures what enters a topic.

use std::time::{Duration, UNIX_EPOCH};

/// A rate is the average over the current period and the one before.
const PERIOD: Duration = Duration::from_secs(30);

/// The shortest time that a rate is averaged over, so that the first message is no spike.
const AVERAGED_MIN: Duration = Duration::from_secs(1);

/// Messages, and the bytes of their entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Amount {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Amount {
    pub(crate) fn new(messages: u64, bytes: usize) -> Amount {
        Amount { messages, bytes: bytes as u64 }
    }

    pub(crate) fn plus(self, more: Amount) -> Amount {
        Amount {
            messages: self.messages.saturating_add(more.messages),
            bytes: self.bytes.saturating_add(more.bytes),
        }
    }

    pub(crate) fn minus(self, less: Amount) -> Amount {
        Amount {
            messages: self.messages.saturating_sub(less.messages),
            bytes: self.bytes.saturating_sub(less.bytes),
        }
    }

    pub(crate) fn times(self, factor: u64) -> Amount {
        Amount {
            messages: self.messages.saturating_mul(factor),
            bytes: self.bytes.saturating_mul(factor),
        }
    }
}

/// What a meter shows.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct Reading {
    pub(crate) total: Amount,
    pub(crate) messages_per_second: f64,
    pub(crate) bytes_per_second: f64,
}

/// A counter with its recent history. Times are those of the monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Meter {
    pub(crate) total: Amount,
    /// The totals when the previous and the current period began.
    before: [Amount; 2],
    /// When they began; none before anything was counted.
    began: Option<[Duration; 2]>,
}

impl Meter {
    /// A meter that takes `total` as counted long ago.
    pub(crate) fn at(total: Amount) -> Meter {
        Meter { total, before: [total; 2], began: None }
    }

    pub(crate) fn add(&mut self, amount: Amount, now: Duration) {
        self.began.get_or_insert([now; 2]);
        self.move_on(now);
        self.total = self.total.plus(amount);
    }

    fn move_on(&mut self, now: Duration) {
        let Some([_, current]) = self.began else { return };
        let passed = now.saturating_sub(current);
        if passed >= 2 * PERIOD {
            self.began = Some([now - PERIOD, now]);
            self.before = [self.total; 2];
        } else if passed >= PERIOD {
            self.began = Some([current, current + PERIOD]);
            self.before = [self.before[1], self.total];
        }
    }

    pub(crate) fn read(mut self, now: Duration) -> Reading {
        self.move_on(now);
        let since = self.began.map_or(now, |[previous, _]| previous);
        let seconds = now.saturating_sub(since).max(AVERAGED_MIN).as_secs_f64();
        let recent = self.total.minus(self.before[0]);
        Reading {
            total: self.total,
            messages_per_second: recent.messages as f64 / seconds,
            bytes_per_second: recent.bytes as f64 / seconds,
        }
    }
}

/// When something first and last happened.
#[derive(Clone, Copy, Default)]
pub(crate) struct Span {
    pub(crate) first_ms: i64,
    pub(crate) last_ms: i64,
}

impl Span {
    pub(crate) fn extend(&mut self, now_ms: i64) {
        if self.first_ms == 0 {
            self.first_ms = now_ms;
        }
        self.last_ms = now_ms;
    }
}

/// What a consumer or subscription has done on this node. Times are in milliseconds since 1970; 0 for never.
#[derive(Clone, Copy, Default)]
pub(crate) struct ConsumerActivity {
    pub(crate) sent: Meter,
    pub(crate) acknowledged: Meter,
    /// The messages that a consumer has asked to get again.
    pub(crate) redelivered: Meter,
    /// When a consumer asked for messages.
    pub(crate) asked_at: Span,
    pub(crate) sent_at: Span,
    pub(crate) acknowledged_ms: i64,
    /// The subscription's mark moved on.
    pub(crate) advanced_ms: i64,
    /// Messages of the subscription expired.
    pub(crate) expired_ms: i64,
}

/// Milliseconds since 1970 in RFC 3339.
pub(crate) fn time_text(ms: u64) -> String {
    /// The end of the year 9999. Later times cannot be written.
    const TIME_MS_MAX: u64 = 253_402_300_799_999;
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(TIME_MS_MAX));
    humantime::format_rfc3339_millis(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(1_000 + count)
    }

    #[test]
    fn a_steady_rate_is_shown_from_the_start_and_ends_within_a_minute() {
        let mut meter = Meter::default();
        assert_eq!(meter.read(seconds(0)), Reading::default());
        for second in 0..200 {
            meter.add(Amount::new(10, 500), seconds(second));
            let reading = meter.read(seconds(second + 1));
            assert_eq!(reading.messages_per_second, 10.0, "after {second} s");
            assert_eq!(reading.bytes_per_second, 500.0);
        }
        assert!(meter.read(seconds(225)).messages_per_second > 0.0);
        let idle = Reading { total: Amount::new(2_000, 100_000), ..Reading::default() };
        assert_eq!(meter.read(seconds(260)), idle);
    }

    #[test]
    fn a_message_after_a_long_pause_is_no_spike() {
        let mut meter = Meter::default();
        meter.add(Amount::new(1_000, 0), seconds(0));
        meter.add(Amount::new(30, 0), seconds(3_600));
        assert_eq!(meter.read(seconds(3_600)).messages_per_second, 1.0);
    }
}
