//! The packages that `cargo xtask package` makes, installed and used in a copy of this machine.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;

use tempfile::TempDir;
use thetis_e2e::machine::run_apart;
use thetis_e2e::{skip, target};

use crate::containers;

/// Functions for the scripts.
const FUNCTIONS: &str = r#"
# Waits until the server with the process id $1 and the output $2 is ready. Fails if it has ended.
await_ready() {
    until grep ready "$2" >/dev/null; do kill -0 "$1"; sleep 0.1; done
}
# Writes and reads a record with a Kafka client.
use_kafka() {
    echo "hello, Kafka" | kcat -P -b localhost:9092 -t greetings
    kcat -C -b localhost:9092 -t greetings -o beginning -e -q | grep "hello, Kafka"
}
# Fails if the command succeeds, which `!` does not.
refuse() {
    if "$@"; then echo "did not fail: $*"; exit 1; fi
}
"#;

/// Installed, used, upgraded and removed. An upgrade keeps the settings; nothing deletes records.
#[test]
#[ignore = "ci: packages, root, kcat, man"]
fn debian_package() {
    let home = shared_directory();
    let notified = UnixDatagram::bind(home.path().join("notify")).expect("a socket can be made");
    std::fs::set_permissions(home.path().join("notify"), PermissionsExt::from_mode(0o777))
        .expect("the socket is ours");
    notified.set_nonblocking(true).expect("a socket can be told so");
    let package = package(".deb");
    let script = format!(
        r#"{FUNCTIONS}
        dpkg --install {package}
        thetis version
        # The package's files may be without manuals, where dpkg is told to leave them out.
        dpkg-deb --fsys-tarfile {package} | tar -xO ./usr/share/man/man1/thetis-topic.1.gz > /tmp/thetis-topic.1.gz
        man --local-file /tmp/thetis-topic.1.gz | grep 'thetis-topic'

        # What the shell does when TAB is pressed after `thetis top`.
        set +u
        source /usr/share/bash-completion/completions/thetis
        COMP_WORDS=(thetis top) COMP_CWORD=1 COMPREPLY=()
        $(complete -p thetis | sed 's/.*-F \([^ ]*\).*/\1/') thetis top thetis
        echo "completed: ${{COMPREPLY[*]}}"
        set -u

        if command -v systemd-analyze; then
            systemd-analyze verify thetis.service 2>&1 | tee /tmp/verified
            refuse grep thetis /tmp/verified
        else
            echo "no systemd"
        fi

        # There is no systemd in the copy: the same command as the same user.
        install --directory --owner=thetis --group=thetis --mode=0750 /var/lib/thetis
        command=$(sed -n 's/^ExecStart=//p' /usr/lib/systemd/system/thetis.service)
        NOTIFY_SOCKET=$PWD/notify setpriv --reuid=thetis --regid=thetis --clear-groups $command > /tmp/out &
        server=$!
        await_ready $server /tmp/out
        use_kafka
        kill $server
        wait $server

        echo '# changed by the administrator' >> /etc/thetis/thetis.toml
        dpkg --install {package}
        grep 'changed by the administrator' /etc/thetis/thetis.toml

        dpkg --remove thetis
        refuse test -e /usr/bin/thetis
        test -e /etc/thetis/thetis.toml
        dpkg --purge thetis
        refuse test -e /etc/thetis
        test -e /var/lib/thetis/meta.redb
        id thetis

        # A purge without records leaves nothing.
        dpkg --install {package}
        rm --recursive /var/lib/thetis
        dpkg --purge thetis
        refuse id thetis
        "#,
        package = package.display(),
    );
    let Some(said) = run_apart(home.path(), &script) else { return };
    assert!(said.contains("completed: topic top\n"), "{said}");
    assert!(said.contains("are kept"), "a purge says what it leaves: {said}");
    if said.contains("no systemd\n") {
        skip("the check of the systemd unit, without systemd");
    }
    let mut message = [0; 64];
    let bytes = notified.recv(&mut message).expect("the server told that it is ready");
    assert_eq!(&message[..bytes], b"READY=1\n");
}

/// The manual's commands under Podman.
#[test]
#[ignore = "ci: packages, root, podman"]
fn container_image() {
    containers::run(&mut containers::with_podman(&["image.py"]));
}

/// A directory that every user may enter.
fn shared_directory() -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755))
        .expect("the directory is ours");
    directory
}

/// The package whose name ends like this.
pub(crate) fn package(end: &str) -> PathBuf {
    let packages = target().join("dist");
    let missing = || format!("no *{end} in {}: run `cargo xtask package`", packages.display());
    let files = std::fs::read_dir(&packages).unwrap_or_else(|_| panic!("{}", missing()));
    let mut paths = files.map(|file| file.expect("a directory can be read").path());
    let found = paths.find(|path| path.to_string_lossy().ends_with(end));
    found.unwrap_or_else(|| panic!("{}", missing()))
}
