//! A cluster that keeps records in objects: founded by a node that ran alone with them, going on when an owner is lost,
//! and restored as docs/operations/backup.md says.

use std::path::Path;
use std::process::{Command, Output};

use thetis_e2e::driver::Driver;
use thetis_e2e::s3::S3Server;
use thetis_e2e::server::{Server, Stop, free_address, run};
use thetis_e2e::{repository, reproduce};

use crate::cluster::{Writer, await_copies, await_takeover, bootstrap, three};
use crate::profiles::PROFILES;

#[test]
#[ignore = "ci: s3"]
fn no_acknowledged_record_is_lost_with_an_owner() {
    let test = "cluster_objects::no_acknowledged_record_is_lost_with_an_owner";
    reproduce(test);
    let objects = S3Server::start();
    let (meeting, admins) = (free_address(), [free_address(), free_address(), free_address()]);
    let start = |admin: &String, more: &[&str]| {
        // What takes minutes in production takes seconds here.
        let mut flags = vec!["--admin", admin, "--journal-file-bytes", "1MiB"];
        flags.extend(["--upkeep-interval", "500ms", "--objects-linger", "20ms"]);
        flags.extend(more);
        let flags: Vec<String> = flags.into_iter().map(str::to_owned).collect();
        Server::start_with_objects(test, &objects, &flags)
    };
    let Some(mut first) = start(&admins[0], &[]) else { return };
    let mut written = ["WAL_ASYNC_OBJECT", "OBJECT_WAL_SYNC_OBJECT"]
        .map(|profile| Writer::start(first.bootstrap(), profile).finish())
        .into_iter()
        .collect::<Vec<_>>();
    first.stop(Stop::Term);
    first.add_flags(&["--cluster".to_owned(), meeting.clone()]);
    first.start_again();
    let join = |admin| start(admin, &["--join", &meeting]).expect("the first one started");
    let (mut second, third) = (join(&admins[1]), join(&admins[2]));
    await_copies(&admins);

    let all = [&first, &second, &third].map(Server::bootstrap).join(",");
    let writers = PROFILES.map(|profile| Writer::start(&all, profile));
    let pause = || std::thread::sleep(std::time::Duration::from_secs(3));
    pause();
    second.stop(Stop::Kill);
    await_takeover(&admins[0]);
    pause();
    second.start_again();
    await_copies(&admins);
    written.extend(writers.map(Writer::finish));
    for topic in &written {
        topic.check(&third);
    }
    // What the journals gave back and what the next owners serve comes from objects.
    first.stop(Stop::Term);
    for topic in &written {
        topic.check(&second);
    }
}

/// Every topic, group offsets and subscriptions are acknowledged from the bucket.
const PROFILE: &str = "OBJECT_WAL_SYNC_OBJECT";

/// The commands of the steps 2 to 5 under "Restore", without the program's name.
fn documented_steps() -> [String; 4] {
    let page = std::fs::read_to_string(repository().join("docs/operations/backup.md"))
        .expect("the page is as this test knows it");
    let (_, restore) = page.split_once("### Restore").expect("the page is as this test knows it");
    let commands = restore.lines().filter_map(|line| line.trim().strip_prefix("thetis "));
    Vec::from_iter(commands.map(str::to_owned))
        .try_into()
        .expect("the page is as this test knows it")
}

/// Runs a documented `recover` command.
fn recover(step: &str, url: &str, data: &Path) -> Output {
    let words = step.split(' ').skip(1).map(|word| match word {
        "URL" => url,
        "DIR" => data.to_str().expect("it is text"),
        word => word,
    });
    run("recover").args(words).env("THETIS_TOPIC_PROFILE", PROFILE).output().expect("it runs")
}

fn assert_done(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}

