//! A command that runs under a lock ends, with all processes that it has started, before another
//! client gets the lock.
//!
//! The test checks the processes themselves: none of them may run when the process of the lock has
//! ended by itself, or when the next holder starts.

use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tempfile::TempDir;
use tetrarch::client::{Client, ClientOptions};
use tetrarch::runtime::Env;

use tetrarch_testkit::{Capability, require_capability};

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::node::binary;
use crate::support::wait::wait_until;

/// Three workers that a signal to the script alone does not reach, or not even one to its process group:
/// one in the background, one whose parent has ended, and one in a group of its own, as `timeout` and
/// shells with job control make them. Each writes its process id down.
const SCRIPT: &str = r#"
    worker='echo $$ >> pids; exec sleep 1000'
    sh -c "$worker" &
    (sh -c "$worker" &)
    timeout 1000 sh -c "$worker" &
    echo $TETRARCH_LOCK_LEASE > lease
"#;

/// The last command of the script, after its workers were started.
const WAIT: &str = "wait";

struct Locked {
    dir: TempDir,
    child: tokio::process::Child,
}

impl Locked {
    /// Runs the script under the lock, and waits until its workers run.
    async fn start(cluster: &Cluster, then: &str, flags: &[&str]) -> Self {
        let script = format!("{SCRIPT}{then}");
        Self::run(cluster, flags, &["sh", "-c", &script], 3).await
    }

    /// Runs a command under the lock, and waits until this many workers run.
    async fn run(cluster: &Cluster, flags: &[&str], run: &[&str], workers: usize) -> Self {
        Self::run_below(&[], cluster, flags, run, workers).await
    }

    /// The same, with a command that `exec`s `tetrarch lock`.
    async fn run_below(
        wrapper: &[&str],
        cluster: &Cluster,
        flags: &[&str],
        run: &[&str],
        workers: usize,
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        // Test processes in the background may have SIGINT and SIGQUIT ignored.
        let mut command = Command::new("env");
        command
            .arg("--default-signal")
            .args(wrapper)
            .arg(binary().get_program())
            .args(["lock", "job", "--endpoint", &cluster.url(1), "--wait", "60s"])
            .args(flags)
            .arg("--")
            .args(run)
            .current_dir(dir.path())
            .stdin(Stdio::null());
        let child = tokio::process::Command::from(command).kill_on_drop(true).spawn().unwrap();
        let locked = Self { dir, child };
        wait_until("the workers run", async || match locked.workers().len() {
            count if count == workers => Ok(()),
            count => Err(format!("{count} of {workers}")),
        })
        .await;
        locked
    }

    fn workers(&self) -> Vec<u32> {
        pids_in(&self.dir.path().join("pids"))
    }

    fn signal(&self, signal: Signal) {
        kill_process(pid(self.child.id().unwrap()), signal).unwrap();
    }

    /// Waits until the process of the lock has ended; no worker may run any more.
    async fn end(mut self, how: &str) -> ExitStatus {
        let status = self.child.wait().await.unwrap();
        let left: Vec<u32> = self.workers().into_iter().filter(|pid| runs(*pid)).collect();
        assert!(left.is_empty(), "{left:?} still run after the lock ended by {how} with {status}");
        status
    }
}

/// Returns the process ids in a file, one a line.
fn pids_in(file: &Path) -> Vec<u32> {
    let pids = std::fs::read_to_string(file).unwrap_or_default();
    pids.lines().filter_map(|line| line.parse().ok()).collect()
}

fn pid(id: u32) -> Pid {
    Pid::from_raw(i32::try_from(id).unwrap()).unwrap()
}

/// Returns whether a process runs; one that only has an exit code left does not.
fn runs(pid: u32) -> bool {
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat"));
    stat.is_ok_and(|stat| !stat.rsplit(") ").next().unwrap().starts_with('Z'))
}

