//! The processes of this machine, their parents, groups and sessions, from `/proc`.
//!
//! Why it exists: a process leaves its process group whenever a command runs `timeout`, a shell
//! with job control or another `tetrarch lock`, so the group alone does not identify what the
//! command has started. A process that has lost its parent becomes a child of this process;
//! [`Membership`] says whether it belongs to the command.

use std::collections::{BTreeSet, HashMap};
use std::io;
use tetrarch_runtime::CollectBTree;

use rustix::process::{Pid, getpgrp, getpid};

/// A process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: Pid,
    /// The parent's process id; 0 for none.
    parent: i32,
    pub(super) group: Pid,
    session: i32,
    state: char,
    threads: u64,
}

/// Distinguishes the processes of the command from other descendants of this process.
#[derive(Clone, Debug)]
pub(super) struct Membership {
    command: Pid,
    /// Children of this process that are older than the command: `exec` leaves the children of a
    /// shell to it.
    older: Vec<Pid>,
    /// The process groups of these children and their descendants, and that of this process.
    older_groups: Vec<Pid>,
    /// The sessions in which processes of the command were seen.
    sessions: BTreeSet<i32>,
}

/// A snapshot of all processes.
#[derive(Debug)]
pub(super) struct Processes(Vec<Process>);

impl Process {
    /// Parses a line of `/proc/PID/stat`. The process name in it may contain blanks and
    /// parentheses.
    fn parse(stat: &str) -> Option<Self> {
        let (pid, _) = stat.split_once(' ')?;
        let (_, rest) = stat.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        let number = |at: usize| fields.get(at)?.parse::<i32>().ok();
        Some(Self {
            pid: Pid::from_raw(pid.parse().ok()?)?,
            parent: number(1)?,
            group: Pid::from_raw(number(2)?)?,
            session: number(3)?,
            state: fields.first()?.chars().next()?,
            threads: fields.get(17)?.parse().ok()?,
        })
    }

    /// Whether the process has ended and only its exit status is left.
    fn is_over(&self) -> bool {
        matches!(self.state, 'Z' | 'X' | 'x') && self.threads <= 1
    }

    pub(super) fn is_stopped(&self) -> bool {
        matches!(self.state, 'T' | 't')
    }
}

impl Membership {
    /// Creates the membership of a command that has just started. `before` is a snapshot from before
    /// its start.
    pub(super) fn new(command: Pid, before: Option<&Processes>) -> Self {
        let older: Vec<_> = before.into_iter().flat_map(Processes::children).collect();
        let below = before.map(|all| all.with_descendants(older.clone())).unwrap_or_default();
        Self {
            command,
            older: older.iter().map(|process| process.pid).collect(),
            older_groups: below.iter().map(|process| process.group).chain([getpgrp()]).collect(),
            sessions: BTreeSet::new(),
        }
    }

    /// Records the current sessions of the command's processes. Every process in one of them
    /// belongs to the command from now on, even when its parent ends.
    pub(super) fn keep_sessions(&mut self, all: &Processes) {
        self.sessions = all.of_command(self).iter().map(|process| process.session).collect_btree();
    }

    /// Forgets the sessions. A process without its parent in a session of its own then counts as a
    /// daemon.
    pub(super) fn forget_sessions(&mut self) {
        self.sessions.clear();
    }

    /// Whether a child of this process is the command, or a process of the command that has lost
    /// its parent.
    fn has(&self, child: &Process, sessions: &BTreeSet<i32>) -> bool {
        let is_older = self.is_older(child.pid) || self.older_groups.contains(&child.group);
        child.pid == self.command || (!is_older && sessions.contains(&child.session))
    }

    fn is_older(&self, child: Pid) -> bool {
        self.older.contains(&child)
    }
}

