//! Notices that the members of a group go and come again and again, as they do when a consumer crashes. Only in memory, and only
//! for reports.

/// The restarts of a group: a member has come after one had gone.
#[derive(Debug, Default)]
pub(super) struct Restarts {
    members: usize,
    has_lost_one: bool,
    /// The times of the first one, and of the last two, in milliseconds since 1970.
    first_ms: Option<i64>,
    before_last_ms: Option<i64>,
    last_ms: Option<i64>,
}

impl Restarts {
    /// Takes the number of members after any event.
    pub(super) fn follow(&mut self, members: usize, now_ms: i64) {
        let before = std::mem::replace(&mut self.members, members);
        self.has_lost_one |= members < before;
        if members > before && std::mem::take(&mut self.has_lost_one) {
            self.first_ms.get_or_insert(now_ms);
            self.before_last_ms = self.last_ms.replace(now_ms);
        }
    }

    /// Whether there were several since a time.
    pub(super) fn are_repeated_since(&self, time_ms: i64) -> bool {
        self.before_last_ms > Some(time_ms)
    }

    pub(super) fn first_ms(&self) -> Option<i64> {
        self.first_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_that_start_together_are_one_restart() {
        let mut restarts = Restarts::default();
        (10..).zip([3, 2, 0, 1, 2, 3]).for_each(|(ms, members)| restarts.follow(members, ms));
        assert!(!restarts.are_repeated_since(0));
        restarts.follow(2, 20);
        restarts.follow(3, 21);
        assert_eq!([0, 13].map(|ms| restarts.are_repeated_since(ms)), [true, false]);
    }
}
