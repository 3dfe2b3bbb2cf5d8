//! The cases of the self-test: for each planted bug, the test that must find it.
//!
//! Why it exists: a bug that has an effect only on a lagging follower, or only after a power
//! failure, needs a test that causes that.
//!
//! The server defines the names of the bugs, this crate those of workloads and faults. The simulation or
//! a unit test finds the bugs that are not listed here; `tests/long.sh planted` checks that none is left.

/// A case: a test that must find a bug, or must find nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SelfTestCase {
    /// The bug, by the server's name; empty for none.
    pub bug: &'static str,
    /// The wrong behaviour that the bug causes, as text for the report.
    pub what: &'static str,
    /// The workload.
    pub workload: &'static str,
    /// The nemesis.
    pub nemesis: &'static str,
    /// Further flags of `serve`.
    pub flags: &'static [&'static str],
    /// The least number of nodes.
    pub nodes: u32,
    /// Operations per second.
    pub rate: u32,
    /// Seconds of one try.
    pub seconds: u64,
    /// Seconds of a period of the nemesis.
    pub interval: u64,
    /// About how many seconds a try then waits for the cluster that the bug has damaged.
    pub waits: u64,
    /// Whether other runs on the machine could change the verdict.
    pub is_timing_sensitive: bool,
}

impl SelfTestCase {
    const fn new(bug: &'static str, what: &'static str) -> Self {
        Self {
            bug,
            what,
            workload: "register",
            nemesis: "none",
            flags: FEW_GROUPS,
            nodes: 1,
            rate: 300,
            seconds: 12,
            interval: 4,
            waits: 0,
            is_timing_sensitive: false,
        }
    }

    const fn by(self, workload: &'static str, nemesis: &'static str) -> Self {
        Self { workload, nemesis, ..self }
    }

    /// Sets more nodes than a group has replicas.
    const fn with_spare_node(self) -> Self {
        Self { nodes: 4, ..self }
    }

    const fn rate(self, rate: u32) -> Self {
        Self { rate, ..self }
    }

    const fn flags(self, flags: &'static [&'static str]) -> Self {
        Self { flags, ..self }
    }

    const fn seconds(self, seconds: u64) -> Self {
        Self { seconds, ..self }
    }

    const fn interval(self, interval: u64) -> Self {
        Self { interval, ..self }
    }

    const fn waits(self, waits: u64) -> Self {
        Self { waits, ..self }
    }

    const fn timing_sensitive(self) -> Self {
        Self { is_timing_sensitive: true, ..self }
    }

    /// Sets periods that are longer than an election.
    const fn slowly(self) -> Self {
        Self { seconds: 30, interval: 10, ..self }
    }

    /// Returns the same test without the bug.
    pub const fn control(self) -> Self {
        Self { bug: "", what: "no bug", waits: 0, ..self }
    }
}

/// Few groups, so that each has many writes.
const FEW_GROUPS: &[&str] = &["--groups", "4"];

/// One group, so that requests share batches.
const ONE_GROUP: &[&str] = &["--groups", "1"];

/// Enough groups for several moves to a new node.
const MANY_GROUPS: &[&str] = &["--groups", "8"];

/// Late timers of Raft, so that a busy machine still completes a takeover before them. A silent node
/// is still suspected well before its connection is closed.
const LATE_TIMERS: &[&str] = &["--groups", "4", "--heartbeat-ms", "500"];

