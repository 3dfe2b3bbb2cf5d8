//! The state machines of the groups in memory: the model applies entries, as on a real node.
//!
//! Promises: an entry has the reply and the changes that the state machine of `consensus` would
//! give it, with one entry in each batch; the changes that the model records become history. Relies
//! on `model::apply` and `placement`.

use std::collections::BTreeMap;

use bytes::Bytes;

use tetrarch_model::{
    self as model, Action, Command, GroupId, MetadataCache, Outcome, Reply, Request, View,
    ViewError,
};
use tetrarch_placement::{Catalog, CatalogCommand};
use tetrarch_storage::Effect;
use tetrarch_storage::state::Change;

/// The rows of all groups.
pub(super) type AllRows = BTreeMap<(GroupId, Bytes), Bytes>;

/// The state of a group before the entry at `index`.
pub(super) struct Group<'a> {
    pub(super) rows: &'a mut AllRows,
    pub(super) history: &'a mut Vec<(GroupId, Change)>,
    pub(super) id: GroupId,
    pub(super) index: u64,
}

impl Group<'_> {
    /// Applies a command; `catalog` is the one that was applied so far.
    pub(super) fn apply(&mut self, command: &Command, catalog: &mut Catalog) -> Reply {
        let mut metadata = MetadataCache::default();
        let outcome = match (command, command.request()) {
            (Command::Catalog(bytes), _) => change(catalog, bytes),
            (_, Some(Request { action: Action::Catalog(bytes), .. })) => {
                self.change_idempotently(&mut metadata, command, bytes, catalog)
            }
            _ => model::apply(&mut metadata, self, self.index, command).unwrap(),
        };
        self.put(outcome.effects);
        self.put(metadata.flush());
        outcome.reply
    }

    fn change_idempotently(
        &self,
        metadata: &mut MetadataCache,
        command: &Command,
        bytes: &Bytes,
        catalog: &mut Catalog,
    ) -> Outcome {
        if let Some(reply) = model::records::check(metadata, self, command).unwrap() {
            return Outcome { reply, effects: Vec::new(), leases: Vec::new() };
        }
        let reply = change(catalog, bytes).reply;
        model::records::store(metadata, self, self.index, command, reply).unwrap()
    }

    fn put(&mut self, effects: Vec<Effect>) {
        let mut seq = 0;
        for Effect { key, value, history: recorded } in effects {
            if let Some(recorded) = recorded {
                let (index, before, after) = (self.index, recorded.before, value.clone());
                let (key, change_kind) = (key.clone(), recorded.change_kind);
                self.history
                    .push((self.id, Change { index, seq, key, before, after, change_kind }));
                seq += 1;
            }
            match value {
                Some(value) => self.rows.insert((self.id, key), value),
                None => self.rows.remove(&(self.id, key)),
            };
        }
    }
}

fn change(catalog: &mut Catalog, bytes: &Bytes) -> Outcome {
    let reply = catalog.apply(&CatalogCommand::decode(bytes).unwrap());
    Outcome { reply: Reply::Catalog(reply.encode()), effects: Vec::new(), leases: Vec::new() }
}

impl View for Group<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(self.rows.get(&(self.id, Bytes::copy_from_slice(key))).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        let at = |key| (self.id, Bytes::copy_from_slice(key));
        let rows = self.rows.range(at(from)..at(to)).take(limit);
        Ok(rows.map(|((_, key), row)| (key.clone(), row.clone())).collect())
    }
}
