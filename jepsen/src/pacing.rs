//! Pauses of all clients, and bursts of many clients at once.
//!
//! Why it exists: a cluster that is busy all the time never shows what happens to idle groups, nor
//! to readers that wait together while a leader changes. The nemesis chooses the times, so that
//! faults also begin while clients are idle, and bursts arrive during a fault. Relies on: the
//! generator, which pauses and starts the clients.

use tokio::sync::watch;

/// The nodes at which a burst of clients reads the newest writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readers {
    /// All clients read at this node.
    At(u32),
    /// Each client reads at a random node, so that some of them wait at the next leader.
    Everywhere,
}

/// Whether clients are paused, and which bursts they have started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PacingState {
    /// Whether no client may start an operation.
    pub is_paused: bool,
    /// The number of bursts so far.
    pub bursts: u64,
    /// Where the clients of the last burst read; `None` if they did their usual operations.
    pub readers: Option<Readers>,
    /// The node that gets most operations, in bursts.
    pub busy_node: Option<u32>,
}

/// The shared pacing of the clients, which the nemesis controls.
#[derive(Debug, Default)]
pub struct Pacing {
    state: watch::Sender<PacingState>,
}

/// Directs bursts at a node until it is dropped.
#[derive(Debug)]
pub struct Aimed<'a>(&'a Pacing);

impl Drop for Aimed<'_> {
    fn drop(&mut self) {
        self.0.state.send_modify(|state| state.busy_node = None);
    }
}

impl Pacing {
    /// Lets the clients send most of their operations to a node, in bursts.
    pub fn aim(&self, node: Option<u32>) -> Aimed<'_> {
        self.state.send_modify(|state| state.busy_node = node);
        Aimed(self)
    }

    /// Pauses all clients.
    pub fn hold(&self) {
        self.state.send_modify(|state| state.is_paused = true);
    }

    /// Ends the pause with a burst of half of all clients.
    pub fn resume(&self) {
        self.state.send_modify(|state| {
            (state.is_paused, state.bursts, state.readers) = (false, state.bursts + 1, None);
        });
    }

    /// Starts a burst of half of all clients, unless they are paused.
    pub fn burst(&self) {
        self.start_burst(None);
    }

    /// Starts a burst of clients that read the newest writes, unless they are paused.
    pub fn read(&self, readers: Readers) {
        self.start_burst(Some(readers));
    }

    fn start_burst(&self, readers: Option<Readers>) {
        self.state.send_modify(|state| {
            if !state.is_paused {
                (state.bursts, state.readers) = (state.bursts + 1, readers);
            }
        });
    }

    /// Returns the current state.
    pub fn now(&self) -> PacingState {
        *self.state.borrow()
    }

    /// Returns a receiver that is notified of changes.
    pub fn subscribe(&self) -> watch::Receiver<PacingState> {
        self.state.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_burst_starts_during_a_pause() {
        let pacing = Pacing::default();
        pacing.burst();
        pacing.hold();
        pacing.burst();
        assert_eq!(
            pacing.now(),
            PacingState { is_paused: true, bursts: 1, ..PacingState::default() }
        );
        pacing.resume();
        let readers = Readers::At(3);
        pacing.read(readers);
        let expected =
            PacingState { is_paused: false, bursts: 3, readers: Some(readers), busy_node: None };
        assert_eq!(pacing.now(), expected);
    }
}
