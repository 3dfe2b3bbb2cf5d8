//! The command that runs under a lock, with all processes that it has started.
//!
//! Promises: the command has a process group of its own without being its leader, so that `setsid`
//! runs a program in place. Processes that it started are found even after they left that group or
//! lost their parent. The command's exit status stays unread until the job is dropped, so that its
//! process id is not reused before. While the processes cannot be listed, the job does not count as
//! over, and signals go to those of the last list.

use std::io;
use std::ops::RangeInclusive;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, getpgid, getpgrp, getpid,
    kill_current_process_group, kill_process, kill_process_group, test_kill_process,
    test_kill_process_group, waitid, waitpid,
};
use tokio::signal::unix::{self, SignalKind};

use super::processes::{Membership, Process, Processes, Scope};
use super::terminal::Terminal;
use super::watchdog::Watchdog;
use crate::limits;

/// Exit codes of a shell that mean a signal ended a process.
const CODES_OF_SIGNALS: RangeInclusive<i32> = 129..=192;

/// A state change of the command's own process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The process has ended.
    Ended,
    /// A signal with this number has stopped the process.
    Stopped(i32),
}

#[derive(Debug)]
pub(super) struct Job {
    command: Pid,
    /// The initial process group of the command.
    group: Pid,
    membership: Membership,
    /// The processes that get signals. The job waits for all that are possibly its own.
    signalled: Scope,
    /// The running processes of the last list, each with the narrowest scope that has it.
    listed: Vec<(Process, Scope)>,
    has_list_failed: bool,
    /// Whether a list has shown that no process runs.
    is_over: bool,
    /// The receiver of SIGCHLD.
    child_signals: unix::Signal,
    terminal: Option<Terminal>,
    has_terminal: bool,
}

impl Job {
    /// Starts a command. `before` lists the processes that are older.
    pub(super) fn start(
        mut command: Command,
        before: &Processes,
        watchdog: &Watchdog,
    ) -> io::Result<Self> {
        let child_signals = unix::signal(SignalKind::child())?;
        let is_subreaper = become_subreaper();
        let mut start_in = |group| pid(&command.process_group(group).spawn()?);
        let group = new_group().ok().inspect(|group| watchdog.note_command(*group, None));
        let started = group.and_then(|group| Some((start_in(group.as_raw_pid()).ok()?, group)));
        let (command, group) = match started {
            Some(started) => started,
            // Where the command cannot join a group, it leads its own.
            None => start_in(0).map(|command| (command, command))?,
        };
        watchdog.note_command(group, Some(command));
        Ok(Self {
            command,
            group,
            membership: Membership::new(command, group, before, is_subreaper),
            signalled: Scope::Certain,
            listed: Vec::new(),
            has_list_failed: false,
            is_over: false,
            child_signals,
            terminal: Terminal::open(),
            has_terminal: false,
        })
    }

    /// Waits until the command ends or is stopped. Processes that it has started may continue.
    pub(super) async fn changed(&mut self) -> Change {
        let mut is_outdated = true;
        loop {
            if let Some(code) = self.code() {
                // The command has left its daemons on purpose, unless a signal ended it or, in a
                // shell's exit code, one of its children.
                if !CODES_OF_SIGNALS.contains(&code) {
                    self.membership.forget_sessions();
                }
                return Change::Ended;
            }
            let stopped = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
            if let Ok(Some(status)) = waitid(WaitId::Pid(self.command), stopped)
                && let Some(signal) = status.stopping_signal()
            {
                return Change::Stopped(signal);
            }
            if is_outdated {
                self.refresh().await;
            }
            is_outdated = tokio::select! {
                // Without a subreaper, each refresh runs `ps`, whose exit is the next SIGCHLD.
                _ = self.child_signals.recv() => self.membership.is_subreaper(),
                () = tokio::time::sleep(limits::COMMAND_SESSIONS_EVERY) => true,
            };
        }
    }