impl Processes {
    pub(super) fn read() -> io::Result<Self> {
        let stat = |entry: io::Result<std::fs::DirEntry>| {
            let path = entry.ok()?.path();
            let is_process = path.file_name()?.to_str()?.bytes().all(|byte| byte.is_ascii_digit());
            // A process that has ended meanwhile cannot be read.
            is_process.then(|| std::fs::read(path.join("stat")).ok())?
        };
        let lines = std::fs::read_dir("/proc")?.filter_map(stat);
        let all: Vec<_> =
            lines.filter_map(|line| Process::parse(&String::from_utf8_lossy(&line))).collect();
        if all.iter().any(|process| process.pid == getpid()) {
            return Ok(Self(all));
        }
        Err(io::Error::other("/proc does not show this process"))
    }

    fn children(&self) -> impl Iterator<Item = Process> {
        let us = getpid().as_raw_pid();
        self.0.iter().filter(move |process| process.parent == us).copied()
    }

    /// Adds all descendants to these processes.
    fn with_descendants(&self, mut found: Vec<Process>) -> Vec<Process> {
        let mut children: HashMap<i32, Vec<Process>> = HashMap::new();
        for process in &self.0 {
            children.entry(process.parent).or_default().push(*process);
        }
        let mut at = 0;
        while let Some(process) = found.get(at) {
            let pid = process.pid.as_raw_pid();
            found.extend(children.remove(&pid).unwrap_or_default());
            at += 1;
        }
        found
    }

    /// The command and all processes that it has started, including ended ones. A process that has
    /// lost its parent is left out if it is alone in a session of its own: a daemon creates a
    /// session to outlive its parent.
    fn of_command(&self, membership: &Membership) -> Vec<Process> {
        let mut sessions = membership.sessions.clone();
        let us = self.0.iter().filter(|process| process.pid == getpid());
        sessions.extend(us.map(|process| process.session));
        loop {
            let children = self.children().filter(|child| membership.has(child, &sessions));
            let found = self.with_descendants(children.collect());
            let known = sessions.len();
            sessions.extend(found.iter().map(|process| process.session));
            if sessions.len() == known {
                return found;
            }
        }
    }

    /// The processes of the command that still run.
    pub(super) fn running(&self, membership: &Membership) -> Vec<Process> {
        let mut running = self.of_command(membership);
        running.retain(|process| !process.is_over());
        running
    }

    /// Ended processes that lost their parents and whose exit status is unread. An older child is
    /// not among them: its process id is not reused until its status is read.
    pub(super) fn unread(&self, membership: &Membership) -> impl Iterator<Item = Pid> {
        let children = self.children().filter(Process::is_over).map(|process| process.pid);
        children.filter(move |child| !membership.is_older(*child))
    }

    /// Whether no shell waits for the process group of this process, so that nothing could continue
    /// it after a stop.
    pub(super) fn is_own_group_orphaned(&self) -> bool {
        let group = getpgrp();
        let parent = |process: &Process| {
            self.0.iter().find(|other| other.pid.as_raw_pid() == process.parent)
        };
        !self.0.iter().filter(|process| process.group == group).any(|process| {
            parent(process)
                .is_some_and(|other| other.session == process.session && other.group != group)
        })
    }
}

/// Whether a process of a group still runs, according to `ps`. For systems without `/proc`.
pub(super) fn group_runs(group: Pid) -> bool {
    let listed =
        std::process::Command::new("ps").args(["-A", "-o", "pgid=", "-o", "stat="]).output();
    listed.is_ok_and(|listed| lists_running(&String::from_utf8_lossy(&listed.stdout), group))
}

