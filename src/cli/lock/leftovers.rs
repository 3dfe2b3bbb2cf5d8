//! The processes of a command under a lock, as the [watchdog](super::watchdog) finds them.
//!
//! The watchdog is not their ancestor, and once `tetrarch lock` has died, `init` adopts them. So it looks for the
//! command, for its process group, and for the processes in the session of `lock` that have the lease in their
//! environment. Their descendants belong to the command too, and so does all in the sessions that these have created.
//! That leaves out daemons, as `lock` does.

use std::collections::BTreeSet;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde::{Deserialize, Serialize};

use super::LEASE_VARIABLE;
use super::processes::{NO_SESSION, Process, Processes};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::whole_file::{self, SYSTEM_FILE_BYTES_MAX};

/// What identifies the processes of a command. An id is 0 until it is known.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct CommandIds {
    /// The lease of its lock.
    pub(super) lease: String,
    /// Its initial process group.
    pub(super) group: i32,
    /// Its own process.
    pub(super) pid: i32,
}

#[derive(Debug)]
pub(super) struct Leftovers {
    /// The entry that their environment has, unless they have changed it.
    variable: String,
    group_of_lock: Pid,
    session_of_lock: i32,
    /// The processes, groups and sessions of the last list, except the group and the session of `lock`.
    pids: Vec<Pid>,
    groups: Vec<Pid>,
    sessions: BTreeSet<i32>,
    is_over: bool,
}

impl Leftovers {
    pub(super) fn new(command: &CommandIds, group_of_lock: Pid, session_of_lock: i32) -> Self {
        Self {
            variable: format!("{LEASE_VARIABLE}={}", command.lease),
            group_of_lock,
            session_of_lock,
            pids: Pid::from_raw(command.pid).into_iter().collect(),
            groups: Pid::from_raw(command.group).into_iter().collect(),
            sessions: BTreeSet::new(),
            is_over: false,
        }
    }

    /// Lists the processes again. If that fails, the last list stays. Cancel-safe.
    pub(super) async fn refresh(&mut self) {
        let Ok(all) = Processes::read().await else { return };
        let mut known = 0;
        loop {
            let found = all.running_from(|process| self.has(process));
            self.pids = found.iter().map(|process| process.pid).collect();
            self.groups = found.iter().map(|process| process.group).collect();
            self.groups.retain(|group| *group != self.group_of_lock);
            self.groups.sort_unstable_by_key(|group| group.as_raw_pid());
            self.groups.dedup();
            self.sessions = found.iter().map(|process| process.session).collect_btree();
            self.sessions.retain(|session| ![self.session_of_lock, NO_SESSION].contains(session));
            self.is_over = found.is_empty();
            if found.len() <= known {
                return;
            }
            known = found.len();
        }
    }

    fn has(&self, process: &Process) -> bool {
        self.pids.contains(&process.pid)
            || self.groups.contains(&process.group)
            || self.sessions.contains(&process.session)
            || (process.session == self.session_of_lock && self.has_variable(process.pid))
    }

    fn has_variable(&self, pid: Pid) -> bool {
        // Without `/proc`, and for processes of other users, only the other marks count.
        let environment = whole_file::read(format!("/proc/{pid}/environ"), SYSTEM_FILE_BYTES_MAX)
            .unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|entry| entry == self.variable.as_bytes())
    }

    /// Whether a list has shown that no process runs.
    pub(super) fn are_over(&self) -> bool {
        self.is_over
    }

    /// Sends a signal once to each process of the last list, and to those that have joined their groups since.
    pub(super) fn signal(&self, signal: Signal) {
        // On an error the process has ended meanwhile, or belongs to another user.
        for pid in &self.pids {
            let group = rustix::process::getpgid(Some(*pid));
            if !group.is_ok_and(|group| self.groups.contains(&group)) {
                kill_process(*pid, signal).ok();
            }
        }
        for group in &self.groups {
            kill_process_group(*group, signal).ok();
        }
    }
}
