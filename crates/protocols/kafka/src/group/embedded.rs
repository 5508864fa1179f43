//! What consumers of the classic protocol put into the bytes of their joins and syncs. Later versions only add fields at the
//! end, which are not looked at.

use bytes::{BufMut, Bytes, BytesMut};

use super::fields::{Reader, put_count, put_string};

/// Partitions by the topic's name.
pub(super) type Named = Vec<(String, Vec<i32>)>;

/// The metadata of a join.
pub(super) struct Subscription {
    pub(super) topics: Vec<String>,
    /// What a cooperative member goes on reading during the rebalance.
    pub(super) owned: Named,
}

impl Subscription {
    pub(super) fn read(bytes: &[u8]) -> Option<Subscription> {
        let mut from = Reader::new(bytes);
        let version = from.i16().ok()?;
        let topics = (0..from.count(2).ok()?).map(|_| from.string().ok()).collect::<Option<_>>()?;
        // Some clients say version 1 and write version 0.
        let owned =
            user_data(&mut from).filter(|_| version >= 1).and_then(|_| partitions(&mut from));
        Some(Subscription { topics, owned: owned.unwrap_or_default() })
    }
}

/// What a leader gave a member.
#[derive(Default)]
pub(super) struct Assignment {
    pub(super) partitions: Named,
    pub(super) has_user_data: bool,
}

impl Assignment {
    pub(super) fn read(bytes: &[u8]) -> Option<Assignment> {
        if bytes.is_empty() {
            return Some(Assignment::default());
        }
        let mut from = Reader::new(bytes);
        from.i16().ok()?;
        let partitions = partitions(&mut from)?;
        Some(Assignment {
            partitions,
            has_user_data: user_data(&mut from).is_some_and(|it| !it.is_empty()),
        })
    }

    /// In version 0, which all clients read, with empty user data.
    pub(super) fn write(named: &[(String, Vec<i32>)]) -> Bytes {
        let mut out = BytesMut::new();
        out.put_i16(0);
        put_count(&mut out, named.len());
        for (topic, partitions) in named {
            put_string(&mut out, topic);
            put_count(&mut out, partitions.len());
            partitions.iter().for_each(|partition| out.put_i32(*partition));
        }
        put_count(&mut out, 0);
        out.freeze()
    }
}

fn user_data<'a>(from: &mut Reader<'a>) -> Option<&'a [u8]> {
    let length = usize::try_from(from.i32().ok()?).unwrap_or(0);
    from.slice(length).ok()
}

fn partitions(from: &mut Reader<'_>) -> Option<Named> {
    let topics = from.count(2 + 4).ok()?;
    let topic = |_| {
        let name = from.string().ok()?;
        let partitions =
            (0..from.count(4).ok()?).map(|_| from.i32().ok()).collect::<Option<_>>()?;
        Some((name, partitions))
    };
    (0..topics).map(topic).collect()
}
