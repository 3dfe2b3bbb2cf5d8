//! The process of a node.
//!
//! Promises: a process is only signalled through the handle that started it, and has ended when the
//! handle is dropped. With [`dies_with_us`] and [`Process::start`], it also ends with this program,
//! however that ends: the kernel sends the signal when the thread that started the process ends, so
//! these processes are started by one thread that never ends.

use std::io;
use std::process::{Child, Command, ExitStatus};
use std::sync::{OnceLock, mpsc};
use std::time::Duration;

use rustix::process::{
    Pid, Resource, Signal, WaitId, WaitIdOptions, getrlimit, kill_process, setrlimit, waitid,
};
use tokio::sync::oneshot;

/// How often a process is checked while its end is awaited.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time limit for a killed process to end; one that waits for a broken file system takes long.
const GONE_WITHIN: Duration = Duration::from_secs(30);
/// The time limit for a paused process to stop.
const STOPPED_WITHIN: Duration = Duration::from_secs(2);

struct SpawnRequest {
    command: Command,
    reply: oneshot::Sender<io::Result<Child>>,
}

static STARTER: OnceLock<mpsc::Sender<SpawnRequest>> = OnceLock::new();

fn starter() -> io::Result<&'static mpsc::Sender<SpawnRequest>> {
    if let Some(orders) = STARTER.get() {
        return Ok(orders);
    }
    let (orders, taken) = mpsc::channel::<SpawnRequest>();
    std::thread::Builder::new().name("starter".into()).spawn(move || {
        for mut order in taken {
            // The caller may have been cancelled; then the child is killed through its handle.
            if let Err(Ok(mut child)) = order.reply.send(order.command.spawn()) {
                drop(child.kill());
                drop(child.wait());
            }
        }
    })?;
    Ok(STARTER.get_or_init(|| orders))
}

/// Returns the command prefix that makes a process end with this program, if `setpriv` exists.
pub fn dies_with_us() -> &'static [&'static str] {
    static FOUND: OnceLock<bool> = OnceLock::new();
    let found = FOUND.get_or_init(|| {
        let tried = Command::new("setpriv").args(["--pdeathsig", "KILL", "true"]).output();
        tried.is_ok_and(|output| output.status.success())
    });
    if *found { &["setpriv", "--pdeathsig", "KILL"] } else { &[] }
}

/// Raises the limit of open files of this program and its children. The default of macOS, 256, is too low for the
/// clients and proxies of a cluster.
pub fn raise_open_files() {
    /// The most that macOS accepts.
    const OPEN_FILES: u64 = 10_240;
    let mut limit = getrlimit(Resource::Nofile);
    let highest = limit.maximum.unwrap_or(u64::MAX).min(OPEN_FILES);
    limit.current = limit.current.map(|current| current.max(highest));
    // With the old limit, the error of the first connection that exceeds it names the cause.
    setrlimit(Resource::Nofile, limit).ok();
}

/// A running process, or one that has ended and was not waited for yet.
#[derive(Debug)]
pub struct Process {
    child: Child,
    paused: bool,
}

impl Process {
    /// Starts a command.
    pub async fn start(command: Command) -> io::Result<Self> {
        let (reply, started) = oneshot::channel();
        let gone = || io::Error::other("the thread that starts processes is gone");
        starter()?.send(SpawnRequest { command, reply }).map_err(|_sent| gone())?;
        let child = started.await.map_err(|_closed| gone())??;
        Ok(child.into())
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        // The process can be signalled until it was waited for; if it has ended by itself, a later
        // check detects that.
        kill_process(Pid::from_child(&self.child), signal).ok();
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns whether [`Self::pause`] has stopped it.
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Sends SIGSTOP, and waits until the kernel reports the process as stopped.
    pub async fn pause(&mut self) -> bool {
        self.signal(Signal::STOP);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let pid = Pid::from_child(&self.child);
        let stopped = async {
            loop {
                match waitid(WaitId::Pid(pid), options) {
                    Ok(Some(status)) => return status.stopped(),
                    Ok(None) => tokio::time::sleep(POLL_INTERVAL).await,
                    Err(_ended) => return false,
                }
            }
        };
        self.paused = tokio::time::timeout(STOPPED_WITHIN, stopped).await.unwrap_or(false);
        self.paused
    }

    /// Sends SIGCONT.
    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
        self.paused = false;
    }

    /// Returns its exit status, once it has ended.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Sends SIGKILL, and waits for its end; returns whether it has ended.
    pub async fn kill(&mut self) -> bool {
        drop(self.child.kill());
        self.gone(GONE_WITHIN).await.is_some()
    }

    /// Waits until it has ended.
    pub async fn gone(&mut self, within: Duration) -> Option<ExitStatus> {
        let ended = async {
            loop {
                if let Some(status) = self.ended() {
                    return status;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(within, ended).await.ok()
    }
}

impl From<Child> for Process {
    fn from(child: Child) -> Self {
        Self { child, paused: false }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sleeper() -> Command {
        let mut command = Command::new("sleep");
        command.arg("600");
        command
    }

    #[tokio::test]
    async fn process_can_be_paused_resumed_and_killed() {
        let mut process = Process::start(sleeper()).await.unwrap();
        assert!(process.pause().await);
        process.resume();
        assert!(!process.is_paused() && process.ended().is_none());
        assert!(process.pause().await, "a second time");
        assert!(process.kill().await, "a stopped one can be killed too");
        assert!(process.ended().is_some());
    }

    #[tokio::test]
    async fn a_dropped_process_is_dead() {
        let process = Process::start(sleeper()).await.unwrap();
        let pid = process.child.id();
        drop(process);
        assert!(
            rustix::process::test_kill_process(Pid::from_raw(pid.cast_signed()).unwrap()).is_err()
        );
    }

    #[tokio::test]
    async fn a_process_that_cannot_start_is_reported() {
        assert!(Process::start(Command::new("no-such-binary-at-all")).await.is_err());
    }
}
