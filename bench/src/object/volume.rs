//! What a volume costs: how fast it is written, merged and caught up with, how many requests that takes,
//! and that there are none while nothing happens.

use std::collections::VecDeque;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use thetis::{Appending, Stream, Thetis};
use thetis_object::ObjectKey;

use super::{ANSWERS_MS, BARE, ObjectArgs, Place, RECORD_BYTES, read_back};
use crate::content::{Check, Source};
use crate::figures::Watch;
use crate::report::{Bar, Better, Line, Subject};

const MIB: usize = 1 << 20;
const LINGER: Duration = Duration::from_millis(250);
/// An object of the bare loop: as large as the log makes them under load.
const OBJECT_BYTES: usize = 4 * MIB;
/// Rounds of upkeep after which a log that still finds something to do is broken.
const UPKEEP_ROUNDS_MAX: usize = 100;
const STREAM: &str = "volume";
/// Loops side by side, which show what the S3 server can do at all.
const LOOPS: usize = 16;
const MANY: &str = "16 bare loops";

/// What it took to do something with the whole volume.
struct Cost {
    work: String,
    seconds: f64,
    /// Requests that create, those for parts of a large object among them.
    puts: u64,
    gets: u64,
    /// How busy the processors of the machine were, with the S3 server and its proxy.
    busy_percent: f64,
}

/// The time of all processors since the machine started.
struct Ticks {
    all: f64,
    idle: f64,
}

impl Ticks {
    fn now() -> Result<Ticks> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        // User, nice, system, idle, waiting for I/O, two kinds of interrupts, and stolen.
        let ticks = stat.split_whitespace().skip(1).take(8).map(str::parse);
        let ticks = ticks.collect::<Result<Vec<f64>, _>>()?;
        Ok(Ticks { all: ticks.iter().sum(), idle: ticks[3] + ticks[4] })
    }

    fn busy_percent_since(&self, earlier: &Ticks) -> f64 {
        100.0 * (1.0 - (self.idle - earlier.idle) / (self.all - earlier.all).max(1.0))
    }
}

/// A figure of a cost, for a volume of so many bytes.
struct View {
    what: &'static str,
    unit: &'static str,
    better: Better,
    figure: fn(&Cost, f64) -> f64,
}

const GIB: f64 = (1_u64 << 30) as f64;
const VIEWS: [View; 4] = [
    View {
        what: "machine busy",
        unit: "%",
        better: Better::Less,
        figure: |cost, _| cost.busy_percent,
    },
    View {
        what: "rate",
        unit: "MB/s",
        better: Better::More,
        figure: |cost, bytes| bytes / 1e6 / cost.seconds,
    },
    View {
        what: "PUTs",
        unit: "/GiB",
        better: Better::Less,
        figure: |cost, bytes| cost.puts as f64 * GIB / bytes,
    },
    View {
        what: "GETs",
        unit: "/GiB",
        better: Better::Less,
        figure: |cost, bytes| cost.gets as f64 * GIB / bytes,
    },
];

pub(super) fn run(args: &ObjectArgs, place: &Place) -> Result<()> {
    let (mut ours, mut bare, mut many) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..args.rounds {
        ours.extend(log(place, &format!("volume-{round}"), args)?);
        bare.extend(objects(place, &format!("bare-{round}"), args.mib, 1)?);
        many.extend(objects(place, &format!("many-{round}"), args.mib, LOOPS)?);
    }
    let bytes = (args.mib * MIB) as f64;
    for Cost { work, .. } in &ours[..ours.len() / args.rounds.max(1)] {
        for View { what, unit, better, figure } in &VIEWS {
            let rounds = |side: &[Cost]| -> Vec<f64> {
                let costs = side.iter().filter(|cost| cost.work == *work);
                costs.map(|cost| figure(cost, bytes)).collect()
            };
            let name = format!("{work}, {what}");
            let subject = Subject { work: &name, durability: "disk", unit, better: *better };
            let (ours, bare, many) = (rounds(&ours), rounds(&bare), rounds(&many));
            if bare.is_empty() {
                Line::alone(&subject, &ours).print(args.json)?;
            } else {
                Line::beside(&subject, &ours, BARE, &bare, None).print(args.json)?;
                Line::beside(&subject, &ours, MANY, &many, None).print(args.json)?;
            }
        }
    }
    idle(args, place)
}

/// Appends the volume, lets upkeep merge what it finds, and reads it with empty caches.
fn log(place: &Place, prefix: &str, args: &ObjectArgs) -> Result<Vec<Cost>> {
    place.hold_back(0);
    let records = args.mib * MIB / RECORD_BYTES;
    let window = usize::from(args.window_mib) * MIB / RECORD_BYTES;
    let thetis = place.open(prefix, LINGER)?;
    let stream = thetis.stream(STREAM)?;
    let mut costs = vec![
        place.cost(&appending(0), || append(&stream, records, window))?,
        place.cost("upkeep", || keep_up(place, &thetis))?,
    ];
    drop(stream);
    thetis.close()?;
    for answers_ms in ANSWERS_MS {
        place.hold_back(answers_ms);
        let thetis = place.open(prefix, LINGER)?;
        let stream = thetis.stream(STREAM)?;
        costs.push(place.cost(&catch_up(answers_ms), || read_back(&stream, records as u64))?);
        drop(stream);
        thetis.close()?;
    }
    for answers_ms in ANSWERS_MS.into_iter().filter(|ms| *ms > 0) {
        place.hold_back(answers_ms);
        let thetis = place.open(&format!("{prefix}-{answers_ms}"), LINGER)?;
        let stream = thetis.stream(STREAM)?;
        costs.push(place.cost(&appending(answers_ms), || append(&stream, records, window))?);
        drop(stream);
        thetis.close()?;
    }
    Ok(costs)
}

