//! The modes of a namespace that benchmarks compare.
//!
//! A mode is more than the namespace's settings: it includes the read mode, the session, and the
//! number of disks on which a write must be. The names are those of the report. Promises: two modes
//! differ only in what is defined here; binary, storage, durability and batching are the same.

use std::fmt;
use std::str::FromStr;

use tetrarch_wire::NamespaceCreate;

/// The mode of a namespace in a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mode {
    /// Linearizable writes and reads.
    Linearizable,
    /// Linearizable writes; reads at the nearest node, as soon as it has what the session has seen.
    LinearizableSession,
    /// Eventual; of concurrent writes, reads return one.
    Lww,
    /// The same, acknowledged when a second node has the write on its disk.
    LwwAck2,
    /// Eventual; reads return all concurrent values.
    Mv,
    /// Eventual counters.
    Counter,
    /// Eventual sets of texts.
    Set,
    /// Eventual documents, merged field by field.
    Map,
    /// Linearizable, with a compare-and-swap loop where one atomic request would do.
    LinearizableCas,
    /// Linearizable, with a home: all voters of the namespace are at one site.
    LinearizableHome,
}

/// There is no mode with this name.
#[derive(Debug, thiserror::Error)]
#[error("there is no mode \"{name}\"; choose among {}", Mode::ALL.map(Mode::name).join(", "))]
pub struct UnknownMode {
    name: String,
}

impl Mode {
    /// All modes, the strongest first.
    pub const ALL: [Self; 10] = [
        Self::Linearizable,
        Self::LinearizableHome,
        Self::LinearizableSession,
        Self::LinearizableCas,
        Self::Lww,
        Self::LwwAck2,
        Self::Mv,
        Self::Counter,
        Self::Set,
        Self::Map,
    ];

    /// Returns its name in reports and on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Linearizable => "linearizable",
            Self::LinearizableSession => "linearizable-session",
            Self::LinearizableCas => "linearizable-cas",
            Self::LinearizableHome => "linearizable-home",
            Self::Lww => "lww",
            Self::LwwAck2 => "lww-ack2",
            Self::Mv => "mv",
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Map => "map",
        }
    }

    /// Returns whether it is linearizable.
    pub const fn is_strong(self) -> bool {
        self.has_fresh_reads() || matches!(self, Self::LinearizableSession)
    }

    /// Returns whether every read must return the newest acknowledged write.
    pub const fn has_fresh_reads(self) -> bool {
        matches!(self, Self::Linearizable | Self::LinearizableHome | Self::LinearizableCas)
    }

    /// Returns whether it is a counter, set or map.
    pub const fn is_crdt(self) -> bool {
        matches!(self, Self::Counter | Self::Set | Self::Map)
    }

    /// Returns whether the server computes updates, so that clients need not read and write the value.
    pub const fn has_atomic_updates(self) -> bool {
        self.is_crdt()
            || matches!(
                self,
                Self::Linearizable | Self::LinearizableHome | Self::LinearizableSession
            )
    }

    /// Returns whether reads return one of several concurrent writes, and the others are lost.
    pub const fn is_lww(self) -> bool {
        matches!(self, Self::Lww | Self::LwwAck2)
    }

    /// Returns the number of disks on which a write must be, if the client specifies it.
    pub const fn ack(self) -> Option<u64> {
        match self {
            Self::LwwAck2 => Some(2),
            _ => None,
        }
    }

    /// Returns the number of nodes at each site: a home needs one for each of its replicas.
    pub const fn nodes_per_site(self) -> u64 {
        if matches!(self, Self::LinearizableHome) { 3 } else { 1 }
    }

    /// Returns the settings of a namespace for this mode, apart from the place of a home.
    pub fn namespace(self, name: &str) -> NamespaceCreate {
        let data_type = match self {
            Self::Linearizable
            | Self::LinearizableHome
            | Self::LinearizableSession
            | Self::LinearizableCas => None,
            Self::Lww | Self::LwwAck2 => Some("lww"),
            Self::Mv | Self::Counter | Self::Set | Self::Map => Some(self.name()),
        };
        NamespaceCreate {
            name: name.to_owned(),
            mode: data_type.map(|_| "eventual".to_owned()),
            data_type: data_type.map(str::to_owned),
            ..NamespaceCreate::default()
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Mode {
    type Err = UnknownMode;

    fn from_str(name: &str) -> Result<Self, UnknownMode> {
        let found = Self::ALL.into_iter().find(|mode| mode.name() == name);
        found.ok_or_else(|| UnknownMode { name: name.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_others_are_refused() {
        for mode in Mode::ALL {
            assert_eq!(mode.name().parse::<Mode>().unwrap(), mode);
        }
        let error = "eventual".parse::<Mode>().unwrap_err().to_string();
        assert!(error.contains("lww-ack2"), "{error}");
    }

    #[test]
    fn namespace_settings_follow_from_the_mode() {
        assert_eq!(Mode::LinearizableSession.namespace("x").mode, None);
        let namespace = Mode::LwwAck2.namespace("x");
        assert_eq!(
            (namespace.mode.as_deref(), namespace.data_type.as_deref()),
            (Some("eventual"), Some("lww"))
        );
        assert_eq!(Mode::Map.namespace("x").data_type.as_deref(), Some("map"));
    }
}
