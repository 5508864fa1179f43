//! The names that `Stream` had in the releases up to 0.5.0. A program reaches them through `Thetis::catalog`, so they stay.
//! Add none.

use std::time::Duration;

use thetis_types::Offset;
use thetis_wal::Bill;

use crate::error::{ExplainError, ReadError, StreamError};
use crate::lane::{Explained, Extent, Rewriting, Stream, Traffic};
use crate::materialize::Lag;
use crate::record::{Earlier, Hidden};
use crate::state::Session;

/// Declares deprecated aliases: `component.method as old_name(parameters) -> result;`.
macro_rules! aliases {
    ($($component:ident.$new:ident as $old:ident($($name:ident: $type:ty),*) -> $result:ty;)*) => {
        impl Stream {$(
            #[doc = concat!("Call `", stringify!($component), "().", stringify!($new), "`.")]
            #[deprecated(since = "0.6.0", note = "call the component that its documentation names")]
            pub fn $old(&self, $($name: $type),*) -> $result {
                self.$component().$new($($name),*)
            }
        )*}
    };
}

aliases! {
    sessions.acquire as acquire(lease: Duration) -> Result<Session, StreamError>;
    sessions.renew as renew(session: Session, lease: Duration) -> Result<(), StreamError>;
    sessions.release as release(session: Session) -> Result<(), StreamError>;
    uploads.lag as lag() -> Option<Lag>;
    uploads.materialized as materialized() -> Option<Offset>;
    uploads.published as published(end: Offset) -> impl Future<Output = bool>;
    uploads.is_backed_up as is_backed_up() -> bool;
    uploads.has_object_store as has_object_store() -> bool;
    uploads.back_up as back_up() -> Result<(), StreamError>;
    uploads.backed_up as backed_up(end: Offset) -> impl Future<Output = bool>;
    uploads.wait_backed_up as wait_backed_up(end: Offset) -> bool;
    times.first_at_time as first_at_time(timestamp: i64) -> Result<Option<Offset>, ReadError>;
    times.first_at_time_in as first_at_time_in(from: Offset, until: Offset, timestamp: i64) -> Result<Option<Offset>, ReadError>;
    times.max_time as max_time() -> Result<Option<(Offset, i64)>, ReadError>;
    times.max_time_from as max_time_from(from: Offset) -> Result<Option<(Offset, i64)>, ReadError>;
    times.slice_at as slice_at(at: Offset) -> Option<(Offset, i64)>;
    times.first_within_age as first_within_age(age_ms: u64) -> Result<Option<Offset>, ReadError>;
    times.first_maybe_since as first_maybe_since(from: Offset, until: Offset, since_ms: i64) -> Result<Option<Offset>, ReadError>;
    times.aged_until as aged_until(age_ms: u64) -> Offset;
    draining.earlier as earlier() -> Vec<Earlier>;
    draining.step as drain_step(step_bytes: u64, goes_on: &mut dyn FnMut(usize) -> bool) -> Result<(), StreamError>;
    draining.trim_left as trim_left(before: Offset) -> Result<(), StreamError>;
    hidden_trims.list as hidden() -> Vec<Hidden>;
    hidden_trims.restore as restore(from: Offset) -> Result<(), StreamError>;
    hidden_trims.purge as purge(before: Offset) -> Result<(), StreamError>;
    segments.open_from as open_from() -> Offset;
    segments.rewrite as rewrite() -> Result<Option<Rewriting>, StreamError>;
    segments.open_segment as open_segment() -> Result<(), StreamError>;
    segments.segment_after as segment_after(at: Offset) -> Result<Offset, StreamError>;
    segments.is_fragmented as is_fragmented(from: Offset) -> Result<bool, StreamError>;
    segments.rewrite_sealed as rewrite_sealed(kept_below: Offset) -> Result<Option<Rewriting>, StreamError>;
    usage.take_traffic as take_traffic() -> Option<Traffic>;
    usage.bytes_read as bytes_read() -> u64;
    usage.extents as extents() -> Vec<Extent>;
    usage.bill as bill() -> Result<Bill, StreamError>;
    usage.explain as explain(offset: Offset) -> Result<Explained, ExplainError>;
}
