//! The processes of this machine, their parents, groups and sessions, from `/proc` or else from `ps`.
//!
//! Why it exists: a process leaves its process group whenever a command runs `timeout`, a shell
//! with job control or another `tetrarch lock`, so the group alone does not identify what the
//! command has started. With `/proc`, a process that has lost its parent becomes a child of this
//! process (a subreaper). Without it, as on macOS, only its group and session tell where it came from.
//! [`Membership`] says whether it belongs to the command.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::process::Stdio;
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::whole_file::{self, SYSTEM_FILE_BYTES_MAX};

use rustix::process::{Pid, getpgrp, getpid};
use tokio::process::Command;

use crate::limits::COMMAND_PS_MAX;

const PS_COLUMNS: [&str; 8] = ["-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat="];
/// The session of a process that has ended since `ps` listed it.
pub(super) const NO_SESSION: i32 = -1;

/// A process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: Pid,
    /// The parent's process id; 0 for none.
    parent: i32,
    pub(super) group: Pid,
    pub(super) session: i32,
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
    /// The process groups of these children and their descendants, and that of this process. Without a subreaper, all
    /// groups that are older than the command.
    older_groups: Vec<Pid>,
    /// Whether a process that loses its parent becomes a child of this process.
    is_subreaper: bool,
    /// The process groups in which processes of the command were seen.
    groups: Vec<Pid>,
    /// The sessions in which processes of the command were seen.
    sessions: BTreeSet<i32>,
}

