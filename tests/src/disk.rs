//! A file system of its own whose power can be cut: the page cache is lost, and on a volatile device what
//! the device had in its cache, too. Only root can mount; the others are told so.
//!
//! Two ways to cut. The *shutdown* of ext4 and xfs stops all writing at once, also of the file system's own
//! log; that is quick, and finds what nobody asked to flush. The *volatile device* loses any part of what it
//! had not been told to flush; that finds a flush that stops above the device, and an order that was hoped for.

pub mod volatile;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::seed::Dice;
use crate::wait::eventually;
use volatile::Device;

/// Bytes of a disk; its image has holes. xfs makes none smaller than 300 MiB.
const DISK_BYTES: u64 = 1 << 30;
/// The same for [`Kind::Large`].
const LARGE_DISK_BYTES: u64 = 4 << 30;

/// What the disk is, and how its power is cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// ext4, shut down.
    Ext4,
    /// xfs, shut down.
    Xfs,
    /// ext4 on a device with a volatile cache.
    Volatile,
    /// ext4 for hours of load: on a larger device of that kind, whose cache is off because it is slow.
    Large,
    /// btrfs, which copies on write. Its power cannot be cut.
    Btrfs,
}

impl Kind {
    fn has_device(self) -> bool {
        matches!(self, Kind::Volatile | Kind::Large)
    }
}

/// A mounted disk. Dropping it unmounts and deletes it.
#[derive(Debug)]
pub struct Disk {
    kind: Kind,
    /// Holds the image, and the volatile device as a file.
    home: TempDir,
    mount: PathBuf,
    device: Option<Device>,
}

impl Disk {
    /// An empty disk, mounted on the directory `mount`.
    ///
    /// # Errors
    /// Why it cannot be had here, and what would help.
    ///
    /// # Panics
    /// When there is no room for its image.
    pub fn make(kind: Kind, mount: &Path) -> Result<Disk, String> {
        let home = tempfile::Builder::new().prefix("thetis-disk-").tempdir();
        let home = home.expect("a temporary directory can be made");
        let mut image = File::options();
        let image = image.create_new(true).read(true).write(true).open(home.path().join("image"));
        let image = image.expect("an image can be made");
        let bytes = if kind == Kind::Large { LARGE_DISK_BYTES } else { DISK_BYTES };
        image.set_len(bytes).expect("an image can be made");
        let format = match kind {
            Kind::Ext4 | Kind::Volatile | Kind::Large => {
                &["mkfs.ext4", "-q", "-F", "-O", "^metadata_csum"][..]
            }
            Kind::Xfs => &["mkfs.xfs", "-q", "-f"],
            Kind::Btrfs => &["mkfs.btrfs", "-q", "-f"],
        };
        run(Command::new(format[0]).args(&format[1..]).arg(home.path().join("image")))?;
        let mut disk = Disk { kind, home, mount: mount.to_owned(), device: None };
        if kind.has_device() {
            File::create(disk.block_file()).expect("a file can be made");
            let device = Device::serve(image, bytes, kind == Kind::Volatile, &disk.block_file());
            disk.device = Some(device.map_err(|error| hint(&error.to_string()))?);
        }
        disk.mount()?;
        Ok(disk)
    }

    /// The device below, if it is one whose requests can be made to fail.
    #[must_use]
    pub fn device(&self) -> Option<&Device> {
        self.device.as_ref()
    }

    /// Power is lost. Whoever uses the disk gets errors; they must end before `power`.
    ///
    /// # Panics
    /// When the file system does not shut down.
    pub fn cut(&self) {
        match &self.device {
            Some(device) => device.cut(),
            None => run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&self.mount))
                .expect("a mounted file system can be shut down"),
        }
    }

    /// Power is back, and the file system mounted again. What `dice` decide is how much a volatile device
    /// has kept.
    ///
    /// # Panics
    /// When it cannot be mounted again.
    pub fn power(&self, dice: &mut Dice) {
        let again = |what: &str, done: &dyn Fn() -> bool| {
            eventually(&format!("{what} of {} is free", self.mount.display()), done);
        };
        again("the file system", &|| run(Command::new("umount").arg(&self.mount)).is_ok());
        // Else the next mount might get this one, with what the kernel remembers of the disk, or lose it again.
        again("the loop device", &|| self.detach());
        if let Some(device) = &self.device {
            device.power(dice);
        }
        self.mount().expect("a disk whose power was cut can be mounted");
    }

    fn mount(&self) -> Result<(), String> {
        run(Command::new("losetup").arg("--find").arg(self.block_file()))?;
        let device = self.loop_devices().pop().ok_or("a loop device went away")?;
        run(Command::new("mount").args(["-o", "noatime"]).arg(device).arg(&self.mount))
    }

    /// Lets go of the loop device; whether it is gone.
    fn detach(&self) -> bool {
        let devices = self.loop_devices();
        for device in &devices {
            let _ignored = run(Command::new("losetup").arg("--detach").arg(device));
        }
        devices.is_empty()
    }

    /// Loop devices on our file: one while it is mounted.
    fn loop_devices(&self) -> Vec<String> {
        let mut list = Command::new("losetup");
        let list = list.args(["--noheadings", "--output", "NAME", "--associated"]);
        let output = list.arg(self.block_file()).output().map(|output| output.stdout);
        let output = output.unwrap_or_default();
        String::from_utf8_lossy(&output).lines().map(|name| name.trim().to_owned()).collect()
    }

    /// What the file system lies on.
    fn block_file(&self) -> PathBuf {
        let name = if self.kind.has_device() { "device" } else { "image" };
        self.home.path().join(name)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ignored = run(Command::new("umount").arg("-l").arg(&self.mount));
        self.detach();
        if self.device.is_some() {
            let _ignored = run(Command::new("umount").arg("-l").arg(self.block_file()));
        }
        let _ignored = fs::remove_file(self.home.path().join("image"));
    }
}

/// Runs a program; what it says if it fails.
fn run(command: &mut Command) -> Result<(), String> {
    match command.output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            Err(hint(&format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim())))
        }
        Err(error) => Err(hint(&format!("{command:?}: {error}"))),
    }
}

fn hint(why: &str) -> String {
    format!("{why}; disks are mounted by root, with e2fsprogs, xfsprogs and btrfs-progs installed")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Else a crash test on it would pass whatever the server does.
    #[test]
    #[ignore = "ci: root, alone"]
    fn a_cut_loses_what_was_not_flushed_and_nothing_else() {
        for kind in [Kind::Ext4, Kind::Xfs, Kind::Volatile] {
            let mount = tempfile::tempdir().expect("a temporary directory can be made");
            let disk = match Disk::make(kind, mount.path()) {
                Ok(disk) => disk,
                Err(why) => return crate::say(&format!("SKIPPED {why}")),
            };
            let path = |name: &str| mount.path().join(name);
            fs::write(path("kept"), [1; 10_000]).expect("there is room");
            File::open(path("kept")).and_then(|file| file.sync_all()).expect("it can be flushed");
            File::open(mount.path()).and_then(|file| file.sync_all()).expect("it can be flushed");
            fs::write(path("lost"), [2; 10_000]).expect("there is room");
            disk.cut();
            assert!(File::create(path("late")).and_then(|file| file.sync_all()).is_err());
            disk.power(&mut Dice::new(1));
            assert_eq!(fs::read(path("kept")).expect("it is there"), [1; 10_000], "{kind:?}");
            assert!(
                fs::read(path("lost")).is_err() || fs::read(path("lost")).unwrap() != [2; 10_000]
            );
        }
    }
}
