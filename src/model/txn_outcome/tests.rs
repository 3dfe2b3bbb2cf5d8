//! Tests that a request with an idempotency key runs once and has one outcome, through splits, merges, mode
//! switches and upgrades.
//!
//! `TETRARCH_SEED` sets the first seed, and `TETRARCH_OUTCOME_SEEDS` their number.

mod cluster;

use bytes::Bytes;

use self::cluster::{Answer, Cluster, Key, SLOTS};
use super::*;
use crate::{
    Action, Compare, KeyExpiry, KeyOp, NumberOp, Patch, Precondition, ReturnRow, RowTest, Txn,
    TxnOp, WriteOp,
};
use tetrarch_runtime::Rng;

/// A step on the keys whose first byte is its number.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Reads a value of which two do not fit into a moved record.
    GetLong(u8),
    /// Reads a value that does not fit into a record before it is moved.
    GetMedium(u8),
    Add(u8),
    Delete(u8),
    Rejected(u8),
}

#[derive(Clone, Debug)]
enum Asked {
    /// A write of one key, or a line of a batch.
    Key(Step),
    Many(u8),
    Txn {
        test: Option<(u8, bool)>,
        then: Vec<Step>,
        or_else: Vec<Step>,
    },
}

fn key_op(cluster: &Cluster, key: [u8; 2], op: WriteOp) -> KeyOp {
    let (slot, key) = (cluster.slot(&key), Bytes::copy_from_slice(&key));
    KeyOp { slot, key, precondition: Precondition::None, op, return_row: ReturnRow::Nothing }
}

impl Step {
    /// Returns the step. The writes at different positions have different keys.
    fn op(self, cluster: &Cluster, position: u8) -> TxnOp {
        let get = |key: [u8; 2]| TxnOp::Get { slot: cluster.slot(&key), key: key.to_vec().into() };
        let add = WriteOp::Patch { patch: Patch::Number(NumberOp::Add("1".parse().unwrap())) };
        match self {
            Self::GetLong(at) => get([at, b'l']),
            Self::GetMedium(at) => get([at, b'm']),
            Self::Add(at) => TxnOp::Write(key_op(cluster, [at, position], add)),
            Self::Delete(at) => TxnOp::Write(key_op(cluster, [at, position], WriteOp::Delete)),
            Self::Rejected(at) => TxnOp::Write(key_op(cluster, [at, b'm'], add)),
        }
    }
}

fn txn_of(cluster: &Cluster, test: Option<(u8, bool)>, branches: [&[Step]; 2]) -> Txn {
    let compare = test.map(|(at, holds)| {
        let key = Bytes::from(vec![at, b'm']);
        Compare { slot: cluster.slot(&key), key, test: RowTest::Exists(holds) }
    });
    let ops = |steps: &[Step]| steps.iter().zip(0..).map(|(it, at)| it.op(cluster, at)).collect();
    let [then, or_else] = branches.map(ops);
    Txn { compare: compare.into_iter().collect(), then, or_else }
}

impl Asked {
    /// Sends the request, unless the format of the cluster does not permit it.
    fn send(&self, cluster: &mut Cluster, key: &Key) -> Option<Answer> {
        let write = |step: Step, position| match step.op(cluster, position) {
            TxnOp::Write(op) => op,
            // The value stays as it is, and is returned.
            TxnOp::Get { key, .. } => key_op(
                cluster,
                [key[0], key[1]],
                WriteOp::Patch { patch: Patch::Append("".into()) },
            ),
        };
        let (slot, action) = match self {
            Self::Key(step) => {
                (write(*step, 0).slot, Action::Key(cluster.space(), write(*step, 0)))
            }
            Self::Many(at) => {
                let ops = vec![write(Step::Add(*at), 0), write(Step::Delete(*at), 1)];
                (ops[0].slot, Action::Many(cluster.space(), ops))
            }
            Self::Txn { test, then, or_else } => {
                let txn = txn_of(cluster, *test, [then, or_else]);
                let is_allowed = cluster.format >= 3 || cluster.parts(&txn).len() == 1;
                return is_allowed.then(|| cluster.txn(&txn, key));
            }
        };
        Some(cluster.write(slot, action, key))
    }
}

