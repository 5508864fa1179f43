//! The one rule by which state follows its source (docs/design/links.md). It is a pure function of the source's value, ours,
//! and what the link remembers of both. Each kind of state only says which way is the safe one.

use serde::{Deserialize, Serialize};
use thetis_schema::Digest;

/// The checksum of a value.
pub(crate) type Mark = u64;

/// That of a value that does not exist.
pub(crate) const ABSENT: Mark = 0;

pub(crate) fn checksum(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*Digest::of(bytes).as_bytes().first_chunk().expect("a digest has 32 bytes"))
}

pub(crate) fn mark(value: Option<impl Serialize>) -> Mark {
    value.map_or(ABSENT, |it| {
        let mut json = serde_json::json!(it);
        json.sort_all_objects();
        checksum(json.to_string().as_bytes()).max(1)
    })
}

/// One ACL, policy, schema or position, as both sides have it now.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Item {
    pub(crate) theirs: Mark,
    /// What the link would write. It is not `theirs` for a position beyond the end of the copy.
    pub(crate) wanted: Mark,
    pub(crate) ours: Mark,
    /// Ours may be replaced even if it was set here, because no harm can come of that.
    pub(crate) yields: bool,
    /// If ours was set here and equals the source's, it follows the source from then on.
    pub(crate) is_adoptable: bool,
    /// For a reader that would skip records here: its position at the source.
    pub(crate) behind_at: Option<i64>,
}

impl Item {
    pub(crate) fn of<T: Serialize>(theirs: Option<T>, ours: Option<T>) -> Item {
        let theirs = mark(theirs);
        Item { theirs, wanted: theirs, ours: mark(ours), ..Item::default() }
    }
}

/// What the link remembers of an item (docs/formats/links.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Memo {
    /// The link has written this value.
    Written(Mark),
    /// The same, but the source has deleted it. It goes here once all its parts are known to be the link's.
    Deleted(Mark),
    /// The link has begun a write, so any value here is its own.
    Writing,
    /// The value was set here. These were last seen.
    Own {
        theirs: Mark,
        ours: Mark,
        /// The source has moved last, and is behind: a switch sets the reader back to this position.
        resume_at: Option<i64>,
    },
}

impl Memo {
    /// Where a switch sets a reader back to, unless it has moved here since.
    pub(crate) fn resume_at(self, now: Mark) -> Option<i64> {
        match self {
            Memo::Own { ours, resume_at, .. } if ours == now => resume_at,
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Equal,
    /// The link writes the wanted value.
    Write,
    /// Ours was set here and stays. The difference is reported.
    Keep,
}

/// Whether the value here is the one that the link has left.
pub(crate) fn is_links(ours: Mark, memo: Option<Memo>) -> bool {
    match memo {
        None => ours == ABSENT,
        Some(Memo::Written(it) | Memo::Deleted(it)) => it == ours,
        Some(memo) => memo == Memo::Writing,
    }
}

/// The memo of a value that the link has written.
pub(crate) fn written(value: Mark) -> Option<Memo> {
    (value != ABSENT).then_some(Memo::Written(value))
}

/// What to do, and what to remember unless a write happens.
pub(crate) fn decide(item: &Item, memo: Option<Memo>) -> (Verdict, Option<Memo>) {
    let Item { theirs, wanted, ours, .. } = *item;
    let is_links = is_links(ours, memo) || (ours == wanted && item.is_adoptable);
    let verdict = match () {
        () if ours == wanted => Verdict::Equal,
        () if is_links || item.yields => Verdict::Write,
        () => Verdict::Keep,
    };
    if is_links {
        return (verdict, written(ours));
    }
    let has_source_moved_last = match memo {
        Some(Memo::Own { theirs: their_last, ours: our_last, resume_at }) => {
            their_last != theirs || (resume_at.is_some() && our_last == ours)
        }
        Some(memo) => memo != Memo::Written(theirs),
        None => !item.is_adoptable,
    };
    let resume_at = item.behind_at.filter(|_| has_source_moved_last);
    let is_remembered = theirs != ABSENT || (ours != ABSENT && memo.is_some());
    (verdict, is_remembered.then_some(Memo::Own { theirs, ours, resume_at }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays rounds of a reader: its position at the source, and where it has moved here, if it has. Returns where it resumes.
    fn resumes(rounds: &[(Mark, Option<Mark>)]) -> Mark {
        let (mut ours, mut memo) = (ABSENT, None);
        for &(theirs, moved) in rounds {
            ours = moved.unwrap_or(ours);
            let behind_at = (theirs != ABSENT && theirs < ours).then_some(theirs.cast_signed());
            let yields = ours == ABSENT;
            let item =
                Item { theirs, wanted: theirs, ours, yields, is_adoptable: false, behind_at };
            (ours, memo) = match decide(&item, memo) {
                (Verdict::Write, _) => (theirs, written(theirs)),
                (_, memo) => (ours, memo),
            };
        }
        memo.and_then(|it| it.resume_at(ours)).map_or(ours, i64::cast_unsigned)
    }

    #[test]
    fn no_reader_skips_a_record() {
        assert_eq!(resumes(&[(100, None), (10, None)]), 10, "set back at the source");
        assert_eq!(resumes(&[(100, None), (ABSENT, None)]), ABSENT, "deleted there");
        assert_eq!(resumes(&[(50, None), (50, Some(80))]), 80, "moved here");
        assert_eq!(resumes(&[(50, None), (50, Some(80)), (ABSENT, None)]), 80, "and deleted there");
        assert_eq!(resumes(&[(50, None), (50, Some(80)), (60, None), (60, None)]), 60, "a drill");
        assert_eq!(
            resumes(&[(50, None), (55, Some(80)), (55, Some(90))]),
            90,
            "a late commit there"
        );
        assert_eq!(
            resumes(&[(50, None), (60, Some(60)), (99, None)]),
            60,
            "it reads at both sites"
        );
        assert_eq!(resumes(&[(50, Some(7)), (60, Some(ABSENT))]), 60, "deleted here");
    }

    #[test]
    fn what_a_crash_has_left_of_a_write_is_replaced() {
        let item = Item::of(Some("new"), Some("half"));
        assert_eq!(decide(&item, Some(Memo::Writing)).0, Verdict::Write);
        assert_eq!(decide(&item, written(mark(Some("old")))).0, Verdict::Keep);
    }
}