fn lists_running(listing: &str, group: Pid) -> bool {
    let group = group.as_raw_pid().to_string();
    let mut processes = listing.lines().filter_map(|line| line.trim_start().split_once(' '));
    processes.any(|(of, state)| of == group && !state.trim_start().starts_with('Z'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_of_zombies_does_not_run() {
        let runs =
            |group| lists_running("   70 Z\n  700 Z+\n  700  S+\n", Pid::from_raw(group).unwrap());
        assert_eq!([7, 70, 700].map(runs), [false, false, true]);
    }

    /// Greater than every process id of Linux, so that it collides with no process of the tests.
    const MAX: i32 = 1 << 22;
    /// The session of this process.
    const OURS: i32 = 5;

    #[test]
    fn process_name_may_contain_any_character() {
        let rest = "S 7 41 40 34816 41 4194304 1 0 0 0 0 0 0 0 20 0 3 0 100 1 1";
        for name in ["sh", "a b", "x) Z 1 (y", ")", "(", ""] {
            let process = Process::parse(&format!("42 ({name}) {rest}\n")).unwrap();
            let pid = |raw| Pid::from_raw(raw).unwrap();
            assert_eq!((process.pid, process.parent, process.group), (pid(42), 7, pid(41)));
            assert_eq!((process.session, process.state, process.threads), (40, 'S', 3));
        }
        for bad in ["", "42", "42 (sh)", "42 (sh) S", "x (sh) S 7 41 40"] {
            assert_eq!(Process::parse(bad), None, "{bad}");
        }
    }

    /// A snapshot with this process and other running ones, each with its parent, group and
    /// session.
    fn with_us(others: &[[i32; 4]]) -> Processes {
        let us = getpid().as_raw_pid();
        let raw = |pid| Pid::from_raw(pid).unwrap();
        let process = |&[pid, parent, group, session]: &[i32; 4]| Process {
            pid: raw(pid),
            parent,
            group: raw(group),
            session,
            state: 'S',
            threads: 1,
        };
        let us = [us, 1, getpgrp().as_raw_pid(), OURS];
        Processes([us].iter().chain(others).map(process).collect())
    }

    fn running(all: &Processes, membership: &Membership) -> Vec<i32> {
        let running = all.running(membership);
        running.iter().map(|process| process.pid.as_raw_pid()).collect()
    }

    #[test]
    fn command_keeps_its_sessions_but_not_daemons() {
        let us = getpid().as_raw_pid();
        let command = Pid::from_raw(MAX + 1).unwrap();
        let daemon = [MAX + 2, us, MAX + 2, MAX + 2];
        let before_end = with_us(&[
            [MAX + 1, us, MAX, OURS],
            [MAX + 3, MAX + 1, MAX + 3, MAX + 3],
            // An orphan in the session of a process that belongs to the command.
            [MAX + 4, us, MAX + 4, MAX + 3],
            daemon,
        ]);
        let mut membership = Membership::new(command, None);
        assert_eq!(running(&before_end, &membership), [MAX + 1, MAX + 4, MAX + 3]);

        let after = with_us(&[[MAX + 3, us, MAX + 3, MAX + 3], [MAX + 5, us, MAX, OURS], daemon]);
        assert_eq!(running(&after, &membership), [MAX + 5]);
        membership.keep_sessions(&before_end);
        assert_eq!(running(&after, &membership), [MAX + 3, MAX + 5]);
        membership.forget_sessions();
        assert_eq!(running(&after, &membership), [MAX + 5]);
    }

    #[test]
    fn older_processes_do_not_belong_to_the_command() {
        let us = getpid().as_raw_pid();
        let older = [MAX + 1, us, MAX + 1, OURS];
        let before = with_us(&[older, [MAX + 2, MAX + 1, MAX + 2, OURS]]);
        let membership = Membership::new(Pid::from_raw(MAX + 3).unwrap(), Some(&before));
        let after = with_us(&[
            older,
            [MAX + 3, us, MAX, OURS],
            [MAX + 4, MAX + 1, MAX + 4, OURS],
            // Orphans in groups of older processes, and one of the command.
            [MAX + 5, us, MAX + 2, OURS],
            [MAX + 6, us, getpgrp().as_raw_pid(), OURS],
            [MAX + 7, us, MAX, OURS],
        ]);
        assert_eq!(running(&after, &membership), [MAX + 3, MAX + 7]);
    }

    #[test]
    fn the_processes_of_this_machine_are_read() {
        let all = Processes::read().unwrap();
        assert!(all.0.iter().any(|process| process.pid == getpid() && !process.is_over()));
    }
}