/// Writes the values that the steps read.
fn fill(cluster: &mut Cluster) {
    for (kind, bytes) in [(b'l', 600_000), (b'm', 600)] {
        let value = Bytes::from(vec![b'v'; bytes]);
        for at in 0..SLOTS {
            let put =
                WriteOp::Put { value: value.clone(), content_type: None, expiry: KeyExpiry::None };
            let op = key_op(cluster, [at, kind], put);
            cluster.propose(op.slot, Action::Key(cluster.space(), op), None);
        }
    }
}

fn key(number: u8, fingerprint: u8) -> Key {
    Key { key: vec![b'k', number].into(), fingerprint: [fingerprint; 16], user: None }
}

/// A request that was executed.
struct Executed {
    asked: Asked,
    key: Key,
    first: Reply,
    /// Whether its record is of version 1 in the groups.
    is_version_1: bool,
    /// Whether a resharding has moved its record in the format of release 0.3.0.
    is_moved_in_format_3: bool,
    /// Whether its result may be gone.
    may_lack_result: bool,
}

impl Executed {
    fn check(&self, answer: &Answer) -> Result<(), &'static str> {
        let results = self.first.key_replies();
        let changed = results.iter().any(KeyReply::is_change);
        let deletes = results.iter().any(|result| matches!(result, KeyReply::Deleted { .. }));
        match answer {
            Answer::Executed(_) => Err("it ran twice"),
            Answer::Mismatch => Err("it is taken for another request"),
            Answer::Replayed(reply) if *reply != self.first => Err("it has another result"),
            Answer::NotKept(_) if !self.may_lack_result => Err("its small result is gone"),
            Answer::NotKept(Some(false)) if changed => Err("it is said to have changed nothing"),
            Answer::NotKept(Some(true)) if !changed && !deletes => {
                Err("it is said to have an effect")
            }
            Answer::NotKept(None) if !self.is_moved_in_format_3 => Err("its outcome is unknown"),
            Answer::Replayed(_) | Answer::NotKept(_) => Ok(()),
        }
    }
}

struct Run {
    rng: Rng,
    cluster: Cluster,
    executed: Vec<Executed>,
}

fn below(rng: &Rng, bound: u8) -> u8 {
    u8::try_from(rng.below(bound.into())).unwrap()
}

/// Returns the first slots of random groups, without that of the first group.
fn firsts(rng: &Rng) -> Vec<u8> {
    let density = rng.below(4);
    (1..SLOTS).filter(|_| rng.below(8) < density).collect()
}

impl Run {
    fn draw(&self) -> Asked {
        let below = |bound| below(&self.rng, bound);
        // Near keys are in one group more often.
        let (first, width) = (below(SLOTS), 1 + below(SLOTS));
        let at = || (first + below(width)) % SLOTS;
        let step = || match below(16) {
            0..4 => Step::GetLong(at()),
            4..8 => Step::GetMedium(at()),
            8..13 => Step::Add(at()),
            13..15 => Step::Delete(at()),
            _ => Step::Rejected(at()),
        };
        let steps = |least| (0..least + below(4)).map(|_| step()).collect();
        match below(8) {
            0 | 1 => Asked::Key(step()),
            2 => Asked::Many(at()),
            _ => {
                let test = (below(3) > 0).then(|| (at(), below(2) == 0));
                Asked::Txn { test, then: steps(1), or_else: steps(0) }
            }
        }
    }

    fn send_new(&mut self, number: u8) {
        // The scope of a key is a group, so some requests share one.
        let shared = if below(&self.rng, 4) == 0 { below(&self.rng, 3) } else { number };
        let user = (below(&self.rng, 2) == 0).then(|| "ada".into());
        let (asked, key) = (self.draw(), Key { user, ..key(shared, number) });
        if let Some(Answer::Executed(first)) = asked.send(&mut self.cluster, &key) {
            self.executed.push(Executed {
                may_lack_result: first.key_replies().iter().any(|it| it.value_bytes() > 100),
                is_version_1: self.cluster.format < 3,
                is_moved_in_format_3: false,
                asked,
                key,
                first,
            });
        }
    }

