//! The rules of the design that can be broken, one at a time.
//!
//! Why it exists: a test that passes proves something only if it fails for a broken design.

/// A broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenRule {
    /// None: the design.
    Nothing,
    /// R1: the vector moves when a state sync begins.
    VectorEarly,
    /// R2: a stream does not check whether its log reaches back far enough.
    NoBaseCheck,
    /// R3: a write removes what its origin's vector does not cover.
    RemovesAboveVector,
    /// R4: operations are sent before they are flushed.
    ShipsUnflushed,
    /// R4, and the actor continues after an unclean stop.
    SameActor,
    /// R5: a write removes only what its client had read.
    SweepsNothing,
    /// R6: a loss is final as soon as it is known.
    FinalEarly,
    /// R6: stability acks count under any list of members.
    AnyMembers,
    /// R6: a write counts as read if its client knows it, however long ago it was removed unseen.
    SeesLate,
    /// R6: a node that has joined accepts writes before its first sync has ended.
    WritesWhileJoining,
    /// R7: during a state sync, operations are applied that the sync contains.
    StreamsIntoSync,
    /// R9: the marker of a removal goes before every member has acknowledged it.
    HoldsEarly,
    /// Removed-unseen versions are merged as a plain union.
    MarksUnion,
    /// A state sync skips buckets with equal visible versions.
    NarrowsByLive,
}

/// All broken rules.
pub const BROKEN_RULES: [BrokenRule; 14] = [
    BrokenRule::VectorEarly,
    BrokenRule::NoBaseCheck,
    BrokenRule::RemovesAboveVector,
    BrokenRule::ShipsUnflushed,
    BrokenRule::SameActor,
    BrokenRule::SweepsNothing,
    BrokenRule::FinalEarly,
    BrokenRule::AnyMembers,
    BrokenRule::SeesLate,
    BrokenRule::WritesWhileJoining,
    BrokenRule::StreamsIntoSync,
    BrokenRule::HoldsEarly,
    BrokenRule::MarksUnion,
    BrokenRule::NarrowsByLive,
];

impl BrokenRule {
    pub const fn ships_unflushed(self) -> bool {
        matches!(self, Self::ShipsUnflushed | Self::SameActor)
    }

    /// Returns a seed that is known to detect the rule, so that one history is enough.
    pub const fn first_seed(self) -> u64 {
        match self {
            Self::WritesWhileJoining => 901_321_913,
            Self::AnyMembers => 95_259,
            Self::StreamsIntoSync => 825,
            Self::SweepsNothing => 209,
            Self::RemovesAboveVector => 36,
            Self::ShipsUnflushed => 35,
            Self::NarrowsByLive => 32,
            Self::FinalEarly => 20,
            Self::MarksUnion | Self::SeesLate => 4,
            Self::HoldsEarly => 1,
            Self::Nothing | Self::VectorEarly | Self::NoBaseCheck | Self::SameActor => 0,
        }
    }

    /// Returns whether a history tracks removals. The others are those of old logs, and of shards that have too
    /// many markers.
    pub const fn tracks_removals(self, seed: u64) -> bool {
        matches!(self, Self::Nothing | Self::HoldsEarly) && !seed.is_multiple_of(4)
    }

    /// Returns the time from which on a history records the resets of counters: at once, after an upgrade, or never.
    pub const fn records_resets_from(self, seed: u64) -> u64 {
        match self {
            Self::Nothing if seed % 4 == 1 => 40,
            Self::Nothing if self.tracks_removals(seed) => 0,
            _ => u64::MAX,
        }
    }

    /// Returns whether a history treats its sets and maps as large ones.
    pub const fn has_large_keys(self, seed: u64) -> bool {
        matches!(self, Self::Nothing) && seed % 3 == 1
    }

    /// Returns whether there are operations that remove unknown ones.
    pub const fn takes_uncovered(self) -> bool {
        self.takes_gaps() || matches!(self, Self::RemovesAboveVector)
    }

    /// Returns whether there are gaps, which a replica of the design would refuse.
    pub const fn takes_gaps(self) -> bool {
        matches!(self, Self::NoBaseCheck | Self::ShipsUnflushed | Self::SameActor)
    }
}
