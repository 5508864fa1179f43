//! Members in processes of their own are killed and started again under a load of conditional writes. A history of
//! all answers shows whether one of them was wrong.

use std::io::{BufRead as _, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use bytes::Bytes;
use tempfile::TempDir;
use thetis_meta::{
    Condition, Key, MetaError, MetaStore, Resolved, Version, Write, WriteOutcome, resolve,
};
use thetis_raft::Member;
use thetis_types::clock::Entropy as _;
use thetis_types::testing::eventually;

use crate::rig::{Random, listener, options};

/// As many as [`Seen`] has places.
const KEYS: u64 = 4;
const WRITERS: u64 = 4;
const KILLS: usize = 4;

/// Which member a process is, as `directory address [others]`.
const ROLE: &str = "THETIS_TEST_MEMBER";

/// Not a test: what the processes below run.
#[test]
#[ignore = "run by a_killed_leader_takes_no_answer_back"]
fn member_process() {
    let role = std::env::var(ROLE).unwrap();
    let mut role = role.split(' ');
    let mut next = || role.next().filter(|word| !word.is_empty());
    let (directory, address) = (next().unwrap(), next().unwrap());
    let options = options(TcpListener::bind(address).unwrap());
    let others: Vec<String> =
        next().map(|all| all.split(',').map(str::to_owned).collect()).unwrap_or_default();
    let directory = Path::new(directory);
    let member = if directory.join("meta.redb").exists() {
        Member::open(directory, options)
    } else if others.is_empty() {
        Member::found(directory, options)
    } else {
        Member::join(directory, options, others)
            .and_then(|member| member.promote(member.status().member).map(|()| member))
    };
    let member = member.unwrap();
    println!("member {}", member.status().member);
    loop {
        thread::park();
    }
}

struct Process {
    child: Child,
    directory: TempDir,
    address: SocketAddr,
    /// As the process said.
    member: String,
}

impl Process {
    fn start(others: &[Process]) -> Process {
        let directory = tempfile::tempdir().unwrap();
        // Free again when the process binds it.
        let address = listener().local_addr().unwrap();
        let known: Vec<String> = others.iter().map(|other| other.address.to_string()).collect();
        let (child, member) = run(directory.path(), address, &known.join(","));
        Process { child, directory, address, member }
    }

    fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    fn restart(&mut self) {
        let (child, member) = run(self.directory.path(), self.address, "");
        assert_eq!(member, self.member, "a member that kept its directory keeps its name");
        self.child = child;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn run(directory: &Path, address: SocketAddr, others: &str) -> (Child, String) {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "kills::member_process", "--ignored", "--nocapture"]);
    // With more threads it reports a slow test after a minute, and ends because nobody reads that.
    command.arg("--test-threads=1");
    command.env(ROLE, format!("{} {address} {others}", directory.display()));
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let said = lines
        .map_while(Result::ok)
        .find_map(|line| line.split_once("member ").map(|(_, member)| member.trim().to_owned()));
    (child, said.expect("the member starts"))
}

/// What one writer saw.
#[derive(Default)]
struct History {
    /// Key, the version it replaced, and the version it got.
    done: Vec<(u64, Option<Version>, Version)>,
    /// Writes of which nobody knows whether they happened.
    unknown: u64,
}

/// For each key, the latest version that any answer has shown. Whoever asks after that must not see an older one.
type Seen = [AtomicU64; 4];

/// Writes until told to stop; counts those that were done.
fn write_until(
    stop: &AtomicBool,
    store: &dyn MetaStore,
    seen: &Seen,
    answered: &AtomicU64,
) -> History {
    let mut history = History::default();
    while !stop.load(Ordering::Relaxed) {
        let number = Random.next_u64() % KEYS;
        let slot = &seen[usize::try_from(number).unwrap()];
        let key = Key::of("counter").number(number);
        let floor = slot.load(Ordering::SeqCst);
        let Ok(held) = store.get(&key) else { continue };
        let version = held.as_ref().map(|held| held.version);
        assert!(version.map_or(0, |it| it.0) >= floor, "a read went back before m{floor}");
        slot.fetch_max(version.map_or(0, |it| it.0), Ordering::SeqCst);
        let count = held.map_or(0, |held| number_of(&held.value));
        let condition = version.map_or(Condition::Absent, Condition::Version);
        let value = Bytes::copy_from_slice(&(count + 1).to_be_bytes());
        let write = Write::put(key, value).only_if(condition).with_token(Random.next_u64());
        let floor = slot.load(Ordering::SeqCst);
        let done = match store.write(write.clone()) {
            Ok(WriteOutcome::Done { version }) => Some(version),
            Ok(WriteOutcome::Lost { current }) => {
                let current = current.map(|current| current.version);
                assert_ne!(current, version, "the condition held, and the write was lost");
                assert!(current.map_or(0, |it| it.0) >= floor, "a write was lost to the past");
                None
            }
            Ok(other) => panic!("no lease was named, got {other:?}"),
            Err(MetaError::Refused(_)) => None,
            Err(MetaError::Unknown { .. }) => match resolve(store, &write) {
                Ok(Resolved::Done { version }) => Some(version),
                _ => {
                    history.unknown += 1;
                    None
                }
            },
        };
        if let Some(done) = done {
            assert!(done.0 > floor, "{done} was given after m{floor} was seen");
            slot.fetch_max(done.0, Ordering::SeqCst);
            history.done.push((number, version, done));
            answered.fetch_add(1, Ordering::Relaxed);
        }
    }
    history
}

fn number_of(value: &[u8]) -> u64 {
    u64::from_be_bytes(value.try_into().expect("counters have eight bytes"))
}

#[test]
fn a_killed_leader_takes_no_answer_back() {
    let mut processes = Vec::new();
    for _ in 0..3 {
        processes.push(Process::start(&processes));
    }
    let members: Vec<String> = processes.iter().map(|it| it.address.to_string()).collect();
    // It has no vote, so it never leads and is never killed.
    let directory = tempfile::tempdir().unwrap();
    let learner = Member::join(directory.path(), options(listener()), members).unwrap();
    let (stop, seen, count) = (AtomicBool::new(false), Seen::default(), AtomicU64::new(0));
    let histories = thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|_| scope.spawn(|| write_until(&stop, &learner, &seen, &count)))
            .collect();
        let some_writes = |what| {
            let before = count.load(Ordering::Relaxed);
            eventually(what, || (count.load(Ordering::Relaxed) >= before + 50).then_some(()));
        };
        for kill in 0..KILLS {
            some_writes("writes");
            let leader = eventually("an answer", || learner.status().leader);
            let leader = processes.iter_mut().find(|it| it.member == leader.to_string());
            let leader = leader.expect("one of ours leads");
            leader.kill();
            if kill % 2 == 0 {
                some_writes("writes without it");
            }
            leader.restart();
        }
        some_writes("writes");
        stop.store(true, Ordering::Relaxed);
        writers.into_iter().map(|it| it.join().unwrap()).collect::<Vec<History>>()
    });
    check(&histories, &learner);
}

