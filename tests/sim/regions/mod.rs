//! The runs with regions: little data, and faults that cut a region off, flap its links and restart its nodes.
//!
//! Why they exist: a home must need no other region. Where it does, that shows only if a link fails within milliseconds
//! of a change of the catalog, or a node restarts during a long partition. Other random runs rarely have either.
//!
//! `home_progress` checks the homes. The clients are the features `OF_REGIONS` in `swarm/features`, and `access`.

pub mod draw;
pub mod faults;

use super::home_progress::{SERVED_AFTER_RESTARTS, SERVED_CUT_OFF};
use super::swarm::features::{near_reads, silent_ceiling};

/// The counters of the cases that a sweep must reach.
pub const COUNTED: [&str; 7] = [
    SERVED_CUT_OFF,
    SERVED_AFTER_RESTARTS,
    faults::FLAPS,
    faults::CHANGES,
    faults::CUTS_AFTER_FENCES,
    near_reads::AT_NEIGHBOURS,
    silent_ceiling::REFUSED_WITHOUT_HOME,
];
