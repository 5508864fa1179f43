//! Applies a topic's settings to its streams.

use thetis_stream::error::Refusal;
use thetis_stream::{Stream, StreamError};
use thetis_types::Profile;

use crate::config::PROFILE;
use crate::shards::Shards;
use crate::{CatalogError, Configs, Topic};

/// Whether the store has what the profile of `configs` needs.
pub(crate) fn admit(shards: &Shards, configs: &Configs) -> Result<(), CatalogError> {
    shards.admit(configs.profile()).map_err(|why| match why {
        Refusal::NoBookKeeper { .. } if shards.awaits_bookkeeper() => {
            CatalogError::AwaitsBookKeeper
        }
        why => CatalogError::bad_value(PROFILE, configs.get(PROFILE), &why.to_string()),
    })
}

/// The streams of `topic` take `profile`, those that have another.
pub(crate) fn set_profile(topic: &Topic, profile: Profile) -> Result<(), StreamError> {
    let mut others = topic.here().filter(|stream| stream.profile() != profile);
    others.try_for_each(|stream| unless_left(stream, stream.set_profile(profile)))
}

/// The outcome of a change of settings. A stream that has left meanwhile takes those of its topic where it arrives.
pub(crate) fn unless_left(
    stream: &Stream,
    changed: Result<(), StreamError>,
) -> Result<(), StreamError> {
    changed.or_else(|error| if stream.has_left() { Ok(()) } else { Err(error) })
}
