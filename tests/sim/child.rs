//! Runs one simulation in a separate process.
//!
//! Why it exists: tokio numbers its runtimes and hash tables get their keys per process, so only
//! the first run of a process is reproducible; and a run that hangs or aborts must not end the
//! others.
//!
//! Promises: the parent learns the result whatever happens to the child.

use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use tetrarch_testkit::SEED_VARIABLE;

use super::plan::{Mix, Plan};
use super::run::{Outcome, run};
use super::{dead_nodes, regions, swarm};

const SEED: &str = "TETRARCH_SIM_SEED";
const MIX: &str = "TETRARCH_SIM_MIX";
const FAULTS: &str = "TETRARCH_SIM_FAULTS";
/// The variable that names the file for the trace.
pub const TRACE: &str = "TETRARCH_SIM_TRACE";
const LOG: &str = "TETRARCH_SIM_LOG";
const MARK: &str = "SIM-OUTCOME ";

/// The limit of the processor time of one run. On a busy machine, a run may take much longer.
const RUN_MAX: Duration = Duration::from_secs(300);

/// The interval between two checks of that time.
const CHECK: Duration = Duration::from_secs(1);

/// The limit of consecutive checks at which that time has not grown. A run in virtual time never
/// waits, so such a run is blocked.
const IDLE_CHECKS_MAX: u32 = 120;

/// The specification of a run.
#[derive(Clone, Debug)]
pub struct RunSpec {
    /// The seed.
    pub seed: u64,
    /// The kind of the run.
    pub mix: Mix,
    /// The selected faults of the plan; `None`: all.
    pub faults: Option<Vec<usize>>,
    /// The file for the trace.
    pub trace: Option<String>,
    /// The active planted bug, in a build that has them.
    pub bug: Option<&'static str>,
}

impl RunSpec {
    /// Returns the specification of the whole run of a seed.
    pub fn of(seed: u64) -> Self {
        Self { seed, mix: Mix::Faults, faults: None, trace: None, bug: None }
    }

    /// Returns the specification of a run of a seed, with the kind, faults and trace that variables set.
    pub fn from_env(seed: u64) -> Self {
        let faults = std::env::var(FAULTS).ok().map(|text| numbers(&text));
        let named = |name: String| Mix::ALL.into_iter().find(|mix| mix.name() == name);
        let mix = std::env::var(MIX).map_or(Some(Mix::Faults), named);
        let mix = mix.unwrap_or_else(|| panic!("{MIX} is one of {:?}", Mix::ALL.map(Mix::name)));
        Self { seed, mix, faults, trace: std::env::var(TRACE).ok(), bug: None }
    }

    /// Returns the plan of the run.
    pub fn plan(&self) -> Plan {
        let plan = match self.mix {
            Mix::Faults => Plan::of(self.seed).sometimes_distant().sometimes_in_old_format(),
            Mix::DeadNodes => dead_nodes::draw::plan(self.seed),
            Mix::Swarm => swarm::draw::plan(self.seed),
            Mix::Regions => regions::draw::plan(self.seed),
        };
        match &self.faults {
            Some(numbers) => plan.only(numbers),
            None => plan,
        }
    }

    /// Returns the command that repeats the run.
    pub fn command_line(&self) -> String {
        let faults = self.faults.as_ref().map(|faults| format!(" {FAULTS}={}", listed(faults)));
        let (seed, mix, faults) = (self.seed, self.mix.name(), faults.unwrap_or_default());
        let cargo = crate::cargo_command("sweeps::replay");
        format!("{SEED_VARIABLE}={seed} {MIX}={mix}{faults} {TRACE}=trace.txt {cargo}")
    }
}

/// Returns the specification of the run, if this process is a child.
pub fn spec_from_env() -> Option<RunSpec> {
    std::env::var(SEED).ok()?.parse().ok().map(RunSpec::from_env)
}

fn listed(numbers: &[usize]) -> String {
    numbers.iter().map(usize::to_string).collect::<Vec<_>>().join(",")
}

/// Parses numbers separated by commas.
fn numbers(text: &str) -> Vec<usize> {
    text.split(',').filter_map(|number| number.trim().parse().ok()).collect()
}

