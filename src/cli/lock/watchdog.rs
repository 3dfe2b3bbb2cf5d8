//! The watchdog: a second process that ends the command of `tetrarch lock` when `lock` itself cannot.
//!
//! ```text
//!   lock --pipe--> watchdog     the command's processes, and after each renewal the end of the lease
//!
//!   the pipe closes (lock was killed)    SIGTERM, and SIGKILL after the grace period or just before the lease ends
//!   the lease ends (lock is stopped)     SIGKILL
//! ```
//!
//! Promises: the watchdog has a session of its own before the command starts, so no signal to the process group of
//! `lock` or from its terminal reaches it. It ignores the signals that ask for an end. A watchdog that was killed is
//! replaced at once. Relies on [`leftovers`](super::leftovers) to find the processes.

use std::io::{self, Read, Write};
use std::process::{Child, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, getpgrp};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe;
use tokio::signal::unix::{self, SignalKind};

use super::leftovers::{CommandIds, Leftovers};
use super::signals::Signals;
use crate::{limits, print};
use tetrarch_client::{LeaseState, LockGuard};
use tetrarch_runtime::clock::{SystemClock, sleep_until};
use tetrarch_runtime::{Clock, Env, Instant};

/// The argument with which this program runs as a watchdog.
pub(super) const HELPER: &str = "watchdog-of-lock";

const CLOCK: SystemClock = SystemClock::SHARED;

/// The divisor of the lease's time to live that limits [`kill_margin`].
const MARGIN_PART: u32 = 20;

/// Returns how long before the end of the lock the watchdog kills: finding and ending the processes takes time.
pub(super) fn kill_margin(guard: &LockGuard) -> Duration {
    limits::COMMAND_KILL_MARGIN_MAX.min(guard.ttl() / MARGIN_PART)
}

/// All that the watchdog knows. `lock` sends it as a line of JSON after each change.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Orders {
    command: CommandIds,
    grace: Duration,
    /// When the command is killed unless the lease is renewed, by [`CLOCK`].
    deadline_ns: u64,
}

/// The watchdog, as `lock` sees it. Dropping it ends the process without an effect on the command.
#[derive(Debug)]
pub(super) struct Watchdog {
    process: Mutex<Child>,
    orders: Mutex<Orders>,
    /// Tells that a child of `lock` has ended, which may be the watchdog.
    child_signals: tokio::sync::Mutex<unix::Signal>,
}

impl Watchdog {
    /// Starts a watchdog without a command.
    pub(super) fn start(grace: Duration) -> io::Result<Self> {
        let orders = Orders { grace, ..Orders::default() };
        let child_signals = unix::signal(SignalKind::child())?.into();
        Ok(Self { process: Mutex::new(spawn()?), orders: Mutex::new(orders), child_signals })
    }

    /// Names the lock, and the end of its lease as of now.
    pub(super) fn note_lock(&self, guard: &LockGuard, env: &Env) {
        let LeaseState::Live { until } = *guard.states().borrow() else { return };
        // In this order, a pause between the two clocks makes the deadline earlier.
        let now = CLOCK.now();
        let deadline = now + until.since(env.clock.now()).saturating_sub(kill_margin(guard));
        self.change(|orders| {
            guard.lease().clone_into(&mut orders.command.lease);
            orders.deadline_ns = deadline.0;
        });
    }

    /// Names the process group of the command, and its process once that exists.
    pub(super) fn note_command(&self, group: Pid, command: Option<Pid>) {
        self.change(|orders| {
            orders.command.group = group.as_raw_pid();
            orders.command.pid = command.map_or(0, Pid::as_raw_pid);
        });
    }

    /// Passes each renewal on, and replaces a watchdog that has ended.
    pub(super) async fn follow(&self, guard: &LockGuard, env: &Env) -> ! {
        let mut states = guard.states();
        let mut child_signals = self.child_signals.lock().await;
        loop {
            self.note_lock(guard, env);
            // A new watchdog that fails at once ends as a child too, so only a renewal tries again then.
            let is_running = matches!(self.process.lock().try_wait(), Ok(None));
            tokio::select! {
                Ok(()) = states.changed() => {}
                Some(()) = child_signals.recv(), if is_running => {}
                else => std::future::pending().await,
            }
        }
    }

