//! A cluster that keeps records in objects: founded by a node that ran alone with them, and going on when an owner is
//! lost.

use thetis_e2e::reproduce;
use thetis_e2e::s3::S3Server;
use thetis_e2e::server::{Server, Stop, free_address};

use crate::cluster::{Writer, await_copies, await_takeover};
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
