//! Reading a stream in order, to rebuild state from it. What is trimmed or damaged for good is passed over.

use thetis_types::{Offset, StoredEntry};

use crate::{Read, ReadError, Stream};

/// The committed entries from `at` on that begin before `until`, read `read_bytes` at a time. `on_loss` is told of the damage
/// that is passed over. An error means that the stream cannot be read now.
pub fn replay_entries<'a>(
    stream: &'a Stream,
    mut at: Offset,
    until: Option<Offset>,
    read_bytes: usize,
    on_loss: &'a dyn Fn(&ReadError),
) -> impl Iterator<Item = Result<StoredEntry, ReadError>> {
    let is_wanted = move |offset| until.is_none_or(|until| offset < until);
    let mut unseen = Vec::<StoredEntry>::new().into_iter();
    std::iter::from_fn(move || {
        while is_wanted(at) {
            if let Some(entry) = unseen.next() {
                at = entry.range().end;
                return is_wanted(entry.base_offset).then_some(Ok(entry));
            }
            match stream.scan(at, read_bytes) {
                Ok(Read::Entries(entries)) => unseen = entries.into_iter(),
                Ok(Read::End(_)) => break,
                Ok(Read::Trimmed(start)) => at = start,
                Err(error) => {
                    let Some(behind) = error.behind() else { return Some(Err(error)) };
                    on_loss(&error);
                    at = behind;
                }
            }
        }
        None
    })
}
