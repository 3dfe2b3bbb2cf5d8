//! `tetrarch lock NAME -- COMMAND…`: runs a command while holding a lock.
//!
//! ```text
//!   signals of this process --+
//!   the lease runs out -------+--> SIGTERM to all processes of the command, then SIGKILL
//!   the command ends ---------+--> when none of its processes runs: release the lock
//!   this process is killed or stopped --> the watchdog ends the command before the lease does
//! ```
//!
//! Promises: the command never starts without the lock. The lock is never released before all
//! processes that the command started have ended, except daemons that it leaves behind, each in a
//! session of its own. Processes older than the command are not affected. When the lock cannot be
//! renewed, the command gets SIGTERM before the lock is lost, and SIGKILL when it is lost. The exit
//! code is that of the command; 128 plus the signal's number when a signal ended it; 70 when the
//! lock was lost; 75 when it could not be acquired; otherwise as for every other command.
//!
//! Relies on: [`job`] for the processes, [`supervise`] and [`watchdog`] for ending them.

mod job;
mod leftovers;
mod processes;
pub(super) mod signals;
mod supervise;
pub(super) mod terminal;
mod watchdog;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::Args;
use rustix::process::{Signal, kill_current_process_group};
use serde_json::json;

use self::job::Job;
use self::processes::Processes;
use self::signals::Signals;
use self::watchdog::Watchdog;
use super::key::NamespaceArgs;
use super::{CommandError, print};
use tetrarch_client::{Client, LockGuard, LockOptions};
use tetrarch_runtime::Env;

/// The lock was lost while the command ran (`EX_SOFTWARE` is the closest match).
const LOST: u8 = 70;
/// Another client holds the lock (`EX_TEMPFAIL`).
const BUSY: u8 = 75;

/// The environment variable with the lease of the lock.
const LEASE_VARIABLE: &str = "TETRARCH_LOCK_LEASE";

#[derive(Debug, Args)]
pub(super) struct LockArgs {
    #[command(flatten)]
    namespace: NamespaceArgs,
    /// How long the lock stays held if this process dies.
    #[arg(long, default_value = "10s", value_parser = super::duration)]
    ttl: Duration,
    /// How long to wait for the lock; without it the command fails at once if the lock is held.
    #[arg(long, value_parser = super::duration)]
    wait: Option<Duration>,
    /// The holder's name, shown to other users [default: this process and machine].
    #[arg(long)]
    owner: Option<String>,
    /// How long the command may take to exit before it is killed; less if the lock expires sooner.
    #[arg(long, default_value = "5s", value_parser = super::duration)]
    grace: Duration,
    /// Only shows the holder of the lock.
    #[arg(long, conflicts_with_all = ["command", "wait", "owner"])]
    get: bool,
    /// The name of the lock.
    name: String,
    /// The command to run, with TETRARCH_LOCK_NAME, TETRARCH_LOCK_TOKEN and TETRARCH_LOCK_LEASE in
    /// its environment.
    #[arg(last = true, required_unless_present = "get")]
    command: Vec<String>,
}

pub(super) async fn run(args: LockArgs, env: &Env) -> Result<(), CommandError> {
    let client = args.namespace.connection.client(env)?;
    if args.get {
        return show(&client, &args).await;
    }
    let program = args.command.first().map_or("", String::as_str);
    if !program_exists(program) {
        return Err(CommandError::usage(format!("there is no command \"{program}\" to run")));
    }
    let no_signals =
        |error: std::io::Error| CommandError::failed(format!("cannot listen for signals: {error}"));
    let mut signals = Signals::listen().map_err(no_signals)?;
    let watchdog = Watchdog::start(args.grace).map_err(|error| {
        CommandError::failed(format!(
            "cannot start the process that ends the command if this one is killed: {error}. Check the limit of \
             processes, and that /proc is mounted"
        ))
    })?;
    let guard = match acquire(&client, &args, &mut signals).await? {
        Ok(guard) => guard,
        // The exit code is the same as if the signal had ended this process.
        Err(signal) => return Err(silent(128 + signal.as_raw())),
    };
    signals.listen_for_stops().map_err(no_signals)?;
    let (ended, is_interrupted) = match start(&args, &guard, &watchdog, env).await {
        Ok(mut job) => {
            let ended = tokio::select! {
                never = watchdog.follow(&guard, env) => match never {},
                ended = supervise::run(&mut job, &guard, &mut signals, args.grace) => ended,
            };
            (ended, job.was_interrupted_alone())
        }
        Err(error) => (Err(error), false),
    };
    drop(watchdog);
    let was_held = guard.is_held();
    let released = tokio::select! {
        released = guard.release() => released.map_err(|error| error.to_string()),
        _ = signals.next_end() => Err("interrupted".to_owned()),
    };
    if let Err(error) = released
        && was_held
    {
        print::note(format!("the lock could not be released ({error}); it expires with its lease"));
    }
    if is_interrupted {
        // A calling script expects to receive Ctrl-C too.
        kill_current_process_group(Signal::INT).ok();
    }
    ended.map_err(|error| match error.code {
        // The message was already printed when it happened; programs read the last line.
        LOST if !args.namespace.json => silent(LOST.into()),
        _ => error,
    })
}

