//! Reads certificates, keys, secrets and the admin file again while the node runs: on request, and when they change on disk. Owns
//! when that happens and what the log says of it. What cannot be used never replaces what is in use.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis::SystemClock;
use thetis_net::tls::Tls;
use thetis_types::clock::Clock as _;
use thetis_types::jobs::{self, Job};
use thetis_types::{Fault, FaultCode, map_of};

use crate::Error;
use crate::supervisor::Tasks;

/// The target of the log lines that report a reload.
pub const TARGET: &str = "reload";

/// The time between two looks at the files. A change is taken once two looks agree, so that a certificate and its key,
/// which are written one after the other, are taken together.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A certificate with less time left is a warning.
const EXPIRING_WITHIN_HOURS: u64 = 14 * 24;

/// All that a node can read again. Clones share it.
#[derive(Clone, Default)]
pub struct Reloads {
    items: Arc<Mutex<Vec<Arc<Mutex<Item>>>>>,
    /// The certificates of the listeners, by file.
    certificates: Arc<Mutex<BTreeMap<String, Vec<Tls>>>>,
    /// Certificates, each with a host that clients are sent to.
    hosts: Arc<Mutex<Vec<(Tls, String)>>>,
}

/// Files that are read together.
struct Item {
    /// What the log calls them.
    name: String,
    /// What it says when they are taken.
    success: String,
    files: Vec<PathBuf>,
    reload: Box<dyn Fn() -> Result<(), Error> + Send>,
    /// How the files were at the last look.
    seen: Vec<Option<Stamp>>,
    /// How they were when they were last taken.
    taken: Vec<Option<Stamp>>,
    /// Why they were refused since, so that it is said once.
    refusal: Option<String>,
}

/// What changes when a file is written, replaced or gets other permissions, or a link to it is turned.
#[derive(Clone, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    bytes: u64,
    changed: (i64, i64),
}

fn stamps(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    let stamp = |path: &PathBuf| {
        let file = path.metadata().ok()?;
        Some(Stamp {
            inode: file.ino(),
            bytes: file.len(),
            changed: (file.ctime(), file.ctime_nsec()),
        })
    };
    files.iter().map(stamp).collect()
}