/// No version was given twice, none replaced the same one, and what was answered is still there.
fn check(histories: &[History], store: &dyn MetaStore) {
    let unknown: u64 = histories.iter().map(|history| history.unknown).sum();
    let mut done: Vec<_> = histories.iter().flat_map(|history| history.done.clone()).collect();
    done.sort_by_key(|(.., version)| *version);
    assert!(done.windows(2).all(|pair| pair[0].2 < pair[1].2), "a version was given twice");
    let mut replaced: Vec<_> = done.iter().map(|(key, replaced, _)| (*key, *replaced)).collect();
    replaced.sort();
    let count = replaced.len();
    replaced.dedup();
    assert_eq!(replaced.len(), count, "two writes replaced the same version");
    let mut counted = 0;
    for number in 0..KEYS {
        let held = store.get(&Key::of("counter").number(number)).unwrap();
        let last = done.iter().rfind(|(key, ..)| *key == number).map(|it| it.2);
        assert!(held.as_ref().map(|held| held.version) >= last, "an answered write is gone");
        counted += held.map_or(0, |held| number_of(&held.value));
    }
    let sure = done.len() as u64;
    assert!((sure..=sure + unknown).contains(&counted), "{counted} of {sure} and {unknown}");
    println!("{sure} writes, {unknown} of unknown outcome");
}