/// Acquires the lock, waiting in its queue if necessary, unless a signal ends the wait.
async fn acquire(
    client: &Client,
    args: &LockArgs,
    signals: &mut Signals,
) -> Result<Result<LockGuard, Signal>, CommandError> {
    let options = LockOptions {
        ttl: args.ttl,
        wait: args.wait.unwrap_or_default(),
        owner: Some(args.owner.clone().unwrap_or_else(this_process)),
    };
    let mut ended_by = None;
    let signal = async { ended_by = Some(signals.next_end().await) };
    let guard = client.lock_unless(&args.namespace.ns, &args.name, &options, signal).await;
    match (guard, ended_by) {
        (_, Some(signal)) => Ok(Err(signal)),
        (Ok(guard), None) => Ok(Ok(guard)),
        (Err(error), None) if error.is_lock_held() => {
            let text = format!("{error}; give for example --wait 30s to wait for it");
            Err(CommandError { code: BUSY, text })
        }
        (Err(error), None) => Err(CommandError::write(&error)),
    }
}

/// The default name of a holder.
fn this_process() -> String {
    let host = tetrarch_runtime::machine::host_name().unwrap_or_default();
    format!("process {} on {host}", std::process::id())
}

/// Returns a command that runs this program. Linux finds it even after an upgrade has replaced its file.
fn this_program() -> Command {
    let in_proc = Some(PathBuf::from("/proc/self/exe")).filter(|path| path.exists());
    let path = in_proc.or_else(|| std::env::current_exe().ok());
    Command::new(path.or_else(|| std::env::args_os().next().map(PathBuf::from)).unwrap_or_default())
}

/// Runs this program as one of the further processes of `lock`, if it was started as one. These are no commands of
/// clap, which would suggest and complete them even if they were hidden.
pub(super) fn run_as_helper() -> Option<Result<(), CommandError>> {
    let mut words = std::env::args_os().skip(1);
    match words.next()?.to_str()? {
        terminal::HELPER => Some(terminal::give_to(words.next()?.to_str()?.parse().ok()?)),
        watchdog::HELPER => Some(watchdog::run().map_err(|error| {
            CommandError::failed(format!("the watchdog of `tetrarch lock` has failed: {error}"))
        })),
        _ => None,
    }
}

/// Whether the program exists, checked first so that a typing error makes no client wait for the
/// lock.
fn program_exists(program: &str) -> bool {
    if program.contains('/') {
        return std::path::Path::new(program).is_file();
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

async fn start(
    args: &LockArgs,
    guard: &LockGuard,
    watchdog: &Watchdog,
    env: &Env,
) -> Result<Job, CommandError> {
    let (program, rest) = args.command.split_first().unwrap_or((&args.name, &[]));
    let mut command = Command::new(program);
    command
        .args(rest)
        .env("TETRARCH_LOCK_NAME", &args.name)
        .env("TETRARCH_LOCK_TOKEN", guard.token().to_string())
        .env(LEASE_VARIABLE, guard.lease());
    let failed = |why| CommandError::failed(format!("\"{program}\" cannot be started: {why}"));
    let before = Processes::read().await.map_err(|error| {
        failed(format!(
            "its processes could not be supervised without /proc, and `ps` fails: {error}. Mount /proc or install `ps`"
        ))
    })?;
    if !guard.is_held() {
        let text = "the lock was lost before the command started".to_owned();
        print::error(&text);
        return Err(CommandError { code: LOST, text });
    }
    watchdog.note_lock(guard, env);
    Job::start(command, &before, watchdog).map_err(|error| failed(error.to_string()))
}

/// An exit with the code of another program, which has already printed its error.
fn silent(code: i32) -> CommandError {
    CommandError { code: u8::try_from(code).unwrap_or(CommandError::FAILED), text: String::new() }
}

async fn show(client: &Client, args: &LockArgs) -> Result<(), CommandError> {
    let view = client.lock_state(&args.namespace.ns, &args.name).await;
    let view = view.map_err(|error| CommandError::read(&error))?;
    if args.namespace.json {
        print::json(&json!(view));
        return Ok(());
    }
    print::line(match &view.holder {
        Some(holder) => format!(
            "held by \"{}\" with token {} (lease {}), {} waiting",
            holder.owner, holder.token, holder.lease, view.waiting
        ),
        None => "free".to_owned(),
    });
    Ok(())
}