/// Every bug, with the test that must find it.
pub const CASES: &[SelfTestCase] = &[
    SelfTestCase::new("stale-read", "linearizable reads are answered from the node's own copy"),
    SelfTestCase::new(
        "follower-read-unapplied",
        "a follower reads before it has applied the read index",
    )
    .by("register", "pause:one")
    .seconds(20),
    SelfTestCase::new(
        "barrier-ignores-told",
        "the leader's read barrier ignores the indexes that it sent to followers",
    )
    .by("register", "slow:frequent")
    // A follower and then the leader must read the same key within one stall.
    .rate(1500)
    // One thread stalls while the other answers. With one thread or four, the bug did not show.
    .flags(&["--groups", "1", "--worker-threads", "2"])
    .timing_sensitive()
    .seconds(30),
    SelfTestCase::new("cas-old-value", "a condition is compared with a value of just before, too"),
    SelfTestCase::new("swapped-answers", "requests of a batch get each other's answers")
        .rate(3000)
        .flags(ONE_GROUP),
    SelfTestCase::new("removed-row-reappears", "where a row was removed the checkpoint's is shown")
        .waits(60),
    SelfTestCase::new("wrong-row", "one replica stores a row that no client sees").waits(30),
    // An isolated leader steps down before the others elect a new one, which hides this bug; a
    // paused leader answers the waiting requests as soon as it continues.
    SelfTestCase::new(
        "read-index-without-quorum",
        "the leader returns the read index without a quorum",
    )
    .by("register", "pause:leaders")
    .slowly(),
    SelfTestCase::new("lease-read-ungated", "the leader trusts a confirmation of seconds ago")
        .by("register", "partition:leaders")
        .slowly(),
    // Periods longer than an election, and about as long as a stalled connection is kept: the
    // requests of an isolated leader are then answered before it learns of the new leader. Pauses
    // found nothing: the new leader's message is already there when the process continues.
    SelfTestCase::new(
        "confirmed-unlooked",
        "a voter confirms any leader without checking its own vote",
    )
    .by("register", "partition:leaders")
    .rate(600)
    .seconds(30)
    .interval(3),
    SelfTestCase::new("no-step-down", "a leader without a quorum continues to serve reads")
        .by("register", "partition:leaders,partition:one-way")
        .slowly(),
    SelfTestCase::new(
        "ack-before-commit",
        "an entry counts as stored at a follower once it is sent",
    )
    .by("register", "partition:leaders")
    .slowly()
    .waits(240),
    SelfTestCase::new("ack-before-flush", "the log says that a batch is durable without a sync")
        .by("register", "power:all,kill:one")
        .seconds(25),
    SelfTestCase::new(
        "lose-last-of-group-commit",
        "the last entries of a batch wait for the next batch",
    )
    .by("register", "kill:all,kill:one")
    .flags(ONE_GROUP)
    .rate(40)
    .seconds(40),
    SelfTestCase::new("truncate-committed", "a start takes the last entries for a torn tail")
        .by("register", "kill:all,kill:one")
        .seconds(20),
    SelfTestCase::new("skip-vote-fsync", "votes never reach the disk")
        .by("terms", "kill:all,kill:one")
        .seconds(20)
        .waits(60),
    SelfTestCase::new("forget-vote", "the vote is not read at a start")
        .by("terms", "kill:all,kill:one")
        .seconds(20)
        .waits(60),
    SelfTestCase::new("snapshot-misses-last", "a checkpoint names entries that are not in it")
        .by("register", "kill:all,kill:one")
        .seconds(25)
        .waits(60),
    SelfTestCase::new("apply-twice", "entries are applied twice after a start")
        .by("append", "kill:one")
        .seconds(15),
    SelfTestCase::new(
        "participant-aborts",
        "a participant drops an old intent without asking the home",
    )
    .by("bank-spread", "kill:one")
    .seconds(25),
    SelfTestCase::new("abandoned-txn-stays", "the intents of a dead coordinator are never ended")
        .by("bank-spread", "kill:one")
        .seconds(25)
        .waits(120),
    SelfTestCase::new("read-ignores-lock", "a read does not wait for a committed transaction")
        .by("append-spread", "packet")
        .seconds(20),
    SelfTestCase::new("snapshot-unvalidated", "a snapshot takes the first index of each group")
        .by("bank-spread", "none"),
    SelfTestCase::new(
        "scan-tears-transactions",
        "a default scan has a part of a later transaction",
    )
    .by("bank-spread", "none"),
    SelfTestCase::new("unit-ends-early", "a unit of a watch lacks a part of its transaction")
        .by("bank-watch", "none"),
    SelfTestCase::new(
        "lost-batch-resent",
        "forwarded writes are sent again when their reply is lost",
    )
    .by("set", "packet:lost-replies"),
    SelfTestCase::new("lost-relay-resent", "a relayed write is sent again when its reply is lost")
        .by("set", "packet:lost-relays")
        .with_spare_node()
        .slowly(),
    SelfTestCase::new(
        "lost-decision-retried",
        "a batch of transactions is executed again when its decision is lost",
    )
    .by("append-hot", "packet:lost-replies")
    .slowly(),
    SelfTestCase::new("lost-pages-empty", "a scan omits the groups whose first pages are lost")
        .by("append-spread", "packet:lost-replies")
        .with_spare_node()
        .slowly(),
    SelfTestCase::new(
        "first-pages-ignore-intents",
        "a scan does not wait for a committed transaction",
    )
    .by("append-spread", "packet:late-replies")
    .slowly(),
    SelfTestCase::new(
        "notice-not-recorded",
        "the read index lacks what only a follower has committed",
    )
    .by("register", "packet:late-replies")
    .slowly(),
    SelfTestCase::new("once-lost-on-failover", "a new leader knows no earlier idempotency keys")
        .by("idempotency", "kill:leaders")
        .seconds(20),
    SelfTestCase::new("once-not-in-snapshots", "checkpoints leave out remembered results")
        .by("idempotency", "none")
        .waits(60),
    SelfTestCase::new("counter-doubled", "a repeated addition is done again")
        .by("counter", "kill:leaders")
        .seconds(20),
    SelfTestCase::new(
        "watch-drops-at-failover",
        "watches pass over changes around a change of the leader",
    )
    .by("watch", "kill:leaders")
    .seconds(20),
    SelfTestCase::new("lease-early", "a new leader gives leases no time")
        .by("lease", "kill:leaders")
        .seconds(25),
    SelfTestCase::new("fencing-token-reset", "fencing tokens are positions in the lock queue")
        .by("lock", "none"),
    SelfTestCase::new("scan-mixes-views", "pages of a scan after the first are as of now")
        .by("scan", "none"),
    SelfTestCase::new("session-ignored", "the client's session is ignored")
        .by("sessions", "packet:delay")
        .seconds(20),
    SelfTestCase::new("age-understated", "local reads report a smaller age than they have")
        .by("stale", "partition:one")
        .seconds(20),
    SelfTestCase::new("age-trusts-leader-lease", "a late answer counts as a new confirmation")
        .by("stale", "packet:delay"),
    SelfTestCase::new("takeover-without-poll", "a voter takes over without asking the others")
        .by("failover", "partition:bridge")
        .flags(LATE_TIMERS)
        .timing_sensitive(),
    SelfTestCase::new("shorter-log-campaigns", "the voter with the shortest log campaigns")
        .by("failover", "kill:leaders")
        .flags(LATE_TIMERS)
        .timing_sensitive(),
    SelfTestCase::new("forward-never-released", "a forwarded request waits for a replaced leader")
        .by("failover", "pause:leaders")
        .flags(LATE_TIMERS)
        .timing_sensitive(),
    SelfTestCase::new("unreachable-leader-stays", "a leader that nobody can connect to stays")
        .by("register", "gray:no-inbound")
        .rate(50)
        .seconds(20)
        .timing_sensitive(),
    SelfTestCase::new("leadership-returns-unchecked", "a node that cannot connect out leads again")
        .by("register", "gray:no-outbound")
        .rate(50)
        .seconds(40)
        .timing_sensitive(),
    SelfTestCase::new(
        "old-epoch-route",
        "groups accept requests that were routed by an old catalog",
    )
    .by("namespace", "pause,partition:one")
    .seconds(25),
    SelfTestCase::new("deleted-namespace-kept", "a namespace that is made again has its old rows")
        .by("namespace", "none"),
    SelfTestCase::new("voter-forgotten", "a joint membership change forgets a voter that stays")
        .by("register", "join")
        .flags(MANY_GROUPS)
        .seconds(20)
        .waits(300),
    // A new replica waits for its data until others of the same leader have theirs, so that the move
    // takes long enough to be seen.
    SelfTestCase::new("learner-counted", "a node gets a vote while its replica is catching up")
        .by("register", "join:slow")
        .flags(MANY_GROUPS)
        .seconds(25),
    SelfTestCase::new("replica-dropped-early", "a node deletes its replica when a move is planned")
        .by("register", "join:slow")
        .flags(MANY_GROUPS)
        .seconds(25),
    SelfTestCase::new("copy-misses-changes", "a split or merge omits the writes during its copy")
        .by("set", "reshard:plain")
        .flags(ONE_GROUP)
        .seconds(30),
    SelfTestCase::new("records-not-copied", "a split or merge loses the idempotency records")
        .by("idempotency", "reshard:plain")
        .flags(ONE_GROUP)
        .seconds(30),
    SelfTestCase::new("etcd-compare-ignored", "a transaction of etcd's API ignores a comparison")
        .by("etcd-register", "none"),
    SelfTestCase::new(
        "eventual-remove-unseen",
        "removing an element takes insertions it had not seen",
    )
    .by("crdt", "partition")
    .seconds(15),
    SelfTestCase::new(
        "eventual-total-lost",
        "an actor's part of a counter begins anew with each addition",
    )
    .by("crdt", "none"),
    SelfTestCase::new("duplicate-kept", "an addition that is retried at another node counts twice")
        .by("crdt", "partition")
        .seconds(15),
    SelfTestCase::new(
        "eventual-loss-unsaid",
        "writes that nobody had seen are removed without a mark",
    )
    .by("loss", "none"),
    SelfTestCase::new("eventual-final-early", "a loss is final by what one node alone has heard")
        .by("loss", "partition")
        .seconds(15)
        .waits(140),
    SelfTestCase::new(
        "eventual-sync-union",
        "a state sync brings back what was removed at its reader",
    )
    .by("resurrection", "partition,kill:one")
    .seconds(25),
    SelfTestCase::new(
        "eventual-vector-early",
        "a state sync moves the vector before its rows have come",
    )
    .by("resurrection", "kill:one")
    .slowly(),
];

