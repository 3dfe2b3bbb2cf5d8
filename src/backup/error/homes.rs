//! Why a backup lacks a home, or a restore cannot write one.
//!
//! A *home* is a namespace with a Raft group of its own, whose voters are in one zone. A backup goes on without a home
//! that is down.

/// Why a backup lacks a home, or a restore cannot write one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HomeError {
    /// A backup or a restore point has everything but these homes.
    #[error(
        "{what} lacks {}, which could not be read, and has all other namespaces: `tetrarch cluster health` says \
         what is down",
        homes_text(names)
    )]
    Missing {
        /// The backup or the restore point.
        what: String,
        /// The names of the namespaces.
        names: Vec<String>,
    },
    /// No source of a restore has a home that existed at its time.
    #[error(
        "the home {name} could not be read for this backup, and {}; --skip-missing-homes or --ns restores the \
         other namespaces",
        other_source(name, other.as_deref())
    )]
    NoSource {
        /// The name of the namespace.
        name: String,
        /// The id of a backup that has it, but is not of the wanted id or time.
        other: Option<String>,
    },
    /// A tool from before homes has made the backup.
    #[error(
        "the backup does not say in which zone the home {0} was, since an older release has made it: give --home \
         ZONE, or --no-home"
    )]
    UnknownZone(String),
    /// The cluster has no node in the zone of a home.
    #[error(
        "the cluster has no node in zone {zone}, the home of {name}, so nothing was written: give another zone with \
         --home ZONE, or restore without homes with --no-home"
    )]
    EmptyZone {
        /// The name of the namespace.
        name: String,
        /// The zone.
        zone: String,
    },
    /// The keys of a namespace need several groups, or none.
    #[error(
        "namespace {0} is eventual or has the layout kubernetes, so it cannot have a home: restore it without --home"
    )]
    Unsuitable(String),
    /// The name of a target exists.
    #[error(
        "namespace {0} exists, and a restore neither replaces a home nor gives one to an existing namespace: restore \
         it under another name (--ns NAME=NEW), or delete it first"
    )]
    Exists(String),
}

/// Returns the words for some homes.
pub(crate) fn homes_text(names: &[impl AsRef<str>]) -> String {
    let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
    let plural = if names.len() == 1 { "" } else { "s" };
    format!("the home{plural} {}", names.join(", "))
}

fn other_source(name: &str, other: Option<&str>) -> String {
    match other {
        Some(id) => format!("the backup {id} has it: give that id and --ns {name}, without --at"),
        None => "no other backup has it".to_owned(),
    }
}