/// Prints the logs of the nodes, if `TETRARCH_SIM_LOG` names a level.
pub fn show_logs() {
    if let Ok(level) = std::env::var(LOG) {
        let filter = tracing_subscriber::EnvFilter::new(level);
        tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).without_time().init();
    }
}

/// Executes the run in the child, and prints the result.
pub fn execute(spec: &RunSpec) -> Outcome {
    show_logs();
    let outcome = run(spec.plan(), spec.trace.as_deref());
    println!("\n{MARK}{}", serde_json::to_string(&outcome).unwrap());
    outcome
}

/// Starts a child and waits for its result. `command` is this program with the arguments of a
/// child.
pub fn run_in_child(spec: &RunSpec, mut command: Command, entropy: Option<&Path>) -> Outcome {
    // The specification alone determines the run, whatever variables this process has.
    command.env_remove(FAULTS).env_remove(TRACE);
    command.env(SEED, spec.seed.to_string()).env(MIX, spec.mix.name());
    if let Some(faults) = &spec.faults {
        command.env(FAULTS, listed(faults));
    }
    if let Some(trace) = &spec.trace {
        command.env(TRACE, trace);
    }
    let output = spawn_and_wait(command, spec.seed, spec.bug, entropy);
    if std::env::var_os(LOG).is_some() {
        print!("{}", output.stdout);
    }
    let result =
        output.stdout.lines().find_map(|line| serde_json::from_str(line.strip_prefix(MARK)?).ok());
    result.unwrap_or_else(|| {
        let what = if output.has_hung { "the run hangs" } else { "the run's process ended" };
        let last: Vec<&str> = output.stderr.lines().rev().take(12).collect();
        let last: Vec<&str> = last.into_iter().rev().collect();
        Outcome { violation: Some(format!("{what}: {}", last.join(" | "))), ..Outcome::default() }
    })
}

/// What a child has printed.
pub struct ChildOutput {
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
    /// Whether it was killed at the limit of its processor time, or because it was blocked.
    pub has_hung: bool,
}

/// Runs a command with the entropy of a seed and with a planted bug, and waits for its end.
pub fn spawn_and_wait(
    mut command: Command,
    seed: u64,
    bug: Option<&str>,
    entropy: Option<&Path>,
) -> ChildOutput {
    if let Some(bug) = bug {
        command.env("TETRARCH_PLANTED_BUG", bug);
    }
    if let Some(library) = entropy {
        command.env("LD_PRELOAD", library).env("TETRARCH_SIM_ENTROPY", seed.to_string());
    }
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.expect("this program can be started again");
    let streams = (child.stdout.take(), child.stderr.take());
    let out = std::thread::spawn(move || text(streams.0));
    let err = std::thread::spawn(move || text(streams.1));
    let started = Instant::now();
    let mut next = CHECK;
    let mut has_hung = false;
    let (mut used_before, mut idle_checks) = (Duration::ZERO, 0);
    while child.try_wait().expect("a child can be waited for").is_none() {
        if started.elapsed() > next {
            next = started.elapsed() + CHECK;
            let used = processor_time(child.id()).unwrap_or(started.elapsed());
            idle_checks = if used > used_before { 0 } else { idle_checks + 1 };
            used_before = used;
            if used > RUN_MAX || idle_checks > IDLE_CHECKS_MAX {
                has_hung = true;
                drop(child.kill());
            }
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let stdout = out.join().expect("a reader does not fail");
    let stderr = err.join().expect("a reader does not fail");
    ChildOutput { stdout, stderr, has_hung }
}

/// Returns the processor time of a process, where the system shows it.
fn processor_time(process: u32) -> Option<Duration> {
    let shown = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The name of the program, which may contain anything, ends with the last parenthesis.
    let mut fields = shown.rsplit_once(") ")?.1.split(' ').skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    Some(Duration::from_millis((ticks()? + ticks()?) * 10))
}

fn text(stream: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    if let Some(mut stream) = stream {
        drop(stream.read_to_end(&mut bytes));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