    fn change(&self, change: impl FnOnce(&mut Orders)) {
        let (mut process, mut orders) = (self.process.lock(), self.orders.lock());
        change(&mut orders);
        if send(&mut process, &orders).is_ok() {
            return;
        }
        kill(&mut process);
        let replaced = spawn().and_then(|next| {
            *process = next;
            send(&mut process, &orders)
        });
        if let Err(error) = replaced {
            print::note(format!(
                "warning: the watchdog has ended, and no other starts ({error}); trying again at the next renewal"
            ));
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        kill(self.process.get_mut());
    }
}

/// Starts the process, and waits until it has left the session of this one.
fn spawn() -> io::Result<Child> {
    let mut program = super::this_program();
    let mut process = program.arg(HELPER).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let ready = process.stdout.take().expect("it is piped").read_exact(&mut [0]);
    ready.inspect_err(|_| kill(&mut process))?;
    // A watchdog that is stopped must not block the renewals.
    rustix::io::ioctl_fionbio(process.stdin.as_ref().expect("it is piped"), true)?;
    Ok(process)
}

/// Writes one line, which is short enough to arrive whole or not at all.
fn send(process: &mut Child, orders: &Orders) -> io::Result<()> {
    let line = serde_json::to_string(orders)? + "\n";
    process.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(line.as_bytes())
}

fn kill(process: &mut Child) {
    // If its exit status was read already, its id may be another process's.
    if matches!(process.try_wait(), Ok(None)) && process.kill().is_ok() {
        process.wait().ok();
    }
}

/// Runs as the watchdog.
pub(super) fn run() -> io::Result<()> {
    let group_of_lock = getpgrp();
    let session_of_lock = nix::unistd::getsid(None)?.as_raw();
    rustix::process::setsid()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let _ignored_signals = Signals::listen()?;
        let input = std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned()?;
        let input = pipe::Receiver::from_owned_fd(input)?;
        io::stdout().write_all(b"\n")?;
        if let Some(orders) = last_orders(input).await {
            let leftovers = Leftovers::new(&orders.command, group_of_lock, session_of_lock);
            end(leftovers, Instant(orders.deadline_ns).min(CLOCK.now() + orders.grace)).await;
        }
        Ok(())
    })
}

/// Follows the orders until `lock` has died or its lease has ended.
async fn last_orders(input: pipe::Receiver) -> Option<Orders> {
    let mut lines = BufReader::new(input).lines();
    let mut orders: Option<Orders> = None;
    loop {
        let deadline = Instant(orders.as_ref().map_or(u64::MAX, |last| last.deadline_ns));
        let line = tokio::select! {
            biased;
            line = lines.next_line() => line,
            () = sleep_until(&CLOCK, deadline) => return orders,
        };
        // Only the death of `lock` causes an error or a part of a line.
        let Some(next) = line.ok().flatten().and_then(|line| serde_json::from_str(&line).ok())
        else {
            return orders;
        };
        orders = Some(next);
    }
}

/// Asks the processes to end if there is time for that, and kills those that run at `kill_at`.
async fn end(mut leftovers: Leftovers, kill_at: Instant) {
    let asking = async {
        leftovers.refresh().await;
        leftovers.signal(Signal::TERM);
        leftovers.signal(Signal::CONT);
        while !leftovers.are_over() {
            tokio::time::sleep(limits::COMMAND_POLL_INTERVAL).await;
            leftovers.refresh().await;
        }
    };
    tokio::select! {
        biased;
        () = sleep_until(&CLOCK, kill_at) => {}
        () = asking => return,
    }
    // A list can be slow, and killed processes would no longer show their children.
    leftovers.signal(Signal::STOP);
    let give_up_at = CLOCK.now() + limits::COMMAND_KILL_NOTE_AFTER;
    loop {
        leftovers.refresh().await;
        leftovers.signal(Signal::KILL);
        if leftovers.are_over() || CLOCK.now() > give_up_at {
            return;
        }
        tokio::time::sleep(limits::COMMAND_POLL_INTERVAL).await;
    }
}