/// Creates the volume as objects and reads them, in so many loops that each take one object after the other.
fn objects(place: &Place, prefix: &str, mib: usize, loops: usize) -> Result<Vec<Cost>> {
    place.hold_back(0);
    let store = place.store(prefix)?;
    let keys = (0..mib * MIB / OBJECT_BYTES).map(|number| ObjectKey::new(number.to_string()));
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    let in_loops = |act: &(dyn Fn(&[ObjectKey]) -> Result<()> + Sync)| {
        thread::scope(|scope| {
            let shares = keys.chunks(keys.len().div_ceil(loops).max(1));
            let threads: Vec<_> = shares.map(|keys| scope.spawn(move || act(keys))).collect();
            threads.into_iter().try_for_each(|it| it.join().expect("a loop does not panic"))
        })
    };
    let create = |keys: &[ObjectKey]| {
        let mut source = Source::new(0, OBJECT_BYTES);
        for key in keys {
            store.create(key, &[Bytes::copy_from_slice(source.next_record())])?;
        }
        Ok(())
    };
    let read = |keys: &[ObjectKey]| {
        let mut check = Check::new(1, OBJECT_BYTES);
        for key in keys {
            check.see(&store.read(key, 0..OBJECT_BYTES as u64)?)?;
        }
        check.finish(&[keys.len() as u64])
    };
    let mut costs = vec![place.cost(&appending(0), || in_loops(&create))?];
    for answers_ms in ANSWERS_MS {
        place.hold_back(answers_ms);
        costs.push(place.cost(&catch_up(answers_ms), || in_loops(&read))?);
    }
    Ok(costs)
}

/// A log with a volume of which nothing is asked, with upkeep every second: its requests.
fn idle(args: &ObjectArgs, place: &Place) -> Result<()> {
    place.hold_back(0);
    let thetis = place.open("volume-0", LINGER)?;
    keep_up(place, &thetis)?;
    let rest = || {
        (0..args.idle_seconds).try_for_each(|_| {
            thread::sleep(Duration::from_secs(1));
            thetis.reclaim().map(drop)
        })
    };
    // An open is a change of the metadata, whose copy goes to the bucket a moment later.
    rest()?;
    let before = place.requests();
    rest()?;
    let requests = place.requests().values().sum::<u64>() - before.values().sum::<u64>();
    thetis.close()?;
    let hourly = requests as f64 * 3600.0 / args.idle_seconds.max(1) as f64;
    let subject =
        Subject { work: "idle, requests", durability: "", unit: "/h", better: Better::Less };
    Line::alone(&subject, &[hourly]).promised(Bar::figure_at_most(0.0)).print(args.json)
}

fn appending(answers_ms: u64) -> String {
    format!("append, S3 at {answers_ms} ms")
}

fn catch_up(answers_ms: u64) -> String {
    format!("catch-up, S3 at {answers_ms} ms")
}

/// Appends as fast as it goes.
fn append(stream: &Stream, records: usize, window: usize) -> Result<()> {
    let mut source = Source::new(0, RECORD_BYTES);
    let mut under_way: VecDeque<Appending> = VecDeque::with_capacity(window);
    for _ in 0..records {
        if under_way.len() == window
            && let Some(oldest) = under_way.pop_front()
        {
            oldest.wait()?;
        }
        under_way.push_back(stream.start_append(source.next_record())?);
    }
    for appending in under_way {
        appending.wait()?;
    }
    Ok(())
}

/// Upkeep until it asks nothing of the store any more.
fn keep_up(place: &Place, thetis: &Thetis) -> Result<()> {
    for _ in 0..UPKEEP_ROUNDS_MAX {
        let before = place.requests();
        thetis.reclaim()?;
        if place.requests() == before {
            return Ok(());
        }
    }
    bail!("after {UPKEEP_ROUNDS_MAX} rounds of upkeep there is still something to do")
}

impl Place {
    /// Does something with the whole volume and tells what it took.
    fn cost(&self, work: &str, act: impl FnOnce() -> Result<()>) -> Result<Cost> {
        let before = self.requests();
        let ticks = Ticks::now()?;
        let watch = Watch::default();
        act()?;
        let seconds = watch.elapsed().as_secs_f64();
        let after = self.requests();
        let count =
            |method: &str| after.get(method).unwrap_or(&0) - before.get(method).unwrap_or(&0);
        Ok(Cost {
            work: work.to_owned(),
            seconds,
            puts: count("PUT") + count("POST"),
            gets: count("GET"),
            busy_percent: Ticks::now()?.busy_percent_since(&ticks),
        })
    }
}
