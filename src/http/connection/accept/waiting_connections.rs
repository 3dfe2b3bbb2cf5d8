//! The order in which waiting connections are served: their source addresses take turns, each with its newest one.
//!
//! The newest goes first, because the client of an old one has little of its timeout left (adaptive LIFO). An address that
//! had no waiting connection has the next turn, so a flood from other hosts delays a probe or a node by one turn.
//!
//! Invariant: `turns` and `by_address` have the addresses with a waiting connection, each once.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

#[derive(Debug)]
pub(super) struct WaitingConnections<T> {
    /// All connections, by the number of their arrival.
    by_arrival: BTreeMap<u64, (IpAddr, T)>,
    /// The numbers of the connections of each address, the oldest first.
    by_address: BTreeMap<IpAddr, VecDeque<u64>>,
    turns: VecDeque<IpAddr>,
    arrivals: u64,
}

impl<T> Default for WaitingConnections<T> {
    fn default() -> Self {
        Self {
            by_arrival: BTreeMap::new(),
            by_address: BTreeMap::new(),
            turns: VecDeque::new(),
            arrivals: 0,
        }
    }
}

impl<T> WaitingConnections<T> {
    pub(super) fn len(&self) -> usize {
        self.by_arrival.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_arrival.is_empty()
    }

    pub(super) fn push(&mut self, address: IpAddr, connection: T) {
        self.arrivals += 1;
        self.by_arrival.insert(self.arrivals, (address, connection));
        let numbers = self.by_address.entry(address).or_default();
        if numbers.is_empty() {
            self.turns.push_front(address);
        }
        numbers.push_back(self.arrivals);
    }

    /// Removes the newest connection of the address whose turn it is.
    pub(super) fn pop_in_turn(&mut self) -> Option<T> {
        let address = self.turns.pop_front()?;
        let numbers = self.by_address.get_mut(&address).expect("a turn has an address");
        let newest = numbers.pop_back().expect("an address has a connection");
        if numbers.is_empty() {
            self.by_address.remove(&address);
        } else {
            self.turns.push_back(address);
        }
        self.by_arrival.remove(&newest).map(|(_, connection)| connection)
    }

    /// Removes all connections of each address that has at most `few`, and whose oldest one is due.
    pub(super) fn take_of_few(&mut self, few: usize, is_due: impl Fn(&T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        self.by_address.retain(|_, numbers| {
            let oldest = numbers.front().and_then(|number| self.by_arrival.get(number));
            if numbers.len() > few || !oldest.is_some_and(|(_, connection)| is_due(connection)) {
                return true;
            }
            let removed = numbers.iter().filter_map(|number| self.by_arrival.remove(number));
            taken.extend(removed.map(|(_, connection)| connection));
            false
        });
        if !taken.is_empty() {
            self.turns.retain(|address| self.by_address.contains_key(address));
        }
        taken
    }

    pub(super) fn oldest(&self) -> Option<&T> {
        self.by_arrival.values().next().map(|(_, connection)| connection)
    }

    pub(super) fn pop_oldest(&mut self) -> Option<T> {
        let (_, (address, connection)) = self.by_arrival.pop_first()?;
        let numbers = self.by_address.get_mut(&address).expect("a connection has an address");
        numbers.pop_front();
        if numbers.is_empty() {
            self.by_address.remove(&address);
            self.turns.retain(|other| *other != address);
        }
        Some(connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_take_turns_with_their_newest_connections() {
        let mut waiting = WaitingConnections::default();
        for (host, name) in [(1, "a1"), (2, "b1"), (1, "a2"), (1, "a3"), (2, "b2"), (1, "a4")] {
            waiting.push(IpAddr::from([10, 0, 0, host]), name);
        }
        assert_eq!(waiting.pop_in_turn(), Some("b2"));
        waiting.push(IpAddr::from([10, 0, 0, 3]), "probe");
        assert_eq!(waiting.pop_in_turn(), Some("probe"));
        assert_eq!(waiting.pop_in_turn(), Some("a4"));
        assert_eq!((waiting.pop_oldest(), waiting.pop_oldest()), (Some("a1"), Some("b1")));
        let rest: Vec<_> = std::iter::from_fn(|| waiting.pop_in_turn()).collect();
        assert_eq!((rest, waiting.len()), (vec!["a3", "a2"], 0));
    }
}
