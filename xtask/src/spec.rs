//! The specification in `spec/`, checked by TLC: small models with each change, larger ones as an experiment. Each rule
//! of the protocol is left out once, and TLC must then find a counterexample.

mod modules;
mod moves;

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use anyhow::{Context as _, Result, bail};

use crate::tools;

const SHARD: &str = "Shard";
/// What TLC ends with when nothing is wrong, and when it found a counterexample: to an invariant, or to what must happen
/// in the end.
const SOUND: i32 = 0;
const BROKEN: [i32; 2] = [12, 13];

/// What there is, and how often each thing happens. The constants of `Shard.tla`.
#[derive(Clone, Copy)]
struct Model {
    nodes: u8,
    /// At the beginning, and after they were replaced.
    copies: (u8, u8),
    records: u8,
    crashes: u8,
    suspicions: u8,
    emptied: u8,
    replacements: u8,
    failures: u8,
    moves: u8,
    /// Whether the shard must be served in the end. Then nodes crash only as long as a quorum is left.
    ends_well: bool,
}

const THREE: Model = Model {
    nodes: 3,
    copies: (3, 3),
    records: 1,
    crashes: 0,
    suspicions: 0,
    emptied: 0,
    replacements: 0,
    failures: 0,
    moves: 0,
    ends_well: false,
};
/// Fewer copies make fewer states. A quorum of two is both.
const TWO: Model = Model { copies: (2, 2), ..THREE };

/// What holds.
const SMALL: [Model; 6] = [
    Model { crashes: 1, moves: 1, ..THREE },
    Model { crashes: 1, suspicions: 1, ..THREE },
    Model { crashes: 1, replacements: 1, copies: (2, 3), ..THREE },
    Model { crashes: 2, emptied: 1, replacements: 1, ..TWO },
    Model { crashes: 1, ends_well: true, ..THREE },
    Model { crashes: 1, failures: 1, ends_well: true, ..TWO },
];

/// The same with more of everything.
const LARGE: [Model; 7] = [
    Model { crashes: 1, suspicions: 1, moves: 1, emptied: 1, ..THREE },
    Model { crashes: 1, suspicions: 1, records: 3, ..THREE },
    Model { crashes: 2, suspicions: 1, records: 2, ..THREE },
    Model { crashes: 2, emptied: 1, replacements: 1, records: 2, ..THREE },
    Model { crashes: 1, suspicions: 1, replacements: 1, copies: (2, 3), ..THREE },
    Model { nodes: 4, crashes: 1, suspicions: 1, replacements: 1, ..THREE },
    Model { crashes: 2, failures: 1, records: 2, ends_well: true, ..THREE },
];

/// The rules by their names in the specification, each with a model in which something breaks without it.
const RULES: [(&str, Model); 16] = [
    ("a fence is durable", Model { crashes: 1, suspicions: 1, ..THREE }),
    ("a fence covers what a copy lacks", Model { suspicions: 1, ..THREE }),
    ("a copy has on disk what it answers", Model { crashes: 1, suspicions: 1, ..THREE }),
    (
        "the epoch of the contents decides first",
        Model { crashes: 1, suspicions: 1, records: 2, ..THREE },
    ),
    ("a new owner brings up a quorum before it serves", Model { crashes: 2, ..THREE }),
    ("without a fence only a copy with everything is named", Model { moves: 1, ..THREE }),
    ("an emptied disk is another copy", Model { nodes: 2, crashes: 2, emptied: 1, ..TWO }),
    ("a restart needs a new epoch", Model { crashes: 2, records: 2, ..THREE }),
    (
        "a failed opening needs a new epoch",
        Model { suspicions: 1, failures: 1, ends_well: true, ..TWO },
    ),
    ("new contents replace the old in one step", Model { nodes: 2, crashes: 2, ..TWO }),
    ("changes apply in order and without gaps", Model { nodes: 2, crashes: 1, records: 2, ..TWO }),
    (
        "new copies are named when a quorum of them has everything",
        Model { crashes: 1, replacements: 1, ..TWO },
    ),
    (
        "while copies are replaced both sets have a say",
        Model { crashes: 1, replacements: 1, ..TWO },
    ),
    (
        "the copies are read after the term has ended",
        Model { crashes: 1, replacements: 1, copies: (2, 3), ..THREE },
    ),
    (
        "the copies record is replaced only as it was read",
        Model { crashes: 1, replacements: 2, ..TWO },
    ),
    ("metadata writes are guarded", Model { crashes: 1, suspicions: 1, replacements: 1, ..TWO }),
];

/// Which of the runs on small models to make.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    All,
    WithoutCounterexamples,
}

/// A run of TLC.
struct Run {
    module: &'static str,
    /// The rule that is left out; empty for none.
    without: &'static str,
    /// TLC's configuration file, which ends with the other constants.
    settings: String,
    /// Whether it has so few states that the start of Java is most of its time.
    is_short: bool,
}

