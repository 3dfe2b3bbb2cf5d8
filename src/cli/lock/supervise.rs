//! Supervision of a command: ends all its processes when the lock, a signal or the command requires
//! it.
//!
//! Promises: it returns only when no process of the command runs. No process outlives the lock when
//! the end of the lock is foreseeable: SIGTERM comes while a part of the lease is left, SIGKILL just
//! before its end. When another client ends the lock, the command has the grace period, but only until the lease would have
//! expired: then the [watchdog](super::watchdog) kills it.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use rustix::process::Signal;
use tokio::time::sleep;

use super::job::{Change, Job};
use super::signals::{SignalAction, Signals};
use super::watchdog::kill_margin;
use super::{CommandError, LOST, silent};
use crate::{limits, print};
use tetrarch_client::LockGuard;

/// The divisor of the lease's time to live that is left for stopping the command when the lease
/// cannot be renewed.
const LAST_PART: u32 = 5;

/// Runs until all processes of the command have ended. The result determines the exit code of
/// `lock`.
pub(super) async fn run(
    job: &mut Job,
    guard: &LockGuard,
    signals: &mut Signals,
    grace: Duration,
) -> Result<(), CommandError> {
    let notice = grace.saturating_add(kill_margin(guard)).min(guard.ttl() / LAST_PART);
    loop {
        tokio::select! {
            // The lock comes first: after a suspension all of these are ready at once.
            biased;
            () = guard.runs_out(notice) => return lose(job, guard, signals, grace).await,
            change = job.changed() => match change {
                // After a stop of this process, SIGCHLD can arrive before the timer of the lock fires.
                Change::Ended if guard.runs_out(notice).now_or_never().is_some() => {
                    return lose(job, guard, signals, grace).await;
                }
                Change::Ended => {
                    end_the_rest(job, guard, signals, grace).await;
                    break;
                }
                Change::Stopped(signal) => {
                    if !take_stop(job, guard, signal, notice).await {
                        print::error("the command needs the terminal, which is not available; stopping the command");
                        end(job, guard, signals, Signal::TERM, end_of_grace(guard, grace)).await;
                        break;
                    }
                }
            },
            action = signals.next() => match action {
                SignalAction::Pass(signal) => job.signal_command(signal),
                SignalAction::Resize => job.signal(Signal::WINCH),
                SignalAction::Stop => drop(suspend(job, guard, notice).await),
                SignalAction::End(signal) => {
                    end(job, guard, signals, signal, end_of_grace(guard, grace)).await;
                    break;
                }
            },
        }
    }
    match job.code() {
        Some(0) => Ok(()),
        code => Err(silent(code.unwrap_or_default())),
    }
}

/// Handles a stop of the command: because it needs the terminal, by a key, or by a signal from a
/// user, who then continues it. Returns `false` when the command cannot continue.
async fn take_stop(job: &mut Job, guard: &LockGuard, signal: i32, notice: Duration) -> bool {
    let wants_terminal = [Signal::TTIN.as_raw(), Signal::TTOU.as_raw()].contains(&signal);
    if wants_terminal && job.lend_terminal() {
        job.signal(Signal::CONT);
        return true;
    }
    let continues = !(wants_terminal || job.has_terminal()) || suspend(job, guard, notice).await;
    continues || !wants_terminal
}

/// Stops the command and this process until a shell continues them. If the lock has ended by then,
/// the command stays stopped: it has to end before it does anything else. Returns `false` without a
/// shell.
async fn suspend(job: &mut Job, guard: &LockGuard, notice: Duration) -> bool {
    let was_stopped = tokio::select! {
        biased;
        was_stopped = job.suspend() => was_stopped,
        () = guard.runs_out(notice) => true,
    };
    if !was_stopped || guard.is_held() {
        job.resume();
    }
    was_stopped
}

/// Completes after the grace period, or with the end of the lock.
async fn end_of_grace(guard: &LockGuard, grace: Duration) {
    tokio::select! {
        () = sleep(grace) => {}
        _ = guard.lost() => {}
    }
}

