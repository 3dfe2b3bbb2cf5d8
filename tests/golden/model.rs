//! Runs `model/` scripts: one group, its log index, its rows.
//!
//! Every command goes through its bytes, as on its way through a log, and the trace shows the reply
//! and each changed row. The commands are those that a node proposes, or else those of release 0.1.0.
//!
//! * `own FIRST..LAST... epoch=N`: the group owns these slots
//! * `put KEY VALUE`, `delete KEY`, `append KEY TEXT`, `add KEY NUMBER`, `merge KEY JSON`, each with
//!   `slot=N [ns=N] [once=KEY] [at=N | missing=1] [ttl=MS | lease=ID] [ordered=1] [quota=N]`
//! * `grant ID ttl=MS`, `renew ID`, `revoke ID`: a lease
//! * `lock NAME slot=N lease=ID`, `unlock NAME slot=N lease=ID`: waits in the queue
//! * `tend [expire=ID renewed=N] [forget=N] [purge=NS]`: what a leader does
//! * `catalog TEXT`: a catalog command, which has no business here
//! * `replay`: applies all commands so far to an empty group, and compares
//! * `rows`: all rows

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bytes::Bytes;
use goldenscript::{ArgumentConsumer, Context, Runner};
use tetrarch::model::rows::{split_lease_key, split_lock_key, split_usage_key};
use tetrarch::model::{
    Action, Command, Effect, HolderProof, KeyExpiry, KeyOp, LeaseId, LeaseOp, LeaseRow, LockOp,
    LockRow, Maintenance, MetadataCache, NamespaceId, NamespaceSpec, NamespaceUsage, NumberOp,
    OWNED_KEY, Ownership, Patch, Precondition, Request, RequestFacts, ReturnRow, Row,
    ScopedIdempotencyKey, Slot, SlotRange, View, ViewError, WriteIndex, WriteOp, apply,
    split_data_key,
};

use super::{ScriptError, named, next, optional, positionals};

#[derive(Debug, Default)]
pub(crate) struct GroupRunner {
    /// The commands so far; the first has index 1.
    log: Vec<Bytes>,
    rows: Rows,
    /// Whether the log gets the commands as release 0.1.0 has written them.
    is_version_1: bool,
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Rows(BTreeMap<Bytes, Bytes>);

impl View for Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        let range = Bytes::copy_from_slice(from)..Bytes::copy_from_slice(to);
        let rows = self.0.range(range).take(limit);
        Ok(rows.map(|(key, value)| (key.clone(), value.clone())).collect())
    }
}

impl Rows {
    /// Makes changes.
    pub(crate) fn take(&mut self, effects: Vec<Effect>) {
        for Effect { key, value, .. } in effects {
            match value {
                Some(value) => self.0.insert(key, value),
                None => self.0.remove(&key),
            };
        }
    }

    /// Applies an entry and says what it came to.
    fn apply(&mut self, index: u64, entry: &Bytes) -> Result<String, ScriptError> {
        let command = Command::decode(entry)?;
        let mut cache = MetadataCache::default();
        let outcome = apply(&mut cache, self, index, &command)?;
        let mut trace = format!("{index}: {:?}\n", outcome.reply);
        for Effect { key, value, .. } in outcome.effects.into_iter().chain(cache.flush()) {
            let (sign, row) = match value {
                Some(value) => ("", {
                    self.0.insert(key.clone(), value.clone());
                    value
                }),
                None => match self.0.remove(&key) {
                    Some(row) => ("removed ", row),
                    None => continue,
                },
            };
            if let Some(shown) = shown(&key, &row)? {
                writeln!(trace, "   {sign}{shown}")?;
            }
        }
        Ok(trace)
    }
}

impl GroupRunner {
    /// Creates a runner that replays a log of release 0.1.0.
    pub(crate) fn in_version_1() -> Self {
        Self { is_version_1: true, ..Self::default() }
    }