#[tokio::test(flavor = "multi_thread")]
async fn command_ends_with_its_lock() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    for signal in [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM] {
        let locked = Locked::start(&cluster, WAIT, &[]).await;
        locked.signal(signal);
        let status = locked.end(&format!("{signal:?}")).await;
        assert_eq!(status.code(), Some(128 + signal.as_raw()), "{signal:?}");
    }
    // A signal at the end could meet a worker that has not noted its process id yet.
    let leave = "until [ \"$(cat pids | wc -l)\" = 3 ]; do sleep 0.02; done; exit 7";
    let locked = Locked::start(&cluster, leave, &[]).await;
    assert_eq!(locked.end("the end of its command").await.code(), Some(7));

    let locked = Locked::start(&cluster, WAIT, &[]).await;
    let lease = wait_until("the command has noted its lease", async || {
        let text = std::fs::read_to_string(locked.dir.path().join("lease")).unwrap_or_default();
        if text.ends_with('\n') { Ok(text) } else { Err("not yet".to_owned()) }
    })
    .await;
    let revoked = tetrarch(&["lease", "revoke", lease.trim(), "--endpoint", &cluster.url(1)]).await;
    assert!(revoked.success, "{}", revoked.stderr);
    assert_eq!(locked.end("the loss of its lease").await.code(), Some(70));
}

#[tokio::test(flavor = "multi_thread")]
async fn command_ends_when_its_lock_is_gone_but_not_its_lease() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let at = cluster.url(1);
    let flags = ["--ns", "jobs", "--ttl", "4s"];
    let options = ClientOptions {
        endpoints: vec![at.clone()],
        timeout: Duration::from_secs(30),
        pinned: false,
    };
    let client = Client::new(options, &Env::system()).unwrap();
    assert!(tetrarch(&["ns", "create", "jobs", "--endpoint", &at]).await.success);
    let locked = Locked::start(&cluster, WAIT, &flags).await;
    let holder = client.lock_state("jobs", "job").await.unwrap().holder.unwrap();
    client.release_lock("jobs", "job", holder.token).await.unwrap();
    assert_eq!(locked.end("a release by another client").await.code(), Some(70));

    let locked = Locked::start(&cluster, WAIT, &flags).await;
    assert!(tetrarch(&["ns", "delete", "jobs", "--yes", "--endpoint", &at]).await.success);
    assert_eq!(locked.end("the end of its namespace").await.code(), Some(70));
}