/// Starts three nodes with the steps 4 and 5, the first on what `prepare` leaves in its directory. Then runs the clients'
/// part of a round.
fn run_round(test: &str, round: u32, url: &str, prepare: impl Fn(&Path)) -> Option<Vec<Server>> {
    let [.., found, join] = documented_steps();
    let first = free_address();
    let [admins, pulsars, https] = [(); 3].map(|()| [(); 3].map(|()| free_address()));
    let mut nodes = Vec::new();
    for (index, step) in [&found, &join, &join].into_iter().enumerate() {
        let step = step.replace("FIRST:9300", &first).replace("OTHER:9300", &free_address());
        let step = step
            .strip_prefix("serve --data DIR ")
            .expect("the page is as this test knows it")
            .replace("URL", url);
        let mut flags = Vec::from_iter(step.split(' '));
        flags.extend(["--admin", &admins[index], "--pulsar", &pulsars[index]]);
        flags.extend(["--pulsar-http", &https[index], "--topic-profile", PROFILE]);
        flags.extend(["--objects-linger", "10ms", "--upkeep-interval", "1s"]);
        flags.extend(["--access-enforce-acls", "true", "--access-super-users", "User:ANONYMOUS"]);
        nodes.push(Server::start_on(test, |home| {
            if index == 0 {
                prepare(&home.join("data"));
            }
            flags.into_iter().map(str::to_owned).collect()
        })?);
    }
    await_copies(&admins);
    // Now, so that no shard moves under the clients.
    assert_done(
        &run("cluster").args(["balance", "--admin", &admins[0]]).output().expect("it runs"),
    );
    let arguments = [&round.to_string(), nodes[2].bootstrap(), &pulsars[1], &https[1]];
    Driver::python("backup.py", &arguments).finish();
    Some(nodes)
}

#[test]
#[ignore = "ci: slow"]
fn a_cluster_is_restored_from_its_bucket_twice() {
    let test = "cluster_objects::a_cluster_is_restored_from_its_bucket_twice";
    reproduce(test);
    let home = tempfile::tempdir().unwrap();
    let url = format!("file://{}/objects", home.path().display());
    let [look, make, ..] = documented_steps();
    // Dropping a server kills it and deletes its directory.
    let Some(nodes) = run_round(test, 0, &url, |_| {}) else { return };
    drop(nodes);

    let nodes = run_round(test, 1, &url, |data| {
        let looked = recover(&look, &url, data);
        assert_done(&looked);
        let said = String::from_utf8_lossy(&looked.stdout);
        assert!(said.contains("1 acls, 1 credentials") && said.contains("new-0"), "{said}");
        assert_done(&recover(&make, &url, data));
    });
    let data = home.path().join("data");
    let refused = recover(&make, &url, &data);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(1) && said.contains("still writes"), "{refused:?}");
    assert!(!data.exists());
    drop(nodes);

    let force = format!("{make} --force");
    drop(run_round(test, 2, &url, |data| assert_done(&recover(&force, &url, data))));

    // As a cluster of 0.2.0 leaves its bucket.
    std::fs::remove_dir_all(home.path().join("objects/metadata")).unwrap();
    let refused = recover(&make, &url, &data);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(1) && said.contains("0.2.0"), "{refused:?}");
}

#[test]
#[ignore = "ci: slow"]
fn a_cluster_is_restored_from_copies_of_its_directories() {
    let test = "cluster_objects::a_cluster_is_restored_from_copies_of_its_directories";
    reproduce(test);
    let Some((mut nodes, admins)) = three(test) else { return };
    let restart = |nodes: &mut [Server; 3], meanwhile: &dyn Fn(&Path, &Path)| {
        nodes.iter_mut().for_each(|node| node.stop(Stop::Kill));
        for data in nodes.iter().filter_map(Server::data) {
            meanwhile(&data, &data.with_extension("backup"));
        }
        // A node is ready only when a quorum runs.
        std::thread::scope(|scope| {
            for node in nodes {
                scope.spawn(|| node.start_again());
            }
        });
        await_copies(&admins);
    };
    let written = Writer::start(&bootstrap(&nodes), "WAL_ONLY").finish();
    restart(&mut nodes, &|data, backup| {
        assert_done(&Command::new("cp").arg("-a").args([data, backup]).output().unwrap());
    });
    Writer::start(&bootstrap(&nodes), "WAL_ONLY").finish();
    restart(&mut nodes, &|data, backup| {
        std::fs::remove_dir_all(data).unwrap();
        std::fs::rename(backup, data).unwrap();
    });
    written.check(&nodes[1]);
    Writer::start(&bootstrap(&nodes), "WAL_ONLY").finish().check(&nodes[2]);
}
