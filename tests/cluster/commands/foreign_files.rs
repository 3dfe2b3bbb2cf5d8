//! No command changes a file that is not its own, whatever path it is given.
//!
//! The definition of the command line says which arguments take a path. Each of them gets:
//!
//! 1. A new path. The command must create files there or name it in an error, which shows that it gets that far.
//! 2. A foreign file.
//! 3. The directory of a stopped node.
//! 4. A directory with a stopped cluster, and with foreign files under all names that the first run has created. An
//!    entry for which the command refuses the directory is taken away, and the command runs again.

mod files;
mod lines;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use futures_util::{StreamExt, stream};
use rustix::process::Signal;
use tetrarch_testkit::process::Process;
use tetrarch_testkit::server::log_to;

use self::files::{Snapshot, copy_tree, list, plant};
use self::lines::{Subject, Until, subjects};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::node::binary;
use crate::support::ports;
use crate::support::wait::{GIVE_UP_AFTER, poll_at_most};

/// The arguments that are tried at a time.
const CONCURRENT_SUBJECTS: usize = 4;

/// Names that a first run does not show: those of temporary files, of later steps, and of older releases.
const OTHER_NAMES: &[&str] = &[
    "notes.txt",
    "identity.new",
    "state.clean.tmp",
    "report.json",
    "report.json.new",
    "report.html",
    "report.html.new",
    "node-1.log",
    "secure/ca.pem",
    "nodes/1/node-1/notes.txt",
    "etcd/member/notes.txt",
];

/// What programs add to the name of a file, for a temporary or an older one.
const SUFFIXES: [&str; 5] = ["part", "new", "tmp", "html.new", "bak"];

/// What a founder prints in place of running, for as long as its backup location is a file.
const UNUSABLE_LOCATION: &str = "creates no cluster before it can use the backup location";

/// The runs of one argument.
struct Trial<'a> {
    subject: &'a Subject,
    /// The address of the cluster.
    address: &'a str,
    /// The files that a command finds in its working directory.
    inputs: &'a Path,
    root: tempfile::TempDir,
    port: u16,
}

/// What a run has shown.
struct Run {
    output: String,
    has_failed: bool,
    /// The entries that it has created at the path, relative to the directory above it.
    created: BTreeSet<PathBuf>,
}

impl Trial<'_> {
    async fn check(&self) -> Result<(), String> {
        let created = self.on_new_path().await?;

        let file = self.path("file");
        plant(&file);
        self.run(&file, &Snapshot::around(&file)).await?;

        if !self.subject.uses_node_directory() {
            let node = self.path("node");
            copy_tree(&self.inputs.join("stopped"), &node);
            self.run(&node, &Snapshot::around(&node)).await?;
        }
        self.on_foreign_directory(&created).await
    }

    /// Returns a path that has a parent directory of its own.
    fn path(&self, case: &str) -> PathBuf {
        let parent = self.root.path().join(case);
        fs::create_dir(&parent).unwrap();
        parent.join("given")
    }

    /// Returns the files and directories that the command creates below a new path.
    async fn on_new_path(&self) -> Result<BTreeSet<PathBuf>, String> {
        let path = self.path("new");
        for suffix in SUFFIXES {
            plant(&path.with_extension(suffix));
        }
        let run = self.run(&path, &Snapshot::around(&path)).await?;
        let mut created = list(&path);
        for entry in &run.created {
            created.extend(entry.strip_prefix("given").ok().map(Path::to_owned));
        }
        created.remove(Path::new(""));
        let has_written = path.is_file() || (!created.is_empty() && !run.has_failed);
        let is_named = run.output.contains(path.to_str().unwrap());
        if !has_written && !is_named && !self.subject.ignores_path() {
            return Err(format!("it does not get as far as its path:\n{}", run.output));
        }
        Ok(created)
    }

    async fn on_foreign_directory(&self, created: &BTreeSet<PathBuf>) -> Result<(), String> {
        let directory = self.path("directory");
        copy_tree(&self.inputs.join("stopped"), &directory.join("node-1"));
        for name in created {
            let is_directory = created.iter().any(|other| other.parent() == Some(name));
            if is_directory {
                plant(&directory.join(name).join("notes.txt"));
            } else if name.components().count() == 1 {
                plant(&directory.join(name));
            }
        }
        for name in OTHER_NAMES {
            plant(&directory.join(name));
        }
        let mut foreign = Snapshot::around(&directory);
        loop {
            let run = self.run(&directory, &foreign).await?;
            if !run.has_failed {
                return Ok(());
            }
            // A refusal that names no entry may be due to any name of the first run.
            let own_names = created.iter().filter(|name| name.components().count() == 1);
            let mut suspects = named_entry(&directory, &run.output)
                .into_iter()
                .chain(own_names.map(|name| directory.join(name)));
            let Some(entry) = suspects.find(|entry| foreign.forget(entry)) else { return Ok(()) };
            fs::remove_dir_all(&entry).or_else(|_| fs::remove_file(&entry)).unwrap();
        }
    }

    /// Runs the command on a path, and fails if a foreign file at the path or beside it has changed.
    async fn run(&self, path: &Path, foreign: &Snapshot) -> Result<Run, String> {
        let parent = path.parent().unwrap();
        let working = tempfile::tempdir_in(self.root.path()).unwrap();
        copy_tree(self.inputs, working.path());
        for words in self.subject.preparations(path, self.address) {
            // It may refuse the path too.
            self.execute(&words, Until::Exit, working.path(), parent).await?;
        }
        let words = self.subject.words(path, working.path(), self.address, self.port);
        let run = self.execute(&words, self.subject.until, working.path(), parent).await?;
        foreign.check().map_err(|change| format!("{change}:\n{}", run.output))?;
        Ok(run)
    }

    async fn execute(
        &self,
        words: &[String],
        until: Until,
        working: &Path,
        watched: &Path,
    ) -> Result<Run, String> {
        let before = list(watched);
        let log = tempfile::NamedTempFile::new_in(self.root.path()).unwrap();
        let output = || String::from_utf8_lossy(&fs::read(log.path()).unwrap()).into_owned();
        let mut command = binary();
        command.args(words).current_dir(working);
        log_to(&mut command, log.path()).unwrap();
        let mut process = Process::start(command).await.unwrap();
        let mut created = BTreeSet::new();
        let ended = poll_at_most(GIVE_UP_AFTER, async || {
            let status = process.ended();
            created.extend(list(watched).difference(&before).cloned());
            let is_far_enough = match until {
                Until::Exit => false,
                Until::Prints(text) => {
                    output().contains(text) || output().contains(UNUSABLE_LOCATION)
                }
                Until::NodeRuns => created.iter().any(|entry| entry.ends_with("identity")),
            };
            if status.is_some() || is_far_enough { Ok(status) } else { Err(output()) }
        });
        let status = ended.await.map_err(|output| format!("it does not end:\n{output}"))?;
        if status.is_none() {
            process.signal(Signal::TERM);
            process.gone(GIVE_UP_AFTER).await.ok_or("it ignores SIGTERM")?;
            created.extend(list(watched).difference(&before).cloned());
        }
        let has_failed = status.is_some_and(|status| !status.success());
        Ok(Run { output: output(), has_failed, created })
    }
}

