//! What an operator can find out: where a record lives, and whether what is stored is whole.

use std::path::PathBuf;

use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::s3::{ACCESS_KEY, BUCKET, S3Server, SECRET_KEY};
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::code;

/// Runs the program as an operator does; its exit code, and each line of JSON that it prints.
fn thetis(act: &str, arguments: &[&str]) -> (Option<i32>, Vec<serde_json::Value>, String) {
    let mut command = run(act);
    command.args(arguments).arg("--json");
    command.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
    let output = command.output().expect("the program can be run");
    let stdout = String::from_utf8(output.stdout).expect("it prints text");
    let lines = stdout.lines().map(|line| serde_json::from_str(line).expect("a line of JSON"));
    (output.status.code(), lines.collect(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Produces batches of two records to a fresh topic of one partition.
fn produce(server: &Server, topic: &str, profile: &str, batches: usize) {
    let mut connection = server.connect();
    connection.create_topic(topic, 1, &[("thetis.profile", profile)]);
    let record = || Record { timestamp: batch::now_ms(), key: None, value: Some(vec![b'x'; 500]) };
    for _ in 0..batches {
        let bytes = batch::encode(&[record(), record()], Codec::None, Producer::ANONYMOUS);
        let produced = connection.produce(topic, 0, &bytes).expect("Produce is answered");
        assert_eq!(produced.code, code::NONE);
    }
}

fn start(objects: &S3Server) -> Server {
    Server::builder().listen(&[Admin]).objects(objects).flags(["--objects-linger=20ms"]).start()
}

/// The file in which the S3 server keeps the object of this name.
fn object_file(objects: &S3Server, name: &str) -> PathBuf {
    objects.data().join(BUCKET).join("e2e").join(name)
}

#[test]
#[ignore = "ci: s3"]
fn a_record_is_explained_wherever_it_lives() {
    let objects = S3Server::start();
    let mut server = start(&objects);
    let explain = |record: &str| thetis("explain", &[record, "--admin", server.admin()]);
    produce(&server, "near", "WAL_ONLY", 3);
    produce(&server, "far", "OBJECT_WAL_SYNC_OBJECT", 3);
    produce(&server, "both", "WAL_SYNC_OBJECT", 3);

    let (exit, found, _) = explain("near/0@3");
    assert_eq!(exit, Some(0));
    let near = &found[0];
    assert_eq!(
        (&near["profile"], &near["segment"]["home"]),
        (&"WAL_ONLY".into(), &"journal".into())
    );
    assert_eq!((&near["entry"]["start"], &near["entry"]["end"]), (&2.into(), &4.into()));
    assert_eq!(near["entry"]["version"], 2);
    let form = &near["forms"][0];
    let journal = server.data().expect("ours").join("journal");
    assert!(journal.join(form["place"].as_str().expect("a name")).exists(), "{form}");

    let (_, found, _) = explain("far@5");
    let form = &found[0]["forms"][0];
    assert_eq!((&form["engine"], &form["state"]), (&"object".into(), &"read".into()), "{form}");
    assert!(object_file(&objects, form["place"].as_str().expect("a name")).exists(), "{form}");

    let forms = eventually("the record has two forms", || {
        let (_, found, _) = explain("both@5");
        let forms = found[0]["forms"].as_array().expect("a list").clone();
        (forms.len() == 2).then_some(forms)
    });
    let states = forms.iter().map(|form| (form["engine"].as_str(), form["state"].as_str()));
    let expected = [(Some("journal"), Some("read")), (Some("object"), Some("spare"))];
    assert_eq!(states.collect::<Vec<_>>(), expected);

    for (record, why) in [
        ("near@6", "ends before offset 6"),
        ("near/1@0", "no partition 1"),
        ("nowhere@0", "no topic \"nowhere\""),
    ] {
        let (exit, found, stderr) = explain(record);
        assert_eq!((exit, found.len()), (Some(1), 0));
        assert!(stderr.contains(why), "{stderr}");
    }
    server.stop(Stop::Term);
}

#[test]
#[ignore = "ci: s3"]
fn a_flipped_byte_and_a_lost_object_are_found_and_named() {
    let objects = S3Server::start();
    let mut server = start(&objects);
    produce(&server, "far", "OBJECT_WAL_SYNC_OBJECT", 3);
    let form = |record: &str| {
        let (_, found, _) = thetis("explain", &[record, "--admin", server.admin()]);
        let form = &found[0]["forms"][0];
        let name = form["place"].as_str().expect("a name").to_owned();
        (name, form["at"].as_u64().expect("a number"))
    };
    let ((flipped, at), (lost, _)) = (form("far@0"), form("far@4"));
    let data = server.data().expect("ours").display().to_string();
    let url = objects.url("e2e");
    let verify = || thetis("verify", &["--data", &data, "--objects", &url]);

    let (exit, _, stderr) = verify();
    assert_eq!(exit, Some(1), "a running node has the metadata");
    assert!(stderr.contains("stop the node"), "{stderr}");
    server.stop(Stop::Term);
    let (exit, found, _) = verify();
    assert_eq!(exit, Some(0), "{found:?}");
    assert_eq!(found[0]["objects"]["slices"], 3, "{found:?}");

    let path = object_file(&objects, &flipped);
    let mut bytes = std::fs::read(&path).expect("the object is a file");
    bytes[usize::try_from(at).expect("small") + 300] ^= 1;
    std::fs::write(&path, bytes).expect("the file can be written");
    std::fs::remove_file(object_file(&objects, &lost)).expect("the file can be removed");
    let (exit, found, _) = verify();
    assert_eq!(exit, Some(3), "{found:?}");
    let place = |line: &serde_json::Value| {
        (line["kind"].clone(), line["file"].clone(), line["start"].clone(), line["end"].clone())
    };
    let expected = [
        ("damage".into(), flipped.into(), 0.into(), 2.into()),
        ("gap".into(), lost.into(), 4.into(), 6.into()),
    ];
    assert_eq!(found.iter().take(2).map(place).collect::<Vec<_>>(), expected);
    assert_eq!((found.len(), &found[2]["sound"]), (3, &false.into()));

    let (exit, slices, _) = thetis("inspect", &[&path.display().to_string()]);
    assert_eq!((exit, slices.len()), (Some(3), 1));
    assert_ne!(slices[0]["flaws"], serde_json::json!([]));
}
