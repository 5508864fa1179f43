//! Faults in the code itself, which a simulation plants to see that it would find them, and limits that it lowers.

/// Whether `fault` is planted. Never, and at no cost, without the feature `scheduled`; with it, in the
/// threads of a simulation that asks for this one.
#[cfg(all(feature = "scheduled", debug_assertions))]
#[must_use]
#[inline]
pub fn planted(fault: &str) -> bool {
    crate::schedule::is_planted(fault)
}

/// Whether `fault` is planted: never, without the feature `scheduled`.
#[cfg(not(all(feature = "scheduled", debug_assertions)))]
#[must_use]
#[inline(always)]
pub const fn planted(_fault: &str) -> bool {
    false
}

/// `small` in the threads of a simulation, whose histories are too short to reach the limit `real`; elsewhere `real`.
#[cfg(all(feature = "scheduled", debug_assertions))]
#[must_use]
pub fn within_reach(real: u64, small: u64) -> u64 {
    if crate::schedule::here().is_some() { small } else { real }
}

/// `real`, without the feature `scheduled`.
#[cfg(not(all(feature = "scheduled", debug_assertions)))]
#[must_use]
#[inline(always)]
pub const fn within_reach(real: u64, _small: u64) -> u64 {
    real
}