    fn request(
        &self,
        args: &mut ArgumentConsumer<'_>,
        slot: Slot,
        action: Action,
    ) -> Result<Command, ScriptError> {
        let idempotency_key = optional::<String>(args, "once")?.map(|key| ScopedIdempotencyKey {
            space: NamespaceId(1),
            key: key.into(),
            fingerprint: [0; 16],
        });
        let request = Request { epoch: u64::MAX, at_ms: 0, idempotency_key, action };
        if self.is_version_1 {
            return Ok(Command::Request(request));
        }
        let known_index = u64::try_from(self.log.len())?;
        let facts = RequestFacts { known_index, ..RequestFacts::default() };
        Ok(Command::for_request(request, slot, facts))
    }

    fn propose(&mut self, command: &Command) -> Result<String, ScriptError> {
        let entry = command.encode();
        let index = u64::try_from(self.log.len())? + 1;
        let trace = self.rows.apply(index, &entry)?;
        self.log.push(entry);
        Ok(trace)
    }

    fn replay(&self) -> Result<String, ScriptError> {
        let mut rows = Rows::default();
        for (index, entry) in (1..).zip(&self.log) {
            rows.apply(index, entry)?;
        }
        let same = if rows == self.rows { "the same rows" } else { "OTHER ROWS" };
        Ok(format!("{} entries give {same}\n", self.log.len()))
    }
}

impl Runner for GroupRunner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &Self::Command, _context: &Context) -> Result<String, ScriptError> {
        let mut args = command.consume_args();
        let proposal = match command.name.as_str() {
            "own" => {
                let epoch = named(&mut args, "epoch")?;
                let ranges = positionals(&mut args).map(range).collect::<Result<_, _>>()?;
                Command::SetOwnership { ranges, epoch }
            }
            "grant" | "renew" | "revoke" => {
                let id: LeaseId = next(&mut args, "a lease")?;
                let op = match command.name.as_str() {
                    "grant" => LeaseOp::Grant { id, ttl_ms: named(&mut args, "ttl")? },
                    "renew" => LeaseOp::Renew { id },
                    _ => LeaseOp::Revoke { id },
                };
                self.request(&mut args, id.slot(), Action::Lease(op))?
            }
            "lock" | "unlock" => {
                let (slot, lease) = (slot(&mut args)?, named::<LeaseId>(&mut args, "lease")?);
                let name = Bytes::from(next::<String>(&mut args, "a name")?);
                let op = if command.name == "lock" {
                    LockOp::Acquire { slot, name, lease, owner: String::new(), queue: true }
                } else {
                    LockOp::Release { slot, name, by: HolderProof::Lease(lease) }
                };
                let spec = namespace_spec(&mut args)?;
                self.request(&mut args, slot, Action::Lock(spec, op))?
            }
            "tend" if self.is_version_1 => Command::Maintenance(maintenance(&mut args)?),
            "tend" => Command::for_maintenance(maintenance(&mut args)?, 0),
            "put" | "delete" | "append" | "add" | "merge" => {
                let spec = namespace_spec(&mut args)?;
                let op = write(&command.name, &mut args)?;
                self.request(&mut args, op.slot, Action::Key(spec, op))?
            }
            "catalog" => Command::Catalog(Bytes::from(next::<String>(&mut args, "a text")?)),
            "replay" => return self.replay(),
            "rows" => {
                let mut trace = String::new();
                for (key, value) in &self.rows.0 {
                    if let Some(shown) = shown(key, value)? {
                        writeln!(trace, "{shown}")?;
                    }
                }
                return Ok(trace);
            }
            other => return Err(format!("there is no command {other}").into()),
        };
        args.reject_next()?;
        self.propose(&proposal)
    }
}

fn slot(args: &mut ArgumentConsumer<'_>) -> Result<Slot, ScriptError> {
    Ok(Slot::try_from(named::<u16>(args, "slot")?)?)
}

fn namespace_spec(args: &mut ArgumentConsumer<'_>) -> Result<NamespaceSpec, ScriptError> {
    Ok(NamespaceSpec {
        id: NamespaceId(optional(args, "ns")?.unwrap_or(1)),
        ordered: optional::<u8>(args, "ordered")?.is_some(),
        recorded: true,
        quota: optional(args, "quota")?,
        value_bytes_max: 1024,
    })
}

