//! What lies where in a data directory, and how the offline tools open it. The names here are a
//! format: a node of any later version finds them.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use thetis_journal::OsDisk;
use thetis_meta::EMBEDDED_FILE;
use thetis_node::config::Config;
use thetis_node::config::settings::Settings;
use thetis_node::storage::{JOURNAL, journal_of, journals_in};
use thetis_types::ShardId;

use crate::exit::Failure;

/// The flag of the offline tools.
#[derive(Args, Debug)]
pub(crate) struct DataArgs {
    /// Data directory of a node, running or not [env: THETIS_DATA_DIR] [default: data.dir].
    #[arg(long, short, value_name = "DIR")]
    data: Option<String>,
    #[arg(from_global)]
    config: Option<PathBuf>,
}

impl DataArgs {
    /// Whether a directory was named.
    pub(crate) fn is_named(&self) -> bool {
        self.data.is_some()
    }

    /// The settings of the node that has the directory, where `objects` may name another store.
    pub(crate) fn settings(&self, objects: &Option<String>) -> Result<Settings, Failure> {
        self.settings_with(objects, &None)
    }

    /// The same, where `bookkeeper` may name another cluster of bookies.
    pub(crate) fn settings_with(
        &self,
        objects: &Option<String>,
        bookkeeper: &Option<String>,
    ) -> Result<Settings, Failure> {
        let flags = [
            ("data.dir", self.data.clone()),
            ("objects.url", objects.clone()),
            ("bookkeeper.url", bookkeeper.clone()),
        ];
        let flags = Vec::from_iter(flags.into_iter().filter_map(|(key, text)| Some((key, text?))));
        Ok(Config::load(self.config.as_deref(), &flags)?.settings)
    }

    /// The same, for commands that need a directory which a node has used. They create none.
    pub(crate) fn existing(&self, objects: &Option<String>) -> Result<Settings, Failure> {
        let settings = self.settings(objects)?;
        check(&settings.data_dir)?;
        Ok(settings)
    }

    /// Opens the journal of a shard in that data directory for reading; nothing is created or locked.
    pub(crate) fn journal(&self, shard: ShardId) -> Result<OsDisk, Failure> {
        let data = self.existing(&None)?.data_dir;
        let shards = shards(&data)?;
        if !shards.is_empty() && !shards.contains(&shard) {
            let numbers: Vec<String> = shards.iter().map(|it| it.0.to_string()).collect();
            let what = format!("{} has no replica of shard {}", data.display(), shard.0);
            let hint = format!("name one that it has with --shard: {}", numbers.join(", "));
            return Err(Failure::failed(what).hint(hint));
        }
        let path = data.join(journal_of(shard));
        OsDisk::existing(&path).map_err(|error| Failure::on_path("open", &path, &error))
    }
}

/// The shards of which a data directory has a journal, in order.
pub(crate) fn shards(data: &Path) -> Result<Vec<ShardId>, Failure> {
    journals_in(data).map_err(|error| Failure::on_path("open", data, &error))
}

/// Refuses a path at which no node keeps its data.
fn check(path: &Path) -> Result<(), Failure> {
    let shown = path.display();
    let why = match path.metadata() {
        Ok(found) if !found.is_dir() => " (it is a file)",
        Ok(_) if is_data(path) => return Ok(()),
        Ok(_) => " (no node has used this directory)",
        Err(error) if error.kind() == io::ErrorKind::NotFound => "",
        Err(error) => {
            return Err(Failure::on_path("look into", path, &error));
        }
    };
    let inside = path.join("data");
    let around = path.parent().filter(|around| is_data(around));
    let meant = if is_data(&inside) { Some(inside.as_path()) } else { around };
    Err(Failure::failed(format!("there is no data directory at {shown}{why}")).hint(match meant {
        Some(meant) => format!("did you mean --data {}?", meant.display()),
        None => "name the data directory of a node with --data DIR".to_owned(),
    }))
}

fn is_data(path: &Path) -> bool {
    path.join(JOURNAL).is_dir()
        || path.join(EMBEDDED_FILE).is_file()
        || shards(path).is_ok_and(|shards| shards.iter().any(|shard| shard.0 > 0))
}