    fn reshard(&mut self) {
        // Format 3 cannot mark a record of version 1, which a second resharding then takes to only one child.
        self.executed.retain(|it| !(it.is_version_1 && it.is_moved_in_format_3));
        let is_format_3 = self.cluster.format == 3;
        // Nor does it find the displaced record of version 1 of a user's request.
        self.executed.retain(|it| {
            !(it.is_version_1 && is_format_3 && it.key.user.is_some() && it.key.key[1] < 3)
        });
        self.executed.iter_mut().for_each(|it| it.is_moved_in_format_3 |= is_format_3);
        self.cluster.reshard(&firsts(&self.rng), || self.rng.next());
    }

    fn switch(&mut self) {
        self.cluster.switch();
        fill(&mut self.cluster);
        for executed in &mut self.executed {
            (executed.may_lack_result, executed.is_version_1) = (true, false);
        }
    }
}

#[test]
fn keyed_requests_run_once_and_keep_their_outcome() {
    let mut answers = BTreeMap::<&str, u64>::new();
    for offset in 0..tetrarch_testkit::number("TETRARCH_OUTCOME_SEEDS", 60) {
        let seed = tetrarch_testkit::seed().wrapping_add(offset);
        let rng = Rng::seeded(seed);
        let cluster = Cluster::new(&firsts(&rng), 2 + rng.below(3));
        let mut run = Run { rng, cluster, executed: Vec::new() };
        fill(&mut run.cluster);
        for round in 0..6 {
            (0..8).for_each(|number| run.send_new(8 * round + number));
            let format = run.cluster.format;
            run.cluster.format = (format + run.rng.below(2) + u64::from(format < 3)).min(4);
            match run.rng.below(8) {
                0 => run.switch(),
                1 | 2 => run.cluster.drop_large_replies(),
                _ => run.reshard(),
            }
            for executed in &run.executed {
                let answer = executed.asked.send(&mut run.cluster, &executed.key).unwrap();
                if let Err(fault) = executed.check(&answer) {
                    panic!("seed {seed}, round {round}: {fault}: {:?}", executed.asked);
                }
                let kind = match answer {
                    Answer::NotKept(Some(true)) => "applied",
                    Answer::NotKept(Some(false)) => "not applied",
                    _ => "other",
                };
                *answers.entry(kind).or_default() += 1;
            }
        }
    }
    assert_eq!(answers.len(), 3, "{answers:?}");
}

/// Returns the answer to a transaction of two groups that is repeated after their merge.
fn repeated_after_merge(format: u64, asked: &Asked) -> Answer {
    let mut cluster = Cluster::new(&[6], format);
    fill(&mut cluster);
    assert!(matches!(asked.send(&mut cluster, &key(0, 0)), Some(Answer::Executed(_))));
    cluster.reshard(&[], || 0);
    let merged = asked.send(&mut cluster, &key(0, 0)).unwrap();
    cluster.switch();
    assert!(asked.send(&mut cluster, &key(0, 0)).as_ref() == Some(&merged), "after a switch");
    merged
}

#[test]
fn merge_of_a_large_home_keeps_what_the_request_or_the_format_can_tell() {
    let reads = vec![Step::GetLong(0), Step::GetLong(1)];
    let then = [&reads[..], &[Step::Add(7)]].concat();
    for (test, in_format_3, in_format_4) in [
        (None, Some(true), Some(true)),
        (Some((7, true)), None, Some(true)),
        (Some((7, false)), None, Some(false)),
    ] {
        let asked = Asked::Txn { test, then: then.clone(), or_else: reads.clone() };
        let answers = [3, 4].map(|format| repeated_after_merge(format, &asked));
        assert!(answers == [in_format_3, in_format_4].map(Answer::NotKept), "{test:?}");
    }
}
