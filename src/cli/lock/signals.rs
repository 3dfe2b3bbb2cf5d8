//! The signals that `tetrarch lock` and `kv watch` handle while they wait or run a command.
//!
//! Promises: a signal that was ignored when this process started stays ignored, as `nohup`
//! requires.

use std::future::poll_fn;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use tetrarch_runtime::whole_file::{self, SYSTEM_FILE_BYTES_MAX};

/// Signals that ask the command to end. Without a handler each would end only this process.
const ENDING: [Signal; 9] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::ALARM,
    Signal::VTALARM,
    Signal::PROF,
    Signal::XCPU,
    Signal::XFSZ,
];

/// Signals with a meaning that only the command knows. Without a handler each would end this
/// process.
const FOR_THE_COMMAND: [Signal; 2] = [Signal::USR1, Signal::USR2];

/// The action that a signal requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SignalAction {
    /// To end the command.
    End(Signal),
    /// Suspend the command, as Ctrl-Z does.
    Stop,
    /// Forward the signal to the command's own process.
    Pass(Signal),
    /// Tell all processes of the command that the size of the terminal has changed.
    Resize,
}

/// The handled signals.
#[derive(Debug)]
pub(crate) struct Signals(Vec<(SignalAction, unix::Signal)>);

impl Signals {
    /// Handles all signals that would end this process.
    pub(crate) fn listen() -> std::io::Result<Self> {
        let ending = ENDING.map(|signal| (signal, SignalAction::End(signal)));
        let passed = FOR_THE_COMMAND.map(|signal| (signal, SignalAction::Pass(signal)));
        let mut signals = Self(Vec::new());
        let resize = (Signal::WINCH, SignalAction::Resize);
        for (signal, action) in ending.into_iter().chain(passed).chain([resize]) {
            signals.add(signal, action)?;
        }
        Ok(signals)
    }

    /// Handles Ctrl-Z too. Before the command runs, Ctrl-Z stops this process by default.
    pub(super) fn listen_for_stops(&mut self) -> std::io::Result<()> {
        self.add(Signal::TSTP, SignalAction::Stop)
    }

    fn add(&mut self, signal: Signal, action: SignalAction) -> std::io::Result<()> {
        if !is_ignored(signal) {
            self.0.push((action, crate::signals::listen(SignalKind::from_raw(signal.as_raw()))?));
        }
        Ok(())
    }

    /// Waits for the next signal.
    pub(super) async fn next(&mut self) -> SignalAction {
        poll_fn(|context| {
            let mut received = self.0.iter_mut().filter_map(|(action, stream)| {
                stream.poll_recv(context).is_ready().then_some(*action)
            });
            received.next().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Waits for the next signal that asks for an end.
    pub(crate) async fn next_end(&mut self) -> Signal {
        loop {
            if let SignalAction::End(signal) = self.next().await {
                return signal;
            }
        }
    }
}

/// Whether the parent of this process had the signal ignored.
fn is_ignored(signal: Signal) -> bool {
    if let Ok(status) = whole_file::read_text("/proc/self/status", SYSTEM_FILE_BYTES_MAX) {
        return ignored_in(&status, signal);
    }
    // A shell inherits that, and cannot trap a signal that was ignored at its start.
    let script = format!("trap 'exit 1' {0}; kill -{0} $$; exit 0", signal.as_raw());
    let shell = std::process::Command::new("sh").args(["-c", &script]).output();
    shell.is_ok_and(|shell| shell.status.success())
}

fn ignored_in(status: &str, signal: Signal) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal.as_raw() - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_read_from_the_status() {
        // As after `nohup`: SIGHUP is 1, SIGINT 2, SIGPIPE 13.
        let status = "Name:\tx\nSigBlk:\tffffffffffffffff\nSigIgn:\t0000000000001001\n";
        assert!(ignored_in(status, Signal::HUP) && ignored_in(status, Signal::PIPE));
        assert!(!ignored_in(status, Signal::INT) && !ignored_in(status, Signal::TERM));
        assert!(!ignored_in("", Signal::HUP));
    }
}