fn maintenance(args: &mut ArgumentConsumer<'_>) -> Result<Maintenance, ScriptError> {
    let expire = match optional(args, "expire")? {
        Some(id) => vec![(id, named(args, "renewed")?)],
        None => Vec::new(),
    };
    let purge = optional(args, "purge")?.map(|namespace| (NamespaceId(namespace), 100));
    let forget = optional(args, "forget")?.unwrap_or(0);
    Ok(Maintenance {
        expired_leases: expire,
        remote_expired: Vec::new(),
        idempotency_up_to: forget,
        purge,
    })
}

fn write(name: &str, args: &mut ArgumentConsumer<'_>) -> Result<KeyOp, ScriptError> {
    let expiry = match (optional(args, "ttl")?, optional(args, "lease")?) {
        (Some(ttl_ms), _) => KeyExpiry::Ttl(ttl_ms),
        (None, Some(lease)) => KeyExpiry::Lease(lease),
        (None, None) => KeyExpiry::None,
    };
    let precondition = match (optional(args, "at")?, optional::<u8>(args, "missing")?) {
        (Some(at), _) => Precondition::Any(vec![WriteIndex(at)]),
        (None, Some(_)) => Precondition::Missing,
        (None, None) => Precondition::None,
    };
    let slot = slot(args)?;
    let key = Bytes::from(next::<String>(args, "a key")?);
    let op = match name {
        "delete" => WriteOp::Delete,
        "put" => {
            let value = Bytes::from(next::<String>(args, "a value")?);
            WriteOp::Put { value, content_type: None, expiry }
        }
        "add" => WriteOp::Patch { patch: Patch::Number(NumberOp::Add(next(args, "a number")?)) },
        _ => {
            let text = Bytes::from(next::<String>(args, "a text")?);
            let patch = if name == "merge" { Patch::Merge(text) } else { Patch::Append(text) };
            WriteOp::Patch { patch }
        }
    };
    Ok(KeyOp { slot, key, precondition, op, return_row: ReturnRow::Nothing })
}

fn range(text: &str) -> Result<SlotRange, ScriptError> {
    let (first, last) = text.split_once("..").ok_or("a range is FIRST..LAST")?;
    let slot = |text: &str| Ok::<_, ScriptError>(Slot::try_from(text.parse::<u16>()?)?);
    Ok(SlotRange { first: slot(first)?, last: slot(last)? })
}

/// A row in words; `None` for one that only says again what others say.
fn shown(row_key: &[u8], value: &Bytes) -> Result<Option<String>, ScriptError> {
    if row_key == OWNED_KEY {
        let Ownership { ranges, epoch } = Ownership::decode(value)?;
        let ranges: Vec<_> = ranges
            .iter()
            .map(|range| format!("{}..{}", range.first.get(), range.last.get()))
            .collect();
        return Ok(Some(format!("owned at epoch {epoch}: {}", ranges.join(" "))));
    }
    if let Some((namespace, key)) = split_data_key(row_key) {
        let Row { created, write_index: at, revision, version, lease, value, .. } =
            Row::decode(value)?;
        let (key, value) = (String::from_utf8_lossy(key), String::from_utf8_lossy(&value));
        let lease = lease.map_or(String::new(), |lease| format!(" lease {lease}"));
        return Ok(Some(format!(
            "{namespace}/{key} = {value:?} created {created} at {at} revision {revision} version \
             {version}{lease}"
        )));
    }
    if let Some(namespace) = split_usage_key(row_key) {
        let NamespaceUsage { bytes, keys, counter, .. } = NamespaceUsage::decode(value)?;
        return Ok(Some(format!("{namespace}: {keys} keys, {bytes} bytes, counter {counter}")));
    }
    if let Some(id) = split_lease_key(row_key) {
        let LeaseRow { ttl_ms, renewed, remote: borrowed, keys, .. } = LeaseRow::decode(value)?;
        let whose = if borrowed { "borrowed " } else { "" };
        return Ok(Some(format!("{whose}lease {id}: {ttl_ms} ms from {renewed}, {keys} keys")));
    }
    if let Some((namespace, name)) = split_lock_key(row_key) {
        let tokens: Vec<_> =
            LockRow::decode(value)?.queue.iter().map(|place| place.token).collect();
        let name = String::from_utf8_lossy(name);
        return Ok(Some(format!("{namespace}/{name} lock {tokens:?}")));
    }
    Ok(None)
}
