//! How much memory the node has, and how that is divided (docs/operations/memory.md).

use thetis_types::quantity::bare;

use super::value::{self, ByteSize, Value, ValueError};

/// With less, a node has no room for its own buffers.
const MEMORY_MIN: ByteSize = ByteSize::mib(64);
const MEMORY_MAX: ByteSize = ByteSize::mib(1 << 30);

/// What a node assumes if the system does not tell: enough for the defaults of all other settings.
const MEMORY_ASSUMED: ByteSize = ByteSize::mib(8 << 10);

/// The value of `node.memory`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NodeMemory {
    /// What the process really has.
    Auto,
    /// This much.
    Fixed(ByteSize),
}

impl Value for NodeMemory {
    const UNIT: &'static str = "size|auto";

    fn parse(text: &str) -> Result<Self, ValueError> {
        if bare(text).eq_ignore_ascii_case("auto") {
            return Ok(NodeMemory::Auto);
        }
        value::read(text, Some((MEMORY_MIN, MEMORY_MAX))).map(NodeMemory::Fixed)
    }

    fn show(&self) -> String {
        match self {
            NodeMemory::Auto => "auto".to_owned(),
            NodeMemory::Fixed(size) => size.show(),
        }
    }
}

impl NodeMemory {
    /// All of it.
    #[must_use]
    pub fn total(self) -> ByteSize {
        match self {
            NodeMemory::Auto => {
                let found = thetis_os::memory_limit();
                found.map_or(MEMORY_ASSUMED, ByteSize).max(MEMORY_MIN)
            }
            NodeMemory::Fixed(size) => size,
        }
    }

    /// The limit for what clients make the node keep.
    #[must_use]
    pub fn kept(self) -> ByteSize {
        ByteSize(self.total().0 / 8 * 3)
    }

    /// The most that `clients.memory` is if nobody sets it.
    pub(super) fn for_requests(self) -> ByteSize {
        ByteSize(self.total().0 / 8).max(ByteSize::mib(16))
    }
}

#[cfg(test)]
mod tests {

    use crate::config::settings::Settings;

    #[test]
    fn memory_for_requests_follows_that_of_the_node_unless_it_is_set() {
        let for_requests = |values: &[(&str, &str)]| {
            let values = Vec::from_iter(values.iter().map(|(key, text)| (*key, text.to_string())));
            Settings::with(&values).ok().map(|it| it.clients_memory.0 >> 20)
        };
        assert_eq!(for_requests(&[("node.memory", "1GiB")]), Some(128));
        assert_eq!(for_requests(&[("node.memory", "64GiB")]), Some(512));
        assert_eq!(
            for_requests(&[("node.memory", "1GiB"), ("clients.memory", "512MiB")]),
            Some(512)
        );
        assert_eq!(for_requests(&[("node.memory", "1024")]), None);
    }
}
