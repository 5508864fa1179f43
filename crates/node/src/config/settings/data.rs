//! The settings of the data directory, and the default durability.

macro_rules! rows {
    ($($earlier:tt)*) => { settings! {
        $($earlier)*

        /// Directory that holds everything the node stores. One process uses it at a time.
        data_dir: PathBuf { key: "data.dir", flag: "data", default: "./data" }

        /// A name for one restore, such as the date. It declares that data.dir or the metadata is a restored copy, and that the
        /// original is stopped for good. The node then takes over the bucket and BookKeeper, and accepts an older journal or
        /// bucket, and metadata that lacks changes. The name of the last restore has no effect.
        data_restored: String { key: "data.restored", flag: "data-restored", default: "" }

        /// What an acknowledged record survives when its topic names no level: disk survives loss
        /// of power, os the end of the process, memory nothing. Weaker is faster.
        durability: Durability { key: "durability", flag: "durability", default: "disk" }
    } };
}

pub(super) use rows;