impl Reloads {
    /// Gives what `read` makes of `files`. Each later time, `replace` gets that value and the new one. Blocks.
    pub(crate) fn watch<T: Clone + Send + 'static>(
        &self,
        name: &str,
        files: &[&Path],
        read: impl Fn() -> Result<T, Error> + Send + 'static,
        replace: impl Fn(&T, T) -> Result<(), Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.add(name, format!("reloaded {name}"), files, read, replace)
    }

    fn add<T: Clone + Send + 'static>(
        &self,
        name: &str,
        success: String,
        files: &[&Path],
        read: impl Fn() -> Result<T, Error> + Send + 'static,
        replace: impl Fn(&T, T) -> Result<(), Error> + Send + 'static,
    ) -> Result<T, Error> {
        let files: Vec<PathBuf> = files.iter().map(|path| path.to_path_buf()).collect();
        // Before they are read, so that no change is missed.
        let seen = stamps(&files);
        let value = read()?;
        // A pipe can be read only once. An optional file may appear later.
        if files.iter().all(|path| path.is_file() || !path.exists()) {
            let in_use = value.clone();
            let reload = Box::new(move || replace(&in_use, read()?));
            let item = Item {
                name: name.to_owned(),
                success,
                files,
                reload,
                taken: seen.clone(),
                seen,
                refusal: None,
            };
            self.items.lock().push(Arc::new(Mutex::new(item)));
        }
        Ok(value)
    }

    /// The same for a file that counts only at the start, so that a change of it does not pass in silence.
    pub(crate) fn watch_fixed<T: Clone + PartialEq + Send + 'static>(
        &self,
        setting: &str,
        file: &Path,
        read: impl Fn() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let compare = |in_use: &T, found| match *in_use == found {
            true => Ok(()),
            false => Err(Error::failed("the file has changed, and that needs a restart")),
        };
        self.add(setting, format!("{setting} is unchanged"), &[file], read, compare)
    }

    /// Has [`Reloads::expiries`] follow a listener's certificate.
    pub(crate) fn note_certificate(&self, file: &Path, tls: Tls) {
        self.certificates.lock().entry(file.display().to_string()).or_default().push(tls);
    }

    /// Has [`Reloads::certificate_faults`] check that a listener's certificate names the host that it advertises.
    pub(crate) fn note_host(&self, tls: Option<&Tls>, host: &str) {
        self.hosts.lock().extend(tls.map(|it| (it.clone(), host.to_owned())));
    }

    /// For each file, when the first certificate expires that is in use from it, in seconds since 1970.
    pub(crate) fn expiries(&self) -> Vec<(String, u64)> {
        let first = |(file, in_use): (&String, &Vec<Tls>)| {
            let seconds = in_use.iter().filter_map(Tls::expiry_seconds).min()?;
            Some((file.clone(), u64::try_from(seconds).unwrap_or(0)))
        };
        let certificates = self.certificates.lock();
        let now = SystemClock::default().wall_ms() / 1000;
        let authorities =
            certificates.values().flatten().filter_map(|it| it.authorities_expiry(now));
        let authorities = authorities.map(|(file, at)| (file, u64::try_from(at).unwrap_or(0)));
        let all = map_of(authorities.chain(certificates.iter().filter_map(first)));
        all.into_iter().collect()
    }

    /// The chains in use that have expired or soon will, by the system's clock, as for TLS itself, and those for another host.
    pub(crate) fn certificate_faults(&self) -> Vec<Fault> {
        let now = u64::try_from(SystemClock::default().wall_ms() / 1000).unwrap_or(0);
        let fault = |(file, expiry): (String, u64)| {
            let (code, state) = match expiry.checked_sub(now).map(|left| left.div_ceil(3_600)) {
                None => (FaultCode::CertificateExpired, "has expired".to_owned()),
                Some(EXPIRING_WITHIN_HOURS..) => return None,
                Some(hours) => {
                    (FaultCode::CertificateExpiring, format!("is valid for only {hours} h more"))
                }
            };
            let what =
                format!("the certificate {file}, or an authority in its chain, {state}; renew it");
            Some(Fault::new(code, file, what))
        };
        let mut faults = Vec::from_iter(self.expiries().into_iter().filter_map(fault));
        for (_, host) in self.hosts.lock().iter().filter(|(tls, host)| !tls.names(host)) {
            let what = format!(
                "clients are sent to {host}, which the listener's certificate does not name, so they refuse it; replace the \
                 certificate, or advertise a name that it has"
            );
            faults.push(Fault::new(FaultCode::UnsafeSetting, host, what));
        }
        faults.dedup_by(|a, b| a.what == b.what);
        faults
    }

    /// Reads everything again, and logs the outcome for each part. Blocks.
    pub fn reload(&self) {
        for item in self.items() {
            let mut item = item.lock();
            item.seen = stamps(&item.files);
            item.refusal = None;
            item.take();
        }
    }

    /// Looks for changes until the node stops.
    pub(crate) fn run(&self, tasks: &mut Tasks) {
        let reloads = self.clone();
        tasks.job(Job::every("reloads", LOOK_EVERY).unawaited(), move || reloads.look());
    }

    fn look(&self) {
        // One that is locked is being reloaded.
        for mut item in self.items().iter().filter_map(|item| item.try_lock()) {
            let found = stamps(&item.files);
            let is_settled = found == item.seen;
            item.seen = found;
            // Refused files are tried at each look: a certificate may become valid.
            if is_settled && item.seen != item.taken {
                item.take();
                item.refusal.iter().for_each(|why| jobs::delayed(&item.name, why));
            }
        }
    }

    fn items(&self) -> Vec<Arc<Mutex<Item>>> {
        self.items.lock().clone()
    }
}

impl Item {
    fn take(&mut self) {
        match (self.reload)() {
            Ok(()) => {
                tracing::info!(target: TARGET, "{}", self.success);
                self.taken.clone_from(&self.seen);
                self.refusal = None;
            }
            Err(error) => {
                let refusal = Some(error.to_string());
                if refusal != self.refusal {
                    tracing::warn!(target: TARGET, hint = error.remedy(), "did not reload {}: {error}", self.name);
                }
                self.refusal = refusal;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_taken_once_it_has_settled_and_a_bad_one_never() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        // As Kubernetes and certbot renew a file.
        let renew = |text: &str| {
            std::fs::write(directory.path().join(text), text).unwrap();
            std::os::unix::fs::symlink(text, directory.path().join("next")).unwrap();
            std::fs::rename(directory.path().join("next"), &link).unwrap();
        };
        renew("1");
        let path = link.clone();
        let read = move || {
            let number = std::fs::read_to_string(&path).unwrap().parse::<u32>();
            number.map(|it| Arc::new(Mutex::new(it))).map_err(|_| Error::failed("no number"))
        };
        let reloads = Reloads::default();
        let number = reloads.watch("the number", &[&link], read, |in_use, found| {
            *in_use.lock() = *found.lock();
            Ok(())
        });
        let number = number.unwrap();
        let after_a_look = || {
            reloads.look();
            *number.lock()
        };
        renew("2");
        assert_eq!([after_a_look(), after_a_look()], [1, 2]);
        renew("x");
        assert_eq!([after_a_look(), after_a_look()], [2, 2]);
        renew("3");
        reloads.reload();
        assert_eq!(*number.lock(), 3);
    }
}