/// Ends the command because its lock is lost or about to be lost.
async fn lose(
    job: &mut Job,
    guard: &LockGuard,
    signals: &mut Signals,
    grace: Duration,
) -> Result<(), CommandError> {
    job.signal_possible_processes();
    let text = if guard.is_held() {
        let text = "the lock could not be renewed in time".to_owned();
        print::error(&format!("{text}; stopping the command before the lock expires"));
        end(job, guard, signals, Signal::TERM, end_of_grace(guard, grace)).await;
        text
    } else {
        let lost = guard.lost().now_or_never().map(|lost| lost.to_string());
        let text =
            lost.unwrap_or_else(|| "the lease of the lock has expired or was revoked".to_owned());
        print::error(&format!("{text}; stopping the command"));
        if guard.over_for().is_zero() {
            end(job, guard, signals, Signal::TERM, sleep(grace)).await;
        } else {
            kill(job, guard).await;
        }
        text
    };
    Err(CommandError { code: LOST, text })
}

/// Ends the remaining processes of a command that has ended. They first have a moment to end by
/// themselves.
async fn end_the_rest(job: &mut Job, guard: &LockGuard, signals: &mut Signals, grace: Duration) {
    let ends_by_itself = async {
        job.is_over().await
            || tokio::time::timeout(limits::COMMAND_REST_MAX, job.over()).await.is_ok()
    };
    tokio::select! {
        is_over = ends_by_itself => if is_over { return },
        _ = guard.lost() => {}
        _ = signals.next_end() => {}
    }
    print::note(format!("the command has exited; stopping what it left running ({})", names(job)));
    end(job, guard, signals, Signal::TERM, end_of_grace(guard, grace)).await;
}

/// Asks all processes of the command to end, and kills the remaining ones when `timeout`
/// completes.
async fn end(
    job: &mut Job,
    guard: &LockGuard,
    signals: &mut Signals,
    signal: Signal,
    timeout: impl Future<Output = ()>,
) {
    let asking = async {
        job.ask_to_end(signal).await;
        // What a shell has started in the background ignores SIGINT and SIGQUIT.
        let mut is_rest_asked = signal == Signal::TERM;
        while !job.is_over().await {
            if !is_rest_asked && job.has_ended() {
                job.ask_to_end(Signal::TERM).await;
                is_rest_asked = true;
            }
            tokio::select! {
                again = signals.next_end() => job.ask_to_end(again).await,
                () = sleep(limits::COMMAND_POLL_INTERVAL) => {}
            }
        }
    };
    tokio::select! {
        biased;
        () = asking => {}
        () = timeout => kill(job, guard).await,
    }
}

/// Kills until no process is left: a process may have started another one in between.
async fn kill(job: &mut Job, guard: &LockGuard) {
    let mut note = pin!(sleep(limits::COMMAND_KILL_NOTE_AFTER).fuse());
    loop {
        let is_held = guard.is_held();
        if !is_held {
            job.signal_possible_processes();
        }
        let round = async {
            // This also forgets the groups and sessions that have ended, whose ids may be reused.
            job.ask_to_end(Signal::KILL).await;
            job.is_over().await
        };
        tokio::select! {
            biased;
            is_over = round => if is_over { return },
            _ = guard.lost(), if is_held => continue,
        }
        tokio::select! {
            () = &mut note => {
                let kept = if guard.is_held() { "the lock is kept" } else { "waiting" };
                print::note(format!(
                    "still running: {}; {kept} until they exit. End them, or run `kill -KILL {}` to stop waiting",
                    names(job),
                    std::process::id()
                ));
            }
            () = sleep(limits::COMMAND_POLL_INTERVAL) => {}
        }
    }
}

fn names(job: &Job) -> String {
    let Some(running) = job.running() else {
        return "unknown processes, since `ps` fails".to_owned();
    };
    let pids: Vec<_> = running.iter().map(|pid| pid.as_raw_pid().to_string()).collect();
    format!("process {}", pids.join(", "))
}
