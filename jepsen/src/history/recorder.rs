//! Records the events of all clients and the nemesis.
//!
//! Promises: indexes and times increase together: an event's time is read under the same lock that
//! assigns its index. An invocation is recorded before its request is sent, a completion after its
//! response was read.

use parking_lot::Mutex;

use super::{Event, History};
use crate::clock::Clock;

/// Records events from many tasks.
#[derive(Debug)]
pub struct Recorder {
    clock: Clock,
    events: Mutex<Vec<Event>>,
}

impl Recorder {
    /// Creates an empty history with this clock.
    pub fn new(clock: Clock) -> Self {
        Self { clock, events: Mutex::new(Vec::new()) }
    }

    /// Adds an event; its `index` and `time` are set here. Returns its index.
    pub fn record(&self, mut event: Event) -> u64 {
        let mut events = self.events.lock();
        event.index = u64::try_from(events.len()).unwrap_or(u64::MAX);
        event.time = self.clock.now();
        let index = event.index;
        events.push(event);
        index
    }

    /// Returns the time that an event would get now.
    pub fn now(&self) -> u64 {
        self.clock.now()
    }

    /// Returns the number of events.
    pub fn len(&self) -> usize {
        self.events.lock().len()
    }

    /// Returns whether there are no events.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes and returns the history, because a copy of a million operations would take as much
    /// memory again.
    pub fn take(&self) -> History {
        History { events: std::mem::take(&mut *self.events.lock()) }
    }

    /// Returns a copy of the history.
    pub fn snapshot(&self) -> History {
        History { events: self.events.lock().clone() }
    }
}
