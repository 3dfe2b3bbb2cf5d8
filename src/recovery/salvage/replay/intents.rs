//! Replays the end of a transaction across groups over rows of which some are lost.

use bytes::Bytes;

use super::{Known, Lost, Replay, Targets, invalid, of_kind, writes_of};
use tetrarch_model::transaction::{Intent, KeyHash, LockTable, Settle, TxnId, decode_table};
use tetrarch_model::{Command, Txn, rows};
use tetrarch_storage::StorageError;

impl Replay<'_> {
    /// Returns the command to apply in place of one that ends transactions.
    pub(super) fn settle(&mut self, index: u64, asked: Settle) -> Result<Bytes, StorageError> {
        let (id, finish) = match asked {
            Settle::Finish { id, intent, succeeded } => (id, Some((intent, succeeded))),
            Settle::Release(id) => (id, None),
            Settle::Resolve(_) | Settle::Forget(_) => return Ok(Command::Settle(asked).encode()),
        };
        let intent = self.group.decoded(&rows::intent_key(id), Intent::decode)?;
        if self.met.insert(id) {
            self.note_older_intent(id, finish.is_some() && intent.is_none())?;
        }
        let named = intent.as_ref().zip(finish).filter(|(intent, (at, _))| intent.index == *at);
        let command = Command::Settle(asked);
        let Some(((space, prepared), succeeded)) =
            named.and_then(|(intent, (_, succeeded))| Some((intent.prepared()?, succeeded)))
        else {
            return Ok(command.encode());
        };
        let then = prepared.part.txn.steps(succeeded).to_vec();
        let branch = Txn { compare: Vec::new(), then, or_else: Vec::new() };
        let numbering =
            intent.as_ref().map_or(Ok(Known), |it| self.numbering(index, &it.command))?;
        let certainty = self.transaction(space, &branch).max(numbering);
        let targets: Targets =
            writes_of(&branch).map(|op| (rows::data_key(space.id, &op.key), certainty)).collect();
        self.note_doubts(writes_of(&branch), &targets);
        if certainty == Lost {
            return Ok(Command::Settle(Settle::Release(id)).encode());
        }
        self.note_outcome(index, &command, &targets)?;
        Ok(command.encode())
    }

    /// Notes what depends on an intent from before the checkpoint, if its locks or its row are lost.
    fn note_older_intent(&mut self, id: TxnId, lacks_writes: bool) -> Result<(), StorageError> {
        let table: LockTable =
            decode_table(self.group.row(rows::LOCKS_KEY)?.as_ref()).map_err(invalid)?;
        let locks = table.locks.into_iter().find(|locks| locks.id == id);
        let lacks_locks = locks.is_none() && !self.doubts.is_known(rows::LOCKS_KEY);
        if lacks_locks {
            // The lost cluster may have refused any write so far.
            for key in self.doubts.written.clone() {
                self.doubts.doubt(key);
            }
        }
        if !lacks_writes
            || self.doubts.is_known(&rows::intent_key(id))
            || (locks.is_none() && !lacks_locks)
        {
            return Ok(());
        }
        let Self { group, doubts, .. } = self;
        group.for_each(&of_kind(rows::DATA), &mut |key, _row| {
            let key = Bytes::copy_from_slice(&key);
            if rows::split_data_key(&key).is_some_and(|(namespace, key)| {
                locks.as_ref().is_none_or(|locks| locks.keys.writes(KeyHash::of(namespace, key)))
            }) {
                doubts.doubt(key);
            }
            Ok(())
        })
    }
}
