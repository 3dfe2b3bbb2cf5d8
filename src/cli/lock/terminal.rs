//! Transfer of the terminal, which only one process group can read at a time.
//!
//! Why it exists: the command has a process group of its own, and a background group that reads the
//! terminal is stopped. So the terminal is moved to the command when it first tries to read.
//!
//! Relies on: a second process of this program for taking the terminal back. A background process
//! that requests the terminal is stopped, so the second process does it from within the group that
//! has the terminal.

use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;

use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, getpgrp};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

use super::CommandError;

/// The subcommand that the second process runs.
pub(crate) const HELPER: &str = "give-terminal-to";

/// The controlling terminal of this process.
#[derive(Debug)]
pub(super) struct Terminal(OwnedFd);

impl Terminal {
    /// Opens the terminal; `None` when there is none, as for a service.
    pub(super) fn open() -> Option<Self> {
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        rustix::fs::open("/dev/tty", flags, Mode::empty()).ok().map(Self)
    }

    /// Whether this process is in the foreground.
    pub(super) fn is_ours(&self) -> bool {
        tcgetpgrp(&self.0).is_ok_and(|group| group == getpgrp())
    }

    /// Moves the terminal to another group, if this process has it.
    pub(super) fn lend(&self, group: Pid) -> bool {
        self.is_ours() && tcsetpgrp(&self.0, group).is_ok()
    }

    /// Takes the terminal back from the group among these that has it.
    pub(super) fn take_back(&self, groups: &[Pid]) {
        if let Ok(holder) = tcgetpgrp(&self.0)
            && groups.contains(&holder)
        {
            let to = getpgrp().as_raw_pid().to_string();
            let mut helper = super::this_program();
            helper.args([HELPER, &to]).process_group(holder.as_raw_pid());
            // If this fails, the shell that started this process takes the terminal itself.
            drop(helper.status());
        }
    }
}

/// Runs the subcommand of the second process.
pub(super) fn give_to(group: i32) -> Result<(), CommandError> {
    let terminal =
        Terminal::open().ok_or_else(|| CommandError::failed("this process has no terminal"))?;
    let group =
        Pid::from_raw(group).ok_or_else(|| CommandError::usage("0 is not a process group"))?;
    tcsetpgrp(&terminal.0, group).map_err(|error| CommandError::failed(error.to_string()))
}
