//! Damage to one file of a data directory. Files are changed in place, so a running node that has one open sees the damage.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use thetis_e2e::seed::Dice;

pub(super) const SECTOR_BYTES: usize = 512;

/// A kind of file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Target {
    /// A sealed journal file, or its spare.
    SealedFile,
    OpenFile,
    /// Any file of no other kind, such as a replica's identity and inventory.
    StateFile,
    Metadata,
    RaftLog,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Form {
    Changed,
    CutShort,
    Missing,
    Older,
}

impl Form {
    pub(super) const ALL: [Form; 4] = [Form::Changed, Form::CutShort, Form::Missing, Form::Older];
}

impl Target {
    pub(super) fn of(file: &Path) -> Target {
        match file.extension().and_then(|extension| extension.to_str()) {
            _ if file.ends_with("copy.spare") => Target::StateFile,
            Some("journal") if !file.with_extension("spare").exists() => Target::OpenFile,
            Some("journal" | "spare") => Target::SealedFile,
            _ if file.ends_with("meta.redb") => Target::Metadata,
            _ if file.ends_with("raft.redb") => Target::RaftLog,
            _ => Target::StateFile,
        }
    }
}

/// Damages a file of this kind below `data`, and says what it did. `Form::Older` takes the contents from `backup`; if
/// no such file has changed since, bytes are changed instead.
pub(super) fn apply(
    data: &Path,
    backup: Option<&Path>,
    target: Target,
    form: Form,
    dice: &mut Dice,
) -> String {
    let mut files = files_below(data);
    files.retain(|file| Target::of(file) == target && !file.ends_with("lock"));
    files.sort();
    let first = dice.index(files.len().max(1));
    files.rotate_left(first);
    for form in [form, Form::Changed] {
        for file in &files {
            let name = file.strip_prefix(data).expect("it was found there");
            let older = backup.map(|backup| backup.join(name));
            match damage(file, older.as_deref(), form, dice) {
                Ok(Some(what)) => return format!("{} {what}", name.display()),
                Ok(None) => {}
                // A running node removes files, and a backup lacks the newest.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => panic!("{} could not be damaged: {error}", file.display()),
            }
        }
    }
    format!("no damage, since there is no {target:?} yet")
}

/// Returns what it did, or `None` if this would change nothing.
fn damage(
    path: &Path,
    older: Option<&Path>,
    form: Form,
    dice: &mut Dice,
) -> io::Result<Option<String>> {
    let bytes = fs::read(path)?;
    // Files have long runs of unused zeros, where damage would mean nothing.
    let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    if used.is_empty() {
        return Ok(None);
    }
    let at = used[dice.index(used.len())];
    let file = File::options().write(true).open(path)?;
    Ok(Some(match form {
        Form::Changed if dice.once_in(2) => {
            file.write_all_at(&[bytes[at] ^ (1 << dice.between(0, 8))], at as u64)?;
            format!("has a flipped bit in byte {at}")
        }
        Form::Changed => {
            let start = at - at % SECTOR_BYTES;
            let fill = if dice.once_in(2) { 0 } else { 0xa5 };
            file.write_all_at(&vec![fill; SECTOR_BYTES.min(bytes.len() - start)], start as u64)?;
            format!("has the sector at {start} filled with {fill:#04x}")
        }
        Form::CutShort => {
            file.set_len(at as u64)?;
            format!("is cut from {} to {at} bytes", bytes.len())
        }
        Form::Missing => {
            fs::remove_file(path)?;
            "is removed".to_owned()
        }
        Form::Older => {
            let older = fs::read(older.expect("this form has a backup"))?;
            if older == bytes {
                return Ok(None);
            }
            file.write_all_at(&older, 0)?;
            file.set_len(older.len() as u64)?;
            "is restored from a backup".to_owned()
        }
    }))
}

pub(super) fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[test]
fn every_form_changes_the_chosen_kind_of_file_and_no_other() {
    let names = ["1.journal", "1.spare", "2.journal", "copy", "meta.redb", "raft.redb"];
    for (seed, form) in (0..).zip(Form::ALL) {
        let [data, backup] = [b"new", b"old"].map(|contents| {
            let directory = tempfile::tempdir().unwrap();
            names.iter().for_each(|name| fs::write(directory.path().join(name), contents).unwrap());
            directory
        });
        apply(data.path(), Some(backup.path()), Target::OpenFile, form, &mut Dice::new(seed));
        let is_changed =
            |name: &&str| !fs::read(data.path().join(name)).is_ok_and(|it| it == b"new");
        assert_eq!(
            names.into_iter().filter(is_changed).collect::<Vec<_>>(),
            ["2.journal"],
            "{form:?}"
        );
    }
}
