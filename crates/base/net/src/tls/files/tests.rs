//! Files as `openssl` makes them and people join them.

use std::process::Command;
use std::sync::LazyLock;

use tempfile::TempDir;

use super::*;

const SCRIPT: &str = r#"
new="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
echo basicConstraints=CA:TRUE > ca.ext
echo basicConstraints=CA:FALSE > leaf.ext
openssl req -x509 $new -subj /CN=root -keyout root.key -out root.pem
openssl req $new -subj /CN=inter -keyout inter.key -out inter.csr
openssl x509 -req -in inter.csr -CA root.pem -CAkey root.key -set_serial 1 -extfile ca.ext -out inter.pem
openssl req $new -subj /CN=leaf -keyout leaf.key -out leaf.csr
openssl x509 -req -in leaf.csr -CA inter.pem -CAkey inter.key -set_serial 2 -extfile leaf.ext -out leaf.pem
cat leaf.pem inter.pem root.pem > chain.pem
cat root.pem inter.pem leaf.pem > reversed.pem
cat leaf.pem root.pem leaf.key inter.pem > both.pem
for part in leaf inter root; do
  { printf '\357\273\277'; cat $part.pem; } >> marked.pem
  printf %s "$(cat $part.pem)" >> glued.pem
  openssl x509 -in $part.pem -outform DER >> chain.der
done
openssl pkey -in leaf.key -outform DER -out key.der
openssl ec -in leaf.key -out sec1.key
openssl pkey -in leaf.key -aes128 -passout pass:1234 -out encrypted.key
openssl ec -in leaf.key -aes128 -passout pass:1234 -out old-encrypted.key
openssl pkcs8 -topk8 -in leaf.key -passout pass:1234 -outform DER -out encrypted.der
openssl pkcs12 -export -in leaf.pem -inkey leaf.key -passout pass: -out both.p12
openssl crl2pkcs7 -nocrl -certfile chain.pem -outform DER -out chain.p7b
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -subj /CN=x -keyout 521.key -out 521.pem
openssl req -x509 -newkey rsa:1024 -nodes -subj /CN=x -keyout 1024.key -out 1024.pem
printf '\376\355\376\355\0\0\0\2' > store.jks
"#;

/// The files of the script, by name. They are kept in memory, because a static directory would never be removed.
static MADE: LazyLock<Vec<(std::ffi::OsString, Vec<u8>)>> = LazyLock::new(|| {
    let directory = tempfile::tempdir().unwrap();
    let made = Command::new("sh").args(["-ec", SCRIPT]).current_dir(&directory).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let entries = std::fs::read_dir(&directory).unwrap().map(Result::unwrap);
    entries.map(|it| (it.file_name(), std::fs::read(it.path()).unwrap())).collect()
});

fn files() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, bytes) in MADE.iter() {
        std::fs::write(directory.path().join(name), bytes).unwrap();
    }
    directory
}

fn chain(
    files: &TempDir,
    certificate: &str,
    key: &str,
) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = identity(&files.path().join(certificate), &files.path().join(key));
    found.map(|it| it.cert).map_err(|error| error.to_string())
}

#[test]
fn every_form_gives_the_whole_chain_in_order() {
    let files = files();
    let expected = authorities(&files.path().join("chain.pem")).unwrap();
    assert_eq!(expected.len(), 3);
    for (certificate, key) in [
        ("chain.pem", "sec1.key"),
        ("reversed.pem", "leaf.key"),
        ("both.pem", "both.pem"),
        ("marked.pem", "leaf.key"),
        ("glued.pem", "leaf.key"),
        ("chain.der", "key.der"),
    ] {
        assert_eq!(chain(&files, certificate, key).unwrap(), expected, "{certificate}");
    }
}

#[test]
fn a_file_that_cannot_be_used_is_refused_by_its_cause() {
    let files = files();
    for (certificate, key, cause) in [
        ("leaf.key", "leaf.pem", "swap them"),
        ("leaf.pem", "root.key", "belongs to another certificate"),
        ("chain.pem", "inter.key", "that of the authority"),
        ("leaf.pem", "encrypted.key", "openssl pkey -in"),
        ("leaf.pem", "old-encrypted.key", "openssl pkey -in"),
        ("leaf.pem", "encrypted.der", "openssl pkey -in"),
        ("both.p12", "both.p12", "openssl pkcs12 -in"),
        ("store.jks", "store.jks", "keytool"),
        ("chain.p7b", "leaf.key", "openssl pkcs7"),
        ("leaf.csr", "leaf.key", "certificate request"),
        ("521.pem", "521.key", "a P-521 key"),
        ("1024.pem", "1024.key", "RSA key that is too short"),
    ] {
        let error = chain(&files, certificate, key).unwrap_err();
        assert!(error.contains(cause), "{certificate}, {key}: {error}");
    }
    let error = authorities(&files.path().join("521.pem")).unwrap_err().to_string();
    assert!(error.contains("an authority with a P-521 key"), "{error}");
}

#[test]
fn a_certificate_of_version_1_is_refused_with_the_remedy() {
    let files = files();
    // Only some releases of OpenSSL make such. The field says 2 for version 3.
    let mut der = chain(&files, "leaf.pem", "leaf.key").unwrap()[0].to_vec();
    let version = der.windows(5).position(|field| field == b"\xA0\x03\x02\x01\x02").unwrap();
    der[version + 4] = 0;
    std::fs::write(files.path().join("old.der"), der).unwrap();
    let error = chain(&files, "old.der", "leaf.key").unwrap_err();
    assert!(error.contains("version 1") && error.contains("-extfile"), "{error}");
}

#[test]
fn a_certificate_is_valid_only_between_its_dates() {
    let own = chain(&files(), "leaf.pem", "leaf.key").unwrap().remove(0);
    let from_ms = seconds(&parse(&own).unwrap().not_before) * 1000;
    assert_eq!(lapse(&own, from_ms), None);
    assert!(lapse(&own, from_ms - 1000).unwrap().contains("not valid before"));
    assert!(lapse(&own, from_ms * 2).unwrap().contains("expired"));
}