/// Which processes count as the command's. The two differ only without a subreaper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub(super) enum Scope {
    Certain,
    /// Also orphans in new process groups of this session, which another job of the same shell may have started.
    Possible,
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

    /// Parses a line of `ps` with [`PS_COLUMNS`]. The `ps` of macOS shows no session ids.
    fn parse_ps(line: &str) -> Option<Self> {
        let [pid, parent, group, state] = line.split_ascii_whitespace().collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let id = |text: &str| Pid::from_raw(text.parse().ok().filter(|id| *id > 0)?);
        let pid = id(pid)?;
        let session = nix::unistd::getsid(Some(nix::unistd::Pid::from_raw(pid.as_raw_pid())));
        Some(Self {
            pid,
            parent: parent.parse().ok()?,
            group: id(group)?,
            session: session.map_or(NO_SESSION, nix::unistd::Pid::as_raw),
            state: state.chars().next()?,
            threads: 1,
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
    pub(super) fn new(command: Pid, group: Pid, before: &Processes, is_subreaper: bool) -> Self {
        let older: Vec<_> = before.children().collect();
        let below =
            if is_subreaper { before.with_descendants(older.clone()) } else { before.0.clone() };
        Self {
            command,
            older: older.iter().map(|process| process.pid).collect(),
            older_groups: below.iter().map(|process| process.group).chain([getpgrp()]).collect(),
            is_subreaper,
            groups: vec![group],
            sessions: BTreeSet::new(),
        }
    }

    /// Records the current sessions of the command's processes. Every process in one of them
    /// belongs to the command from now on, even when its parent ends.
    pub(super) fn keep_sessions(&mut self, all: &Processes) {
        let found = all.of_command(self, Scope::Certain);
        self.sessions = found.iter().map(|process| process.session).collect_btree();
        // The initial group stays, since its leader is unread and so its id is not reused.
        self.groups.truncate(1);
        self.groups.extend(found.iter().map(|process| process.group));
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

    pub(super) fn is_subreaper(&self) -> bool {
        self.is_subreaper
    }

    fn is_older(&self, child: Pid) -> bool {
        self.older.contains(&child)
    }
}

impl Processes {
    /// Lists the processes. Cancel-safe.
    pub(super) async fn read() -> io::Result<Self> {
        match Self::from_proc() {
            Err(_) => tokio::time::timeout(COMMAND_PS_MAX, Self::from_ps()).await?,
            all => all,
        }
    }

    pub(super) fn from_proc() -> io::Result<Self> {
        let stat = |entry: io::Result<std::fs::DirEntry>| {
            let path = entry.ok()?.path();
            let is_process = path.file_name()?.to_str()?.bytes().all(|byte| byte.is_ascii_digit());
            // A process that has ended meanwhile cannot be read.
            is_process.then(|| whole_file::read(path.join("stat"), SYSTEM_FILE_BYTES_MAX).ok())?
        };
        let lines = std::fs::read_dir("/proc")?.filter_map(stat);
        Self::with_this_process(
            lines.filter_map(|line| Process::parse(&String::from_utf8_lossy(&line))).collect(),
        )
    }

    async fn from_ps() -> io::Result<Self> {
        let mut ps = Command::new("ps");
        ps.arg("-A").args(PS_COLUMNS).stdin(Stdio::null()).stderr(Stdio::null());
        // In the group of this process, Ctrl-Z would stop it.
        let ps = ps.stdout(Stdio::piped()).process_group(0).kill_on_drop(true).spawn()?;
        let (own, listed) = (ps.id().map(u32::cast_signed), ps.wait_with_output().await?);
        if !listed.status.success() {
            return Err(io::Error::other(listed.status.to_string()));
        }
        let listing = String::from_utf8_lossy(&listed.stdout);
        let all = listing.lines().filter_map(Process::parse_ps);
        Self::with_this_process(all.filter(|it| Some(it.pid.as_raw_pid()) != own).collect())
    }

    fn with_this_process(all: Vec<Process>) -> io::Result<Self> {
        let is_complete = all.iter().any(|process| process.pid == getpid());
        is_complete.then_some(Self(all)).ok_or_else(|| io::Error::other("the list is incomplete"))
    }

    fn get(&self, pid: i32) -> Option<&Process> {
        self.0.iter().find(|process| process.pid.as_raw_pid() == pid)
    }

    /// Whether `init`, or another process outside of its session, has adopted this process.
    fn is_orphan(&self, process: &Process) -> bool {
        process.parent == 1
            || self.get(process.parent).is_none_or(|it| it.session != process.session)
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

    /// The running processes among those that are chosen and their descendants.
    pub(super) fn running_from(&self, is_chosen: impl FnMut(&Process) -> bool) -> Vec<Process> {
        let mut found = self.with_descendants(self.0.iter().copied().filter(is_chosen).collect());
        found.retain(|process| !process.is_over());
        found.sort_unstable_by_key(|process| process.pid.as_raw_pid());
        found.dedup();
        found
    }

    /// The command and all processes that it has started, including ended ones. A process that has
    /// lost its parent is left out if it is alone in a session of its own: a daemon creates a
    /// session to outlive its parent.
    fn of_command(&self, membership: &Membership, scope: Scope) -> Vec<Process> {
        let ours = self.get(getpid().as_raw_pid()).map(|process| process.session);
        let mut sessions = membership.sessions.clone();
        sessions.extend(ours);
        let mut groups = membership.groups.clone();
        let mut known = 0;
        loop {
            let is_ours = |orphan: &Process| {
                let has_no_owner =
                    || self.get(orphan.group.as_raw_pid()).is_none_or(|it| self.is_orphan(it));
                Some(orphan.session) != ours
                    || groups.contains(&orphan.group)
                    || (scope == Scope::Possible && has_no_owner())
            };
            let orphans = self.0.iter().filter(|process| {
                !membership.is_subreaper
                    && process.session != NO_SESSION
                    && sessions.contains(&process.session)
                    && !membership.older_groups.contains(&process.group)
                    && self.is_orphan(process)
                    && is_ours(process)
            });
            let children = self.children().filter(|child| membership.has(child, &sessions));
            let mut found = self.with_descendants(children.chain(orphans.copied()).collect());
            found.sort_unstable_by_key(|process| process.pid.as_raw_pid());
            found.dedup();
            if found.len() == known {
                return found;
            }
            known = found.len();
            sessions.extend(found.iter().map(|process| process.session));
            groups.extend(found.iter().map(|process| process.group));
        }
    }

    /// The processes of the command that still run.
    pub(super) fn running(&self, membership: &Membership, scope: Scope) -> Vec<Process> {
        let mut running = self.of_command(membership, scope);
        running.retain(|process| !process.is_over());
        running
    }

    /// Whether no process of the command runs. An orphan that has ended since `ps` listed it may have forked.
    pub(super) fn are_over(&self, membership: &Membership) -> bool {
        let may_have_forked = |process: &Process| {
            process.session == NO_SESSION
                && !process.is_over()
                && !membership.older_groups.contains(&process.group)
                && (process.parent == 1 || membership.groups.contains(&process.group))
        };
        self.running(membership, Scope::Possible).is_empty() && !self.0.iter().any(may_have_forked)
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
        !self.0.iter().filter(|process| process.group == group).any(|process| {
            self.get(process.parent)
                .is_some_and(|other| other.session == process.session && other.group != group)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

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

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn line_of_ps_is_read_with_any_padding(
            pid in MAX..i32::MAX, parent in 0..MAX, group in 1..MAX, state in "[RSTZU][<N+sl]{0,3}", gap in " {1,6}",
        ) {
            let line = format!("{gap}{pid}{gap}{parent}{gap}{group}{gap}{state}{gap}");
            let read = Process::parse_ps(&line).unwrap();
            prop_assert_eq!((read.pid.as_raw_pid(), read.parent, read.group.as_raw_pid()), (pid, parent, group));
            prop_assert!(state.starts_with(read.state) && read.session == NO_SESSION);
        }

        #[test]
        fn other_lines_name_no_invalid_process(line in "( {1,2}(-?[0-9]{1,11}|S|é)){0,5}") {
            let is_valid = |it: Process| it.pid.as_raw_pid() > 0 && it.group.as_raw_pid() > 0;
            prop_assert!(Process::parse_ps(&line).is_none_or(is_valid));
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
        running_in(all, membership, Scope::Possible)
    }

    fn started(command: i32, before: &Processes, is_subreaper: bool) -> Membership {
        let pid = |raw| Pid::from_raw(raw).unwrap();
        Membership::new(pid(command), pid(MAX), before, is_subreaper)
    }

    fn running_in(all: &Processes, membership: &Membership, scope: Scope) -> Vec<i32> {
        let running = all.running(membership, scope);
        running.iter().map(|process| process.pid.as_raw_pid()).collect()
    }

    #[test]
    fn command_keeps_its_sessions_but_not_daemons() {
        let us = getpid().as_raw_pid();
        let daemon = [MAX + 2, us, MAX + 2, MAX + 2];
        let before_end = with_us(&[
            [MAX + 1, us, MAX, OURS],
            [MAX + 3, MAX + 1, MAX + 3, MAX + 3],
            // An orphan in the session of a process that belongs to the command.
            [MAX + 4, us, MAX + 4, MAX + 3],
            daemon,
        ]);
        let mut membership = started(MAX + 1, &with_us(&[]), true);
        assert_eq!(running(&before_end, &membership), [MAX + 1, MAX + 3, MAX + 4]);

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
        let membership = started(MAX + 3, &before, true);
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
    fn without_a_subreaper_orphans_are_known_by_their_groups() {
        let us = getpid().as_raw_pid();
        let older = [MAX + 1, 1, MAX + 1, OURS];
        let mut membership = started(MAX + 2, &with_us(&[older]), false);
        let command = [MAX + 2, us, MAX, OURS];
        membership.keep_sessions(&with_us(&[command, [MAX + 3, MAX + 2, MAX + 3, OURS]]));
        let all = with_us(&[
            older,
            // In a group that was seen, in the initial one, and in one that was never seen.
            [MAX + 3, 1, MAX + 3, OURS],
            [MAX + 4, 1, MAX, OURS],
            [MAX + 5, 1, MAX + 5, OURS],
            // Another job with an orphan, and a daemon.
            [MAX + 6, MAX + 1, MAX + 6, OURS],
            [MAX + 7, 1, MAX + 6, OURS],
            [MAX + 8, 1, MAX + 8, MAX + 8],
        ]);
        assert_eq!(running_in(&all, &membership, Scope::Certain), [MAX + 3, MAX + 4]);
        assert_eq!(running(&all, &membership), [MAX + 3, MAX + 4, MAX + 5]);
        assert!(with_us(&[older]).are_over(&membership));
        assert!(!with_us(&[[MAX + 9, 1, MAX + 9, NO_SESSION]]).are_over(&membership));
    }

    #[tokio::test]
    async fn the_processes_of_this_machine_are_read() {
        let all = Processes::read().await.unwrap();
        assert!(all.0.iter().any(|process| process.pid == getpid() && !process.is_over()));
    }
}
