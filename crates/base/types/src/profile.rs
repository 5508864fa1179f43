//! Storage profiles: where a stream's bytes live and when its producer is answered.

use std::fmt;
use std::str::FromStr;

crate::named_enum! {
    /// Storage profile of a stream. Ordinals are on disk: explicit, never reused, zero reserved.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
    #[repr(u8)]
    pub enum Profile {
        /// Acknowledged when committed; nothing leaves the WAL.
        #[default]
        WalOnly = "WAL_ONLY" as 1,
        /// Acknowledged when committed; copied to objects in the background, and then given back by the
        /// WAL.
        WalAsyncObject = "WAL_ASYNC_OBJECT" as 2,
        /// Acknowledged when committed and readable from a published object.
        WalSyncObject = "WAL_SYNC_OBJECT" as 3,
        /// The WAL is made of objects. Acknowledged when committed and the index of its object visible.
        ObjectWalSyncObject = "OBJECT_WAL_SYNC_OBJECT" as 4,
        /// The WAL is made of objects. Acknowledged when committed; rewritten into objects made for
        /// reading in the background.
        ObjectWalAsyncObject = "OBJECT_WAL_ASYNC_OBJECT" as 5,
        /// As [`Profile::WalOnly`], with the WAL in BookKeeper.
        BookKeeperWalOnly = "BOOKKEEPER_WAL_ONLY" as 6,
        /// As [`Profile::WalAsyncObject`], with the WAL in BookKeeper.
        BookKeeperWalAsyncObject = "BOOKKEEPER_WAL_ASYNC_OBJECT" as 7,
        /// As [`Profile::WalSyncObject`], with the WAL in BookKeeper. The object is read back before the acknowledgement.
        BookKeeperWalSyncObject = "BOOKKEEPER_WAL_SYNC_OBJECT" as 8,
    }
    /// The name in configurations.
    pub fn name;
}

/// Where the open segment of a stream is written first.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum Home {
    /// The journal of this node.
    Journal = 1,
    /// Objects that hold slices of many streams.
    Object = 2,
    /// A journal whose files are ledgers in BookKeeper.
    BookKeeper = 3,
}

impl Home {
    /// The home with this ordinal.
    #[must_use]
    pub const fn from_ordinal(ordinal: u8) -> Option<Home> {
        match ordinal {
            1 => Some(Home::Journal),
            2 => Some(Home::Object),
            3 => Some(Home::BookKeeper),
            _ => None,
        }
    }

    /// Whether it is a journal, on whatever medium. Journals are read first, and copied to objects.
    #[must_use]
    pub const fn is_journal(self) -> bool {
        !matches!(self, Home::Object)
    }
}

impl Profile {
    /// Those that need no BookKeeper.
    pub const BUILT_IN: [Profile; 5] = [
        Profile::WalOnly,
        Profile::WalAsyncObject,
        Profile::WalSyncObject,
        Profile::ObjectWalSyncObject,
        Profile::ObjectWalAsyncObject,
    ];

    /// The profile with this ordinal.
    #[must_use]
    pub fn from_ordinal(ordinal: u8) -> Option<Profile> {
        Profile::ALL.into_iter().find(|profile| *profile as u8 == ordinal)
    }

    /// Where an append is written first.
    #[must_use]
    pub const fn home(self) -> Home {
        match self {
            Profile::WalOnly | Profile::WalAsyncObject | Profile::WalSyncObject => Home::Journal,
            Profile::ObjectWalSyncObject | Profile::ObjectWalAsyncObject => Home::Object,
            Profile::BookKeeperWalOnly
            | Profile::BookKeeperWalAsyncObject
            | Profile::BookKeeperWalSyncObject => Home::BookKeeper,
        }
    }

    /// Whether what is committed is rewritten into objects made for reading. Programs of release 0.1.0 may call this.
    #[must_use]
    pub const fn is_materialized(self) -> bool {
        self.needs_objects() && !matches!(self, Profile::ObjectWalSyncObject)
    }

    /// Whether an acknowledgement waits for the copy in objects.
    #[must_use]
    pub const fn awaits_copy(self) -> bool {
        matches!(self, Profile::WalSyncObject | Profile::BookKeeperWalSyncObject)
    }

    /// Whether it acknowledges only what the object store has.
    #[must_use]
    pub const fn awaits_objects(self) -> bool {
        self.awaits_copy() || matches!(self.home(), Home::Object)
    }

    /// The profile that stores in the same places, but does not wait for a copy.
    #[must_use]
    pub const fn without_wait(self) -> Profile {
        match self {
            Profile::WalSyncObject => Profile::WalAsyncObject,
            Profile::BookKeeperWalSyncObject => Profile::BookKeeperWalAsyncObject,
            other => other,
        }
    }

    /// Whether it needs an object store.
    #[must_use]
    pub const fn needs_objects(self) -> bool {
        !matches!(self, Profile::WalOnly | Profile::BookKeeperWalOnly)
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A text that names no profile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProfileError {
    /// No profile at all.
    #[error(
        "there is no profile {name:?}; use WAL_ONLY, WAL_ASYNC_OBJECT, WAL_SYNC_OBJECT, \
         OBJECT_WAL_SYNC_OBJECT, OBJECT_WAL_ASYNC_OBJECT, BOOKKEEPER_WAL_ONLY, \
         BOOKKEEPER_WAL_ASYNC_OBJECT or BOOKKEEPER_WAL_SYNC_OBJECT"
    )]
    Unknown {
        /// The name.
        name: String,
    },
}

impl FromStr for Profile {
    type Err = ProfileError;

    fn from_str(text: &str) -> Result<Profile, ProfileError> {
        let named = Profile::ALL.into_iter().find(|profile| profile.name() == text);
        named.ok_or_else(|| ProfileError::Unknown { name: text.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ordinals_lead_back() {
        for profile in Profile::ALL {
            assert_eq!(profile.name().parse(), Ok(profile));
            assert_eq!(Profile::from_ordinal(profile as u8), Some(profile));
        }
        assert_eq!(Profile::from_ordinal(0), None);
    }

    #[test]
    fn released_profiles_are_materialized_as_before() {
        assert_eq!(
            Profile::BUILT_IN.map(Profile::is_materialized),
            [false, true, true, false, true]
        );
    }

    #[test]
    fn other_names_are_refused() {
        for text in ["wal_only", "", "BOOKKEEPER_OBJECT_WAL_SYNC_OBJECT", "BOOKKEEPER_"] {
            let name = text.to_owned();
            assert_eq!(text.parse::<Profile>(), Err(ProfileError::Unknown { name }));
        }
    }
}