    /// Records the sessions of the command's processes, and reads the exit status of those that
    /// lost their parents: unread ones fill the process table.
    async fn refresh(&mut self) {
        let Some(all) = self.list().await else { return };
        self.membership.forget_sessions();
        self.membership.keep_sessions(&all);
        self.remember(&all);
        let ours = [self.command, self.group];
        for pid in all.unread(&self.membership).filter(|pid| !ours.contains(pid)) {
            waitpid(Some(pid), WaitOptions::NOHANG).ok();
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.code().is_some()
    }

    /// The command's exit code, or 128 plus the number of the signal that ended it.
    pub(super) fn code(&self) -> Option<i32> {
        let ended = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        match waitid(WaitId::Pid(self.command), ended) {
            Ok(None) => None,
            Ok(Some(status)) => {
                status.exit_status().or_else(|| Some(128 + status.terminating_signal()?))
            }
            // There is no such child, so its exit code is lost.
            Err(_) => Some(1),
        }
    }

    /// Lists the processes of this machine, and remembers those of the command. Cancel-safe.
    async fn list(&mut self) -> Option<Processes> {
        // The list may fail, and the ids of what has ended are reused.
        self.listed.retain(|(process, _)| match process.group == getpgrp() {
            true => test_kill_process(process.pid).is_ok(),
            false => test_kill_process_group(process.group) != Err(Errno::SRCH),
        });
        let all = Processes::read().await.ok();
        self.has_list_failed = all.is_none();
        all.inspect(|all| self.remember(all))
    }

    fn remember(&mut self, all: &Processes) {
        let certain = all.running(&self.membership, Scope::Certain);
        let scope_of = |it| if certain.contains(&it) { Scope::Certain } else { Scope::Possible };
        let possible = all.running(&self.membership, Scope::Possible).into_iter();
        self.listed = possible.map(|process| (process, scope_of(process))).collect();
    }

    /// The processes of the last list that get signals.
    fn signalled(&self) -> impl Iterator<Item = &Process> {
        self.listed.iter().filter(|it| it.1 <= self.signalled).map(|(process, _)| process)
    }

    /// The processes of the command that ran at the last list; `None` if that has failed.
    pub(super) fn running(&self) -> Option<Vec<Pid>> {
        (!self.has_list_failed).then(|| self.listed.iter().map(|(it, _)| it.pid).collect())
    }

    /// Whether no process of the command runs. Cancel-safe.
    pub(super) async fn is_over(&mut self) -> bool {
        self.is_over = self.list().await.is_some_and(|all| all.are_over(&self.membership));
        self.is_over
    }

    /// Sends later signals also to the processes of uncertain origin. Waiting for them is no choice when the lock ends.
    pub(super) fn signal_possible_processes(&mut self) {
        self.signalled = Scope::Possible;
    }

    /// Waits until no process of the command runs.
    pub(super) async fn over(&mut self) {
        while !self.is_over().await {
            tokio::time::sleep(limits::COMMAND_POLL_INTERVAL).await;
        }
    }

    /// Sends a signal to the command and to all processes that it has started. Without `/proc`, these are those of the
    /// last list.
    pub(super) fn signal(&mut self, signal: Signal) {
        if let Ok(all) = Processes::from_proc() {
            self.remember(&all);
        }
        let mut groups: Vec<Pid> = self.signalled().map(|process| process.group).collect();
        groups.push(self.group);
        groups.extend(getpgid(Some(self.command)));
        groups.sort_unstable_by_key(|group| group.as_raw_pid());
        groups.dedup();
        // On an error the process has ended meanwhile, or belongs to another user and only ends by
        // itself.
        for group in groups.into_iter().filter(|group| *group != getpgrp()) {
            kill_process_group(group, signal).ok();
        }
        for process in self.signalled().filter(|process| process.group == getpgrp()) {
            kill_process(process.pid, signal).ok();
        }
    }

    /// Sends a signal only to the command's own process.
    pub(super) fn signal_command(&self, signal: Signal) {
        kill_process(self.command, signal).ok();
    }

    /// Asks all processes of the command to end. Stopped ones are continued, since they could not
    /// end otherwise. Cancel-safe.
    pub(super) async fn ask_to_end(&mut self, signal: Signal) {
        // The lock may be over, and `ps` may be slow. Killed processes would no longer show their children.
        if signal == Signal::KILL && !self.membership.is_subreaper() {
            self.signal(Signal::STOP);
        }
        // Some processes lose their parents now.
        if let Some(all) = self.list().await {
            self.membership.keep_sessions(&all);
        }
        self.signal(signal);
        self.signal(Signal::CONT);
    }

    /// Moves the terminal to a command that was stopped because it tried to use it.
    pub(super) fn lend_terminal(&mut self) -> bool {
        let terminal = self.terminal.as_ref();
        // A shell with job control has moved itself to a group of its own.
        let group = getpgid(Some(self.command)).unwrap_or(self.group);
        let lent = terminal.is_some_and(|terminal| terminal.lend(group));
        self.has_terminal |= lent;
        lent
    }

    /// Whether the command has the terminal, so that keys such as Ctrl-C reach it and not this
    /// process.
    pub(super) fn has_terminal(&self) -> bool {
        self.has_terminal
    }

    /// Whether Ctrl-C has ended the command without reaching this process.
    pub(super) fn was_interrupted_alone(&self) -> bool {
        self.has_terminal && self.code() == Some(128 + Signal::INT.as_raw())
    }

    /// Stops all processes of the command, and then this process, as Ctrl-Z does with a program
    /// that runs alone. If the command has the terminal, this process's group did not receive the
    /// signal and is stopped too. Returns when the shell continues this process; [`Job::resume`]
    /// then continues the command. Returns `false` when there is no such shell, or no list of what to stop.
    pub(super) async fn suspend(&mut self) -> bool {
        if self.list().await.is_none_or(|all| all.is_own_group_orphaned()) {
            return false;
        }
        self.signal(Signal::TSTP);
        let all_stopped = async {
            while self.list().await.is_some() && !self.signalled().all(Process::is_stopped) {
                tokio::time::sleep(limits::COMMAND_POLL_INTERVAL).await;
            }
        };
        // Editors use the signal to reset the terminal; a process that ignores it is stopped
        // anyway.
        tokio::time::timeout(limits::COMMAND_SUSPEND_MAX, all_stopped).await.ok();
        if self.list().await.is_none() {
            return false;
        }
        self.signal(Signal::STOP);
        if self.has_terminal {
            kill_current_process_group(Signal::STOP).ok();
        } else {
            kill_process(getpid(), Signal::STOP).ok();
        }
        true
    }

    /// Continues the stopped processes, with the terminal if they had it and this process is in the
    /// foreground.
    pub(super) fn resume(&mut self) {
        if self.has_terminal {
            self.lend_terminal();
        }
        self.signal(Signal::CONT);
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // Processes are left only after a panic.
        if !self.is_over {
            self.signal(Signal::KILL);
        }
        if let Some(terminal) = self.terminal.as_ref().filter(|_| self.has_terminal) {
            terminal.take_back(&[self.group, self.command]);
        }
        for pid in [self.command, self.group] {
            waitpid(Some(pid), WaitOptions::NOHANG).ok();
        }
    }
}

/// Makes a process that loses its parent a child of this process, so that it can be found in `/proc`.
fn become_subreaper() -> bool {
    #[cfg(target_os = "linux")]
    let set = || rustix::process::set_child_subreaper(Some(getpid())).is_ok();
    #[cfg(not(target_os = "linux"))]
    let set = || false;
    Processes::from_proc().is_ok() && set()
}

/// Creates a process group whose leader has ended. `setsid` forks when its process leads a group,
/// and does not wait for the fork: such a command would seem to have ended at once.
fn new_group() -> io::Result<Pid> {
    let mut leader = super::this_program();
    leader.arg("--version").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let leader = pid(&leader.process_group(0).spawn()?)?;
    // The group exists until the exit status of its leader is read.
    let ended = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    rustix::io::retry_on_intr(|| waitid(WaitId::Pid(leader), ended))?;
    Ok(leader)
}

fn pid(child: &Child) -> io::Result<Pid> {
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    pid.ok_or_else(|| io::Error::other("the new process has no process id"))
}