/// A documented weak read that must fail the test for strong reads; otherwise the harness finds
/// nothing.
pub const WEAK_READS: SelfTestCase = SelfTestCase {
    bug: "",
    what: "?read=stale checked as linearizable",
    workload: "register-stale",
    nemesis: "partition:one",
    flags: FEW_GROUPS,
    nodes: 1,
    rate: 300,
    seconds: 20,
    interval: 4,
    waits: 0,
    is_timing_sensitive: false,
};

/// Returns each different test of the cases without its bug: it must find nothing.
pub fn controls(cases: &[SelfTestCase]) -> Vec<SelfTestCase> {
    let mut controls: Vec<SelfTestCase> = Vec::new();
    for case in cases {
        let control = case.control();
        let is_same = |known: &SelfTestCase| {
            (known.workload, known.nemesis) == (control.workload, control.nemesis)
        };
        if !controls.iter().any(is_same) {
            controls.push(control);
        }
    }
    controls
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_bug_has_one_case_and_each_test_a_control() {
        let bugs: BTreeSet<&str> = CASES.iter().map(|case| case.bug).collect();
        assert_eq!(bugs.len(), CASES.len());
        assert!(CASES.len() >= 20 && !bugs.contains(""));
        let controls = controls(CASES);
        assert!(controls.len() < CASES.len());
        assert!(controls.iter().all(|case| case.bug.is_empty()));
        for case in CASES {
            let same = |known: &&SelfTestCase| {
                (known.workload, known.nemesis) == (case.workload, case.nemesis)
            };
            assert_eq!(controls.iter().filter(same).count(), 1);
        }
    }
}
