//! Decides what is known of the writes of an entry that have an idempotency key each.

use super::{Known, Lost, Replay, Targets, Uncertain, invalid, is_linked};
use tetrarch_model::{Action, Command, MetadataCache, WriteKey, records, rows};
use tetrarch_storage::StorageError;

impl Replay<'_> {
    /// Removes the targets whose writes their records refuse, and doubts those whose records are not known.
    pub(super) fn check_write_keys(
        &mut self,
        command: &Command,
        targets: &mut Targets,
    ) -> Result<(), StorageError> {
        let Command::RequestV2(asked) = command else { return Ok(()) };
        let Action::KeyedMany(space, ops, keys) = &asked.request.action else { return Ok(()) };
        let (mut cache, mut rest) = (MetadataCache::default(), Known);
        for (op, WriteKey { scoped, quoted }) in ops.iter().zip(keys) {
            let (row, id) = (rows::data_key(space.id, &op.key), (scoped.space, scoped.key.clone()));
            let found = records::check_key(&mut cache, &self.group, asked, scoped, quoted.as_ref());
            let admission = match found.map_err(invalid)? {
                // This attempt or the first one has taken effect.
                _ if self.unsettled.contains(&id) => Lost,
                Some(_) => {
                    targets.remove(&row);
                    continue;
                }
                None if self.has_no_record(scoped) => rest,
                None => Uncertain,
            };
            if admission != Known && is_linked(space, op) {
                rest = Uncertain;
            }
            let certainty = targets.entry(row).or_insert(Known);
            *certainty = admission.max(*certainty);
            self.unsettled.extend((*certainty != Known).then_some(id));
        }
        Ok(())
    }
}