/// Returns an entry of a directory that a message names.
fn named_entry(directory: &Path, message: &str) -> Option<PathBuf> {
    let words: Vec<&str> = message.split([' ', '\n', ':', ';', ',']).collect();
    let mut entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.find(|entry| {
        let quoted = format!("`{}`", entry.file_name().unwrap().display());
        words.iter().any(|word| *word == quoted || Path::new(word).starts_with(entry))
    })
}

/// Starts the cluster that the commands use, and writes the files that their lines name.
async fn set_up(inputs: &Path) -> Cluster {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    let url = cluster.url(1);
    for line in [
        "ns create notes --mode eventual --type lww",
        "kv put --ns notes key value",
        "ns create etcd --layout etcd",
        "auth set-user ann --no-roles",
    ] {
        let words: Vec<&str> = line.split(' ').chain(["--endpoint", &url]).collect();
        let ran = tetrarch(&words).await;
        assert!(ran.success, "{line}: {}", ran.stderr);
    }
    cluster.terminate(1).await;
    let mut copy = std::process::Command::new("cp");
    copy.arg("-R").arg(&cluster.node(1).data_dir).arg(inputs.join("stopped"));
    assert!(copy.status().unwrap().success());
    cluster.restart(1);
    lines::write_inputs(inputs).await;
    cluster.wait_ready(1).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_changes_foreign_files() {
    let inputs = tempfile::tempdir().unwrap();
    let cluster = set_up(inputs.path()).await;
    let address = cluster.node(1).address();
    let check = async |subject: Subject| {
        let trial = Trial {
            subject: &subject,
            address: &address,
            inputs: inputs.path(),
            root: tempfile::tempdir().unwrap(),
            port: ports::consecutive(2),
        };
        let started = std::time::Instant::now();
        let failure = trial.check().await.err();
        println!("{}: {:.1?}", subject.name(), started.elapsed());
        failure.map(|failure| format!("`{}`: {failure}", subject.name()))
    };
    let mut others = subjects();
    // The benchmarks take longest, so they begin.
    others.reverse();
    // After `auth require`, the cluster would refuse the other commands.
    let last: Vec<Subject> =
        others.extract_if(.., |subject| subject.command == "auth require").collect();
    let mut failures = Vec::new();
    for subjects in [others, last] {
        let checks = stream::iter(subjects).map(&check).buffer_unordered(CONCURRENT_SUBJECTS);
        failures.extend(checks.collect::<Vec<_>>().await.into_iter().flatten());
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// The other test stops these benchmarks long before they write their results.
#[tokio::test]
async fn a_benchmark_refuses_a_foreign_report_before_it_measures() {
    for (line, name) in [
        ("bench scale --no-etcd --nodes=1 --rounds=1 --duration=1s", "scale.html"),
        ("bench compare --quick --modes=lww --workloads=cart --rtt-ms=0", "report.html"),
        ("bench compare --quick --modes=lww --workloads=cart --rtt-ms=0", "report.json"),
    ] {
        let out = tempfile::tempdir().unwrap();
        let report = out.path().join(name);
        plant(&report);
        let foreign = Snapshot::around(&report);
        let words: Vec<&str> =
            line.split(' ').chain(["--out", out.path().to_str().unwrap()]).collect();
        let ran = tetrarch(&words).await;
        foreign.check().unwrap();
        assert!(!ran.success && ran.stdout.is_empty() && ran.stderr.contains(name), "{ran:?}");
        assert_eq!(list(out.path()).len(), 1);
    }
}