/// Checks the small models and every rule; true when all is as it must be.
pub(crate) fn run(repository: &Path, extent: Extent) -> Result<bool> {
    let mut runs = Vec::from(SMALL.map(|model| model.run("")));
    runs.extend(RULES.map(|(rule, model)| model.run(rule)));
    runs.extend(modules::small());
    runs.extend(moves::small());
    for module in [SHARD, modules::REPAIR, modules::COORDINATOR, modules::IDENTITY, moves::MOVE] {
        let text = fs::read_to_string(repository.join(format!("spec/{module}.tla")))
            .with_context(|| format!("could not read {module}.tla"))?;
        let mut named = text.split("Rule(\"").skip(1).filter_map(|rest| rest.split('"').next());
        let is_left_out =
            |rule: &str| runs.iter().any(|run| run.module == module && run.without == rule);
        if let Some(rule) = named.find(|rule| !is_left_out(rule)) {
            bail!(
                "no model of {module}.tla leaves out the rule {rule:?}: add one in xtask/src/spec*"
            );
        }
    }
    runs.retain(|run| extent == Extent::All || run.without.is_empty());
    check(repository, &runs)
}

/// Checks the large models.
pub(crate) fn run_large(repository: &Path) -> Result<bool> {
    let mut runs = modules::large();
    runs.extend(moves::large());
    runs.extend(LARGE.map(|model| model.run("")));
    check(repository, &runs)
}

/// Runs as many at a time as there are processors.
fn check(repository: &Path, runs: &[Run]) -> Result<bool> {
    tools::tlc(repository)?;
    let (next, is_sound) = (AtomicUsize::new(0), AtomicBool::new(true));
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let Some(run) = runs.get(number) else { break };
            let passed = check_one(repository, number, run);
            let passed = passed.inspect_err(|error| eprintln!("{error:#}")).unwrap_or(false);
            is_sound.fetch_and(passed, Ordering::Relaxed);
        }
    };
    thread::scope(|scope| {
        let threads = thread::available_parallelism().map_or(1, usize::from);
        (0..threads).for_each(|_| drop(scope.spawn(work)));
    });
    Ok(is_sound.into_inner())
}

fn check_one(repository: &Path, number: usize, run: &Run) -> Result<bool> {
    let Run { module, without, .. } = *run;
    let place = repository.join(format!("target/spec/{number}"));
    fs::create_dir_all(&place).with_context(|| format!("could not make {}", place.display()))?;
    let settings = place.join("model.cfg");
    fs::write(
        &settings,
        format!("CHECK_DEADLOCK FALSE\n{}Without = \"{without}\"\n", run.settings),
    )
    .context("could not write a model")?;
    let mut java = tools::tlc_command(repository, &place, run.is_short);
    java.args(["-workers", "1", "-difftrace", "-metadir"]).arg(place.join("states"));
    java.arg("-config").arg(&settings).arg(module);
    let output = java.current_dir(repository.join("spec")).stdin(Stdio::null()).output();
    let output = output.context("could not start java")?;
    let _ = fs::remove_dir_all(&place);
    let said = String::from_utf8_lossy(&output.stdout);
    let code = output.status.code().unwrap_or(-1);
    let passed = if without.is_empty() { code == SOUND } else { BROKEN.contains(&code) };
    let states = said.lines().rev().find_map(|line| {
        let (before, _) = line.split_once(" distinct states found")?;
        before.rsplit(", ").next()
    });
    let what = match (without.is_empty(), passed) {
        (true, true) => "holds".to_owned(),
        (false, true) => format!("breaks without {without:?}"),
        (true, false) => format!("{said}\nTLC ended with {code}: this does not hold"),
        (false, false) => {
            format!("{said}\nTLC ended with {code}: found nothing wrong without {without:?}")
        }
    };
    println!("spec: {module}, {} states: {what}", states.unwrap_or("?"));
    Ok(passed)
}

impl Model {
    fn run(&self, without: &'static str) -> Run {
        Run { module: SHARD, without, settings: self.settings(), is_short: false }
    }

    fn settings(&self) -> String {
        let nodes: Vec<String> = (1..=self.nodes).map(|node| format!("n{node}")).collect();
        let (specification, also) = if self.ends_well {
            ("FairSpec", "PROPERTIES Served Acknowledged")
        } else {
            // Not valid for what must happen in the end.
            ("Spec", "SYMMETRY Symmetry")
        };
        format!(
            "SPECIFICATION {specification}\nINVARIANTS Unchanged Kept\n{also}\nCONSTANTS\n\
             Nodes = {{{}}}\nCopiesFirst = {}\nCopiesMax = {}\nRecordsMax = {}\nCrashes = {}\nSuspicions = {}\n\
             Emptied = {}\nReplacements = {}\nFailures = {}\nMoves = {}\nQuorumAnswers = {}\n",
            nodes.join(", "),
            self.copies.0,
            self.copies.1,
            self.records,
            self.crashes,
            self.suspicions,
            self.emptied,
            self.replacements,
            self.failures,
            self.moves,
            if self.ends_well { "TRUE" } else { "FALSE" },
        )
    }
}
