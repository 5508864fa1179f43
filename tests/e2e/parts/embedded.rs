//! The library as a subject.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tempfile::TempDir;
use thetis::{Objects, Offset, Options, SystemClock, Thetis};
use thetis_object::local::LocalObjects;
use thetis_types::clock::Clock;

use super::{PROFILES, Part, Subject, remove, snapshot};

pub(super) struct Embedded {
    open: Result<Thetis, String>,
    home: TempDir,
    bucket: PathBuf,
}

impl Embedded {
    pub(super) fn new() -> Embedded {
        let home = TempDir::new().unwrap();
        let bucket = home.path().join("bucket");
        let mut new = Embedded { open: Err(String::new()), home, bucket };
        new.start();
        for profile in PROFILES {
            let thetis = new.open.as_ref().unwrap();
            thetis.stream(profile).unwrap();
            let topic = thetis.catalog().get(profile).unwrap().id;
            thetis.catalog().change_configs(topic, &[("thetis.profile", Some(profile))]).unwrap();
        }
        new
    }

    fn data(&self) -> PathBuf {
        self.home.path().join("data")
    }

    fn try_open(&self) -> Result<Thetis, String> {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let store =
            Arc::new(LocalObjects::open(&self.bucket, &clock).map_err(|it| it.to_string())?);
        let options =
            thetis_wal::object::Options { linger: Duration::from_millis(1), ..Default::default() };
        let mut options = Options {
            objects: Some(Objects { store, options, materializing: Default::default() }),
            ..Options::default()
        };
        options.journal.file_bytes = 256 << 10;
        Thetis::open_with(self.data(), options).map(|it| it.0).map_err(|it| it.to_string())
    }
}

impl Subject for Embedded {
    fn start(&mut self) {
        self.open = self.try_open();
    }

    fn stop(&mut self, is_crash: bool) {
        if let Ok(thetis) = std::mem::replace(&mut self.open, Err(String::new())) {
            // Either ends the appends that still wait.
            let _refused = if is_crash {
                thetis.catalog().store().close().is_ok()
            } else {
                thetis.close().is_ok()
            };
        }
    }

    fn topics(&self) -> Vec<&'static str> {
        PROFILES.into()
    }

    fn complaints(&mut self) -> String {
        match &self.open {
            Ok(thetis) => {
                let mut faults = thetis.catalog().faults();
                // That warning excuses no missing record.
                faults.retain(|it| it.code.name() != "restore_unconfirmed");
                Vec::from_iter(faults.into_iter().map(|it| it.what)).join("; ")
            }
            Err(refusal) => refusal.clone(),
        }
    }

    fn append(&self, topic: &str, value: &str) -> Option<u64> {
        let stream = self.open.as_ref().ok()?.stream(topic).ok()?;
        let (value, (sender, receipt)) = (value.to_owned(), mpsc::channel());
        std::thread::spawn(move || sender.send(stream.append(value).ok()));
        Some(receipt.recv_timeout(Duration::from_secs(2)).ok()??.range.start.0)
    }

    fn read(&self, topic: &str) -> BTreeMap<u64, String> {
        let stream = self.open.as_ref().ok().and_then(|it| it.stream(topic).ok());
        let records =
            stream.iter().filter_map(|it| it.read(Offset(0)).ok()).flatten().map_while(Result::ok);
        records.map(|it| (it.offset.0, String::from_utf8_lossy(&it.value).into_owned())).collect()
    }

    fn reclaim(&self, is_emptied: bool) {
        let Ok(thetis) = &self.open else { return };
        PROFILES.iter().filter(|_| is_emptied).for_each(|topic| drop(thetis.delete(topic)));
        let _refused = thetis.reclaim();
    }

    fn with_files(&mut self, part: Part, change: impl FnOnce(&[PathBuf])) {
        change(&[match part {
            Part::Journal => self.data().join("journal"),
            Part::MetadataFile => self.data().join("meta.redb"),
            _ => self.bucket.clone(),
        }]);
    }

    fn twin(&mut self, part: Part) -> Embedded {
        let mut twin = Embedded {
            open: Err(String::new()),
            home: TempDir::new().unwrap(),
            bucket: self.bucket.clone(),
        };
        snapshot(&self.data(), &twin.data());
        if part != Part::Bucket {
            self.with_files(part, |shared| {
                twin.with_files(part, |own| {
                    remove(&own[0]);
                    std::os::unix::fs::symlink(&shared[0], &own[0]).unwrap();
                });
            });
        }
        twin
    }

    fn is_replicated(&self, _: Part) -> bool {
        false
    }
}