#[tokio::test(flavor = "multi_thread")]
async fn command_is_killed_after_the_grace_period() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let stubborn = "trap '' TERM INT HUP; touch deaf; while :; do sleep 1000; done";
    let locked = Locked::start(&cluster, stubborn, &["--grace", "200ms"]).await;
    wait_until("the command ignores signals", async || {
        let is_deaf = locked.dir.path().join("deaf").exists();
        if is_deaf { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
    locked.signal(Signal::TERM);
    assert_eq!(locked.end("SIGTERM").await.code(), Some(128 + Signal::KILL.as_raw()));
}

/// Starts further workers that ignore SIGTERM: an orphan in a group of its own, one in a session of its own, and the
/// script itself. Also starts a daemon.
const STUBBORN: &str = r#"
    trap 'touch asked' TERM
    (setsid sh -c 'echo $$ > daemon; exec sleep 1000' &)
    worker="trap '' TERM; $worker"
    (timeout 1000 sh -c "$worker" &)
    setsid sh -c "$worker" &
    until [ -s daemon ]; do sleep 0.02; done
    echo $$ >> pids
    while :; do sleep 1; done
"#;

/// Starts [`STUBBORN`] under a lock whose process leads a process group.
async fn start_stubborn(cluster: &Cluster) -> Locked {
    let script = format!("{SCRIPT}{STUBBORN}");
    let flags = ["--ttl", "4s", "--grace", "60s"];
    Locked::run_below(&["setsid"], cluster, &flags, &["sh", "-c", &script], 6).await
}

/// Takes the lock after a command that [`start_stubborn`] has started. Only its daemon may still run.
async fn assert_next_holder_is_alone(cluster: &Cluster, locked: &Locked) {
    let next = ["lock", "job", "--endpoint", &cluster.url(1), "--wait", "60s", "--", "true"];
    let next = tetrarch(&next).await;
    let left: Vec<u32> = locked.workers().into_iter().filter(|pid| runs(*pid)).collect();
    let daemon = pids_in(&locked.dir.path().join("daemon"))[0];
    let does_daemon_run = runs(daemon);
    for process in left.iter().chain([&daemon]) {
        kill_process(pid(*process), Signal::KILL).ok();
    }
    assert!(next.success, "{}", next.stderr);
    assert!(left.is_empty(), "{left:?} run beside the next holder");
    assert!(does_daemon_run);
}

/// Returns the watchdog of a lock's process.
fn watchdog_of(locked: &Locked) -> Option<u32> {
    let parent = format!("PPid:\t{}\n", locked.child.id().unwrap());
    let text = |process, file| {
        std::fs::read_to_string(format!("/proc/{process}/{file}")).unwrap_or_default()
    };
    let entries = std::fs::read_dir("/proc").unwrap();
    let mut processes =
        entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
    processes.find(|process| {
        text(*process, "status").contains(&parent) && text(*process, "cmdline").contains("watchdog")
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn command_ends_before_its_lock_after_sigkill() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let locked = start_stubborn(&cluster).await;
    kill_process_group(pid(locked.child.id().unwrap()), Signal::KILL).unwrap();
    assert_next_holder_is_alone(&cluster, &locked).await;
    assert!(locked.dir.path().join("asked").exists(), "SIGTERM comes first");
}

#[tokio::test(flavor = "multi_thread")]
async fn command_ends_before_its_lock_after_sigstop() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let locked = start_stubborn(&cluster).await;
    locked.signal(Signal::STOP);
    assert_next_holder_is_alone(&cluster, &locked).await;
    locked.signal(Signal::CONT);
    assert_eq!(locked.end("SIGSTOP").await.code(), Some(70));
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_watchdog_is_replaced() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let locked = start_stubborn(&cluster).await;
    let first = watchdog_of(&locked).unwrap();
    kill_process(pid(first), Signal::KILL).unwrap();
    wait_until("another watchdog runs", async || {
        watchdog_of(&locked).filter(|next| *next != first).ok_or("not yet".to_owned())
    })
    .await;
    // This key outlasts the lease as it was when the watchdog started, so only renewals keep the command running.
    let url = cluster.url(1);
    assert!(
        tetrarch(&["kv", "put", "timer", "x", "--ttl", "4s", "--endpoint", &url]).await.success
    );
    wait_until("a key with the lock's TTL has expired", async || {
        let answer = cluster.api.get(&url, b"timer").await.unwrap();
        if answer.is_missing_key() { Ok(()) } else { Err(answer.text()) }
    })
    .await;
    assert!(locked.workers().into_iter().all(runs));
    locked.signal(Signal::KILL);
    assert_next_holder_is_alone(&cluster, &locked).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_of_lock_and_watch_keep_the_umask() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    for words in ["lock job", "kv watch config/ --count 1"] {
        let script = format!("umask 027; exec \"$0\" {words} --endpoint \"$1\" -- sh -c umask");
        let mut command = tokio::process::Command::new("sh");
        command.args(["-c", &script]).arg(binary().get_program()).arg(cluster.url(1));
        let output = command.stdin(Stdio::null()).output().await.unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "0027\n", "{words}: {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn command_in_its_own_session_keeps_the_lock() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    // `setsid` forks, and does not wait, when it leads its process group.
    let worker = "echo $$ >> pids; until [ -e go ]; do sleep 0.02; done; exit 7";
    let locked = Locked::run(&cluster, &[], &["setsid", "sh", "-c", worker], 1).await;
    std::fs::write(locked.dir.path().join("go"), "").unwrap();
    assert_eq!(locked.end("the end of its command").await.code(), Some(7));

    // A signal ends the parents first: the workers then have no parent that belongs to the command.
    let worker = "(sh -c 'echo $$ >> pids; exec sleep 1000' &); echo $$ >> pids; exec sleep 1000";
    let script = format!("setsid sh -c \"{}\"; exit 7", worker.replace('$', "\\$"));
    let locked = Locked::run(&cluster, &[], &["sh", "-c", &script], 2).await;
    locked.signal(Signal::TERM);
    let status = locked.end("SIGTERM").await;
    assert_eq!(status.code(), Some(128 + Signal::TERM.as_raw()));
}

#[tokio::test(flavor = "multi_thread")]
async fn older_processes_are_not_signalled() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let dir = tempfile::tempdir().unwrap();
    // `exec` makes a background job of the shell a child of the lock's process, and also the
    // processes that this job leaves behind.
    let script = r#"
        (until [ -e locked ]; do sleep 0.02; done
         sh -c 'sleep 1000 & echo $! >> others'; exec sleep 1000) &
        echo $! >> others
        exec "$0" lock job --endpoint "$1" -- sh -c '
            touch locked; until [ $(wc -l < others) = 2 ]; do sleep 0.02; done; exit 7'
    "#;
    let mut command = tokio::process::Command::new("sh");
    command.args(["-c", script]).arg(binary().get_program()).arg(cluster.url(1));
    let status = command.current_dir(dir.path()).stdin(Stdio::null()).status().await.unwrap();
    let others = pids_in(&dir.path().join("others"));
    let running: Vec<bool> = others.iter().map(|other| runs(*other)).collect();
    for other in others {
        kill_process(pid(other), Signal::KILL).ok();
    }
    assert_eq!((status.code(), running), (Some(7), vec![true, true]));
}

#[tokio::test(flavor = "multi_thread")]
async fn signal_reaches_only_the_command() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let script = r"
        trap 'touch go' USR1 USR2
        sh -c 'echo $$ >> pids; until [ -e go ]; do sleep 0.02; done; exit 7' &
        wait $!
        code=$?
        # The trap has interrupted the first one.
        [ $code -gt 128 ] && { wait $!; code=$?; }
        exit $code
    ";
    for signal in [Signal::USR1, Signal::USR2] {
        let locked = Locked::run(&cluster, &[], &["sh", "-c", script], 1).await;
        locked.signal(signal);
        assert_eq!(locked.end("the end of its command").await.code(), Some(7), "{signal:?}");
    }
}

/// Hides the processes in `/proc`, as on macOS, from all but `ps`, which fails while the file `broken` exists. The
/// session of its own has no orphans of other tests.
const WITHOUT_PROC: [&str; 6] = [
    "setsid",
    "unshare",
    "--mount",
    "sh",
    "-ec",
    r#"
    cat > ps <<END
#!/bin/sh
[ -e slow ] && sleep 1
echo >> lists
[ -e broken ] && echo >> failures && exit 1
[ -e hung ] && exec sleep 1000
exec unshare --mount sh -c 'mount -n --rbind real /proc && exec "\$@"' - $(command -v ps) "\$@"
END
    chmod +x ps && mkdir real && mount --rbind /proc real && mount -t tmpfs none /proc
    mkdir /proc/self && ln -s "$0" /proc/self/exe
    trap '' HUP
    PATH=$PWD:$PATH exec "$0" "$@"
    "#,
];

/// Waits until `tetrarch lock` has tried to list the processes five times, which it does only while it keeps the lock.
async fn is_kept_while_ps_fails(locked: &Locked) {
    let file = |name| locked.dir.path().join(name);
    std::fs::write(file("broken"), "").unwrap();
    std::fs::write(file("go"), "").unwrap();
    wait_until("ps has failed five times", async || {
        assert!(runs(locked.child.id().unwrap()), "the lock has ended");
        let failures = std::fs::read(file("failures")).unwrap_or_default().len();
        if failures >= 5 { Ok(()) } else { Err(format!("{failures} times")) }
    })
    .await;
    std::fs::remove_file(file("broken")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn command_ends_with_its_lock_without_proc() {
    let Some(()) = require_capability(Capability::SysAdmin) else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let run = async |script: &str, workers| {
        Locked::run_below(&WITHOUT_PROC, &cluster, &[], &["sh", "-c", script], workers).await
    };
    // SIGHUP is ignored, as under `nohup`.
    let locked = run(&format!("{SCRIPT}{WAIT}"), 3).await;
    locked.signal(Signal::HUP);
    locked.signal(Signal::TERM);
    assert_eq!(locked.end("SIGTERM").await.code(), Some(128 + Signal::TERM.as_raw()));

    // An orphan in a group of its own, which was never seen with its parent.
    let orphan = "until [ -e go ]; do sleep 0.02; done
        (timeout 1000 sh -c 'echo $$ >> pids; exec sleep 2' &)
        until [ -s pids ]; do sleep 0.02; done; exit 7";
    let locked = run(&format!("echo $$ > started; {orphan}"), 0).await;
    wait_until("the command runs", async || {
        pids_in(&locked.dir.path().join("started")).pop().ok_or("not yet".to_owned())
    })
    .await;
    is_kept_while_ps_fails(&locked).await;
    assert_eq!(locked.end("the end of its command").await.code(), Some(7));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for a program that hangs"]
async fn command_ends_with_a_lost_lock_while_ps_fails_or_hangs() {
    let Some(()) = require_capability(Capability::SysAdmin) else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let script = format!("trap '' TERM; {SCRIPT}{WAIT}");
    let lose = async |fault| {
        let (flags, command) = (["--grace", "200ms"], ["sh", "-c", &script]);
        let locked = Locked::run_below(&WITHOUT_PROC, &cluster, &flags, &command, 3).await;
        let file = |name| locked.dir.path().join(name);
        let lists = || std::fs::read(file("lists")).unwrap().len();
        let before = lists();
        wait_until("a list has all workers, and the next one has begun", async || {
            if lists() >= before + 2 { Ok(()) } else { Err("not yet".to_owned()) }
        })
        .await;
        std::fs::write(file(fault), "").unwrap();
        let lease = std::fs::read_to_string(file("lease")).unwrap();
        let revoke = ["lease", "revoke", lease.trim(), "--endpoint", &cluster.url(1)];
        assert!(tetrarch(&revoke).await.success);
        wait_until("the workers have ended", async || {
            let left: Vec<u32> = locked.workers().into_iter().filter(|pid| runs(*pid)).collect();
            if left.is_empty() { Ok(()) } else { Err(format!("{left:?} run while ps is {fault}")) }
        })
        .await;
        std::fs::remove_file(file(fault)).unwrap();
        assert_eq!(locked.end("the loss of its lease").await.code(), Some(70));
    };
    tokio::join!(lose("broken"), lose("hung"));
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_ps_still_finds_the_newest_processes() {
    let Some(()) = require_capability(Capability::SysAdmin) else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    // The worker starts after the first list, in a session of its own.
    let script = "until [ $(wc -l < lists) -ge 2 ]; do sleep 0.02; done; touch slow; sleep 0.5
        setsid sh -c 'echo $$ >> pids; exec sleep 1000' & wait";
    for grace in ["200ms", "60s"] {
        let (flags, command) = (["--grace", grace], ["sh", "-c", script]);
        let locked = Locked::run_below(&WITHOUT_PROC, &cluster, &flags, &command, 1).await;
        locked.signal(Signal::TERM);
        assert!(!locked.end("SIGTERM").await.success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_watchdog_is_replaced_before_the_next_renewal() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let locked = Locked::start(&cluster, WAIT, &["--ttl", "1h"]).await;
    let first = watchdog_of(&locked).unwrap();
    kill_process(pid(first), Signal::KILL).unwrap();
    wait_until("another watchdog runs", async || {
        watchdog_of(&locked).filter(|next| *next != first).ok_or("not yet".to_owned())
    })
    .await;
    locked.signal(Signal::TERM);
    locked.end("SIGTERM").await;
}
