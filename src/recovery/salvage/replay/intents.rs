//! Replays transactions across groups over rows of which some are lost.
//!
//! Locks decide which commands take effect. So every later change is uncertain once the locks may differ from
//! those of the lost cluster.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Known, Lost, Replay, Targets, Uncertain, invalid, of_kind};
use tetrarch_model::transaction::batch::Batch;
use tetrarch_model::transaction::{Intent, LockTable, Settle, TxnId, TxnStatus, decode_table};
use tetrarch_model::ttl_index::TtlSummary;
use tetrarch_model::{
    Command, MetadataCache, NamespaceSpec, Reply, Request, RequestV2, Txn, apply, rows,
};
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::StorageError;

/// What the replay has seen of transactions across groups.
#[derive(Debug, Default)]
pub(super) struct Intents {
    /// The transactions of which the log has had a command, with the rows that they have yet to write.
    met: BTreeMap<TxnId, Vec<Bytes>>,
    /// Whether the locks may differ from those of the lost cluster.
    pub(super) are_doubtful: bool,
}

impl Replay<'_> {
    /// Notes a `Prepare`, which is always applied.
    pub(super) fn prepare(
        &mut self,
        request: &Request,
        id: TxnId,
        space: &NamespaceSpec,
        txn: &Txn,
    ) -> Result<(), StorageError> {
        let written = txn.writes().map(|op| rows::data_key(space.id, &op.key));
        self.intents.met.entry(id).or_insert_with(|| written.collect());
        // An intent also locks the leases of its keys.
        let leases = of_kind(rows::LEASE);
        let has_leases = self.doubts.touches(&leases)
            || TtlSummary::read(&self.group).map_err(invalid)?.keys() > 0
            || !tetrarch_model::leases(&self.group).map_err(invalid)?.is_empty();
        let lacks_key = txn.row_keys(space.id).any(|key| !self.doubts.is_known(&key));
        self.intents.are_doubtful |= self.admission(request) != Known || (has_leases && lacks_key);
        Ok(())
    }

    /// Notes a batch, which is always applied. Which of its members get an intent depends on all that they read.
    pub(super) fn batch(
        &mut self,
        outer: &RequestV2,
        space: &NamespaceSpec,
        asked: &Batch,
    ) -> Result<(), StorageError> {
        let mut is_known = asked.decide.is_none() || self.doubts.is_known(rows::ABORTS_KEY);
        for member in &asked.members {
            let txn = &member.part.txn;
            if let Some(request) = asked.prepare_of(member, outer, *space).request() {
                self.prepare(request, member.part.id, space, txn)?;
            }
            is_known &= self.transaction(space, txn) == Known
                && txn.row_keys(space.id).all(|key| self.doubts.is_known(&key));
        }
        self.intents.are_doubtful |= !is_known;
        if self.intents.are_doubtful && asked.decide.is_some() {
            // The log may end before it shows which members were committed.
            for op in outer.request.action.writes() {
                self.doubts.doubt(rows::data_key(space.id, &op.key));
            }
        }
        Ok(())
    }

    /// Returns the command to apply in place of one that ends transactions.
    pub(super) fn settle(&mut self, index: u64, asked: Settle) -> Result<Bytes, StorageError> {
        let (id, finish) = match asked {
            Settle::Finish { id, intent, outcome } => (id, Some((intent, outcome.succeeded))),
            Settle::Release(id) => (id, None),
            Settle::Resolve(_) | Settle::Forget(_) => return Ok(Command::Settle(asked).encode()),
        };
        let intent = self.group.decoded(&rows::intent_key(id), Intent::decode)?;
        let unwritten = self.intents.met.insert(id, Vec::new());
        if unwritten.is_none() && self.may_lack_older_intent(id, intent.is_some())? {
            self.doubt_all()?;
        }
        let named = intent.as_ref().zip(finish).filter(|(intent, (at, _))| intent.index == *at);
        let command = Command::Settle(asked);
        let Some(((space, prepared), succeeded)) =
            named.and_then(|(intent, (_, succeeded))| Some((intent.prepared()?, succeeded)))
        else {
            for key in unwritten.into_iter().flatten().filter(|_| finish.is_some()) {
                self.doubts.doubt(key);
            }
            return Ok(command.encode());
        };
        let then = prepared.part.txn.steps(succeeded).to_vec();
        let branch = Txn { compare: Vec::new(), then, or_else: Vec::new() };
        let numbering =
            intent.as_ref().map_or(Ok(Known), |it| self.numbering(index, &it.command))?;
        let order = if self.intents.are_doubtful { Uncertain } else { Known };
        let certainty = self.transaction(space, &branch).max(numbering).max(order);
        let targets: Targets = branch
            .writes()
            .map(|op| (rows::data_key(space.id, &op.key), certainty))
            .collect_btree();
        self.note_doubts(branch.writes(), &targets);
        if certainty == Lost && !self.is_out_of_turn(index, &command) {
            return Ok(Command::Settle(Settle::Release(id)).encode());
        }
        self.note_outcome(index, &command, &targets)?;
        Ok(command.encode())
    }

    /// Returns whether a `Finish` changes nothing yet, and comes again after an earlier member of its batch.
    fn is_out_of_turn(&self, index: u64, command: &Command) -> bool {
        let outcome = apply(&mut MetadataCache::default(), &self.group, index, command);
        outcome.is_ok_and(|it| it.reply == Reply::TxnStatus(TxnStatus::OutOfTurn))
    }

    /// Returns whether the locks or the row of an intent from before the checkpoint may be lost.
    fn may_lack_older_intent(&self, id: TxnId, has_row: bool) -> Result<bool, StorageError> {
        let row = self.group.row(rows::LOCKS_KEY)?;
        let table: LockTable = decode_table(row.as_ref()).map_err(invalid)?;
        Ok(match table.locks.iter().any(|locks| locks.id == id) {
            true => !has_row,
            false => {
                !self.doubts.is_known(rows::LOCKS_KEY)
                    && (has_row || !self.doubts.is_known(&rows::intent_key(id)))
            }
        })
    }

    /// Notes that any key or lock may have been changed, created or deleted.
    fn doubt_all(&mut self) -> Result<(), StorageError> {
        self.intents.are_doubtful = true;
        let Self { group, doubts, .. } = self;
        for range in [rows::DATA, rows::LOCK].map(of_kind) {
            doubts.marks.retain(|key, _| !range.contains(key));
            doubts.clear(range.clone());
            doubts.lost.push(range.clone());
            group.for_each(&range, &mut |key, _row| {
                doubts.set(Bytes::copy_from_slice(&key), Uncertain);
                Ok(())
            })?;
        }
        doubts.lost.sort_by(|one, other| one.start.cmp(&other.start));
        Ok(())
    }
}
