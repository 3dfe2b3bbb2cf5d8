//! Opens and closes the state, and decides whether the working index can be reused.
//!
//! A clean stop writes every change to the index, ends sled's threads, syncs sled's files, and then
//! writes the clean marker. An open first removes the marker durably. The index is reused only if
//! there is a marker that names the index's generation, the totals of each group match its rows,
//! and each group's checkpoint is the one that the rows are based on. Otherwise the index is
//! removed, which loses nothing: its rows are also in the log after the checkpoints.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};

use super::group::{Group, Layers};
use super::history_flush::flush_threshold;
use super::history_format::{self, FrozenHistory};
use super::history_index::HistoryIndex;
use super::idle::Activity;
use super::options::{IndexRebuild, RebuildProgress, StateOptions};
use super::snapshot::from_checkpoint;
use super::stored_chunks::StoredChunks;
use super::{FlushSignals, Handle, Inner, State, StateMetrics};
use crate::checkpoint::{Applied, CheckpointStore, RowTotals};
use crate::engine::{
    Engine, EngineRow, Failure, GuardedEngine, Keyspace, MemoryEngine, SledEngine, contain,
};
use crate::limits::INDEX_SCAN_ROWS;
use crate::{Disk, GroupId, OpenMode, StorageError};
use tetrarch_runtime::{CollectBTree, Env, causes};

const MARKER: &str = "state.clean";
const MARKER_TEMPORARY: &str = "state.clean.tmp";
const MARKER_MAGIC: &[u8; 8] = b"TTRCLEAN";
const INDEX_DIR: &str = "index";
/// The keyspace for metadata of the index; no group has this id.
const META: Keyspace = Keyspace::MAX;
const GENERATION: &[u8] = b"generation";

/// Totals of a group's rows in the index; written by a clean stop.
#[derive(Debug, Serialize, Deserialize)]
struct IndexTotals {
    index: u64,
    metadata: Bytes,
    /// Applied index of the checkpoint that the rows are based on.
    base: Option<u64>,
    rows: u64,
    digest: u64,
    bytes: u64,
}

type GroupTotals = BTreeMap<GroupId, IndexTotals>;

impl State {
    /// Opens the state of a node. `real_root` is the directory for sled's files; without it the
    /// working index is in memory and no thread is started, as simulations need it. `progress` is
    /// called for each group that is checked after an unclean stop.
    #[allow(
        clippy::needless_pass_by_value,
        reason = "callers pass values that they no longer need"
    )]
    pub fn open(
        disk: Arc<dyn Disk>,
        real_root: Option<PathBuf>,
        options: StateOptions,
        env: &Env,
        metrics: StateMetrics,
        progress: &dyn Fn(RebuildProgress),
    ) -> Result<Self, StorageError> {
        let started = env.clock.now();
        let marker = consume_clean_marker(&*disk)?;
        let may_be_damaged = real_root.is_some() && marker.is_err();
        let bytes_left = may_be_damaged.then_some(options.verify_at_start_bytes);
        let mut verification = Verification { bytes_left, later: Vec::new() };
        let verifies = &mut |group, bytes| verification.takes(group, bytes);
        let StateOptions { copies_checkpoints, block_index_bytes, .. } = options;
        let (checkpoints, mut damaged) =
            CheckpointStore::open(disk.clone(), copies_checkpoints, block_index_bytes, verifies)?;
        if !options.opens_without_damaged
            && let Some((_, error)) = damaged.pop_first()
        {
            return Err(error);
        }
        let failure = Failure::default();
        let index = match &real_root {
            None => Index::fresh(Arc::new(MemoryEngine::default()), 0, None),
            Some(root) => {
                open_index(&root.join(INDEX_DIR), marker, &checkpoints, &options, env, &failure)?
            }
        };
        let progress: &dyn Fn(RebuildProgress) =
            if index.rebuild_reason.is_some() { progress } else { &|_| {} };
        let (groups, done) =
            open_groups(&*disk, &checkpoints, index.group_totals, &options, progress)?;
        let took = env.clock.now().since(started);
        let rebuild =
            index.rebuild_reason.map(|reason| IndexRebuild { reason, progress: done, took });
        if let Some(rebuild) = &rebuild {
            log_rebuild(rebuild);
            metrics.rebuilds.inc();
        }
        let history_bytes = groups.values().map(|layers| layers.history.bytes()).sum();
        let group = |(id, layers)| (id, Arc::new(Group::new(id, layers)));
        let inner = Arc::new(Inner {
            has_current_formats: false.into(),
            has_times: (checkpoints.has_increments() && groups.values().any(has_times)).into(),
            history_index: HistoryIndex::new(real_root.as_deref()),
            history_flush_bytes: flush_threshold(&options, 0, 0).into(),
            activity: Activity::new(env.clock.now()),
            disk,
            env: env.clone(),
            options,
            metrics,
            engine: index.engine,
            generation: index.generation,
            checkpoints,
            groups: RwLock::new(groups.into_iter().map(group).collect_btree()),
            memtable_bytes: AtomicUsize::new(0),
            history_bytes: AtomicUsize::new(history_bytes),
            stored_chunks: StoredChunks::default(),
            lacks_space: false.into(),
            making_space: Mutex::default(),
            is_flush_refused: false.into(),
            space: super::Space::default(),
            retention: Mutex::default(),
            damaged: Mutex::new(
                damaged.iter().map(|(group, error)| (*group, causes(error))).collect_btree(),
            ),
            rebuild,
            failure,
            stopping: false.into(),
            background: real_root.is_some(),
            signals: FlushSignals::default(),
        });
        let threads =
            if inner.background { start_threads(&inner, verification.later) } else { Vec::new() };
        Ok(Self(Arc::new(Handle { inner, threads: Mutex::new(threads) })))
    }

    /// Stops cleanly: writes all changes to a checkpoint or the working index, syncs its files, then
    /// writes the marker; a full disk gets none. Later calls that change the state fail. Blocks.
    pub fn close(&self) -> Result<(), StorageError> {
        let inner = &*self.0.inner;
        inner.check()?;
        self.0.stop_threads();
        inner.engine.clear(META)?;
        inner.engine.insert(META, GENERATION, &inner.generation.to_be_bytes())?;
        let groups: Vec<_> = inner.groups.read().values().cloned().collect();
        let mut histories = Vec::new();
        for group in groups {
            let _moving = group.moving.lock();
            // The next start would remove the history files that no checkpoint has taken.
            if !inner.flush(&group, false)? || group.layers.read().has_flushed_history() {
                tracing::warn!(
                    "the disk has no room for the rows in memory: the next start applies the log again"
                );
                return inner.engine.close();
            }
            let base = inner.checkpoints.current(group.id).map(|base| base.applied().index);
            let mut layers = group.layers.write();
            let Some(Applied { index, metadata }) = layers.applied.clone() else { continue };
            // The next start applies no entry up to this index again.
            assert!(
                layers.active.len() == 0 && layers.frozen.is_empty(),
                "group {}: a clean stop at index {index} leaves rows in memory",
                group.id
            );
            let history = FrozenHistory::of(&mut layers.history, inner.has_times());
            histories.push((group.id, history, (base.unwrap_or(0), index)));
            let RowTotals { rows, digest, bytes } = layers.delta;
            let totals = IndexTotals { index, metadata, base, rows, digest, bytes };
            let encoded = postcard::to_vec(&totals).expect("totals are plain data");
            inner.engine.insert(META, &group.id.to_be_bytes(), &encoded)?;
        }
        inner.engine.close()?;
        if inner.background {
            let written = history_format::write_stop(&*inner.disk, &histories);
            match written.and_then(|()| write_marker(&*inner.disk, inner.generation)) {
                Err(error) if error.is_refused_write() => {
                    tracing::warn!(
                        "the disk has no room for the history in memory: the next start applies the log again"
                    );
                    history_format::remove_stop(&*inner.disk)?;
                }
                written => written?,
            }
        }
        Ok(())
    }
}

/// Returns whether the manifest of a group shows that the times of histories may be stored.
fn has_times(layers: &Layers) -> bool {
    layers.base.as_ref().is_some_and(|base| base.parts().floors.times.is_some())
}

/// Decides which checkpoints are checked before the node serves.
struct Verification {
    /// `None` after a clean stop.
    bytes_left: Option<u64>,
    /// The groups that are checked in the background.
    later: Vec<GroupId>,
}

impl Verification {
    fn takes(&mut self, group: GroupId, bytes: u64) -> bool {
        let Some(left) = &mut self.bytes_left else { return false };
        let fits = bytes <= *left;
        if fits {
            *left -= bytes;
        } else {
            self.later.push(group);
        }
        fits
    }
}

fn start_threads(inner: &Arc<Inner>, unverified: Vec<GroupId>) -> Vec<JoinHandle<()>> {
    let start = |name, work: Box<dyn FnOnce(&Inner) + Send>| {
        let own = Arc::clone(inner);
        inner.env.tasks.thread(name, move || work(&own))
    };
    let verify = move |inner: &Inner| {
        for checkpoint in unverified.iter().filter_map(|group| inner.checkpoints.current(*group)) {
            if let Err(error) = checkpoint.verify(&|| inner.stopping.load(Ordering::Relaxed))
                && let Err(error) = inner.lose_history(&checkpoint, error)
            {
                inner.fail(&error);
            }
        }
    };
    vec![
        start("state-flush", Box::new(Inner::flush_in_background)),
        start("state-merge", Box::new(|inner| inner.merge_in_background(true))),
        start("state-merge-long", Box::new(|inner| inner.merge_in_background(false))),
        start("state-history", Box::new(Inner::index_history_in_background)),
        start("state-verify", Box::new(verify)),
    ]
}

/// Creates the layers of all groups from their checkpoints, and from the totals of a clean stop.
fn open_groups(
    disk: &dyn Disk,
    checkpoints: &CheckpointStore,
    group_totals: GroupTotals,
    options: &StateOptions,
    progress: &dyn Fn(RebuildProgress),
) -> Result<(BTreeMap<GroupId, Layers>, RebuildProgress), StorageError> {
    let mut done =
        RebuildProgress { groups_total: checkpoints.groups().len(), ..Default::default() };
    let mut groups = BTreeMap::new();
    for checkpoint in
        checkpoints.groups().into_iter().filter_map(|group| checkpoints.current(group))
    {
        done.groups += 1;
        done.rows += checkpoint.rows();
        done.bytes += checkpoint.bytes();
        let group = checkpoint.group();
        let layers = from_checkpoint(checkpoint, options.history_bytes)?;
        let has_history = layers.history.bytes() > 0;
        groups.insert(group, layers);
        // That passes over all groups, and thousands of them may be shards, which have no history.
        if has_history {
            attach_histories(&mut groups, options.history_bytes);
        }
        progress(done);
    }
    let reusable = !group_totals.is_empty();
    for (group, totals) in group_totals {
        let layers: &mut Layers = groups.entry(group).or_default();
        layers.applied = Some(Applied { index: totals.index, metadata: totals.metadata });
        layers.delta = RowTotals { rows: totals.rows, digest: totals.digest, bytes: totals.bytes };
    }
    if reusable {
        // Values that two changes shared are read twice. The flusher then writes what exceeds the limit.
        let copies = if checkpoints.has_increments() { 2 } else { 1 };
        let bytes_max = options.history_bytes.saturating_mul(copies);
        history_format::add_stop(disk, &mut groups, bytes_max);
        attach_histories(&mut groups, bytes_max);
    }
    history_format::remove_stop(disk)?;
    Ok((groups, done))
}

/// Drops the oldest changes of the longest histories until all together are within the limit.
fn attach_histories(groups: &mut BTreeMap<GroupId, Layers>, bytes_max: usize) {
    while groups.values().map(|layers| layers.history.bytes()).sum::<usize>() > bytes_max {
        let largest = groups.values_mut().max_by_key(|layers| layers.history.bytes());
        if largest.is_none_or(|layers| layers.history.forget_oldest().is_none()) {
            return;
        }
    }
}

/// An opened index, and the totals if it can be reused.
struct Index {
    engine: Arc<dyn Engine>,
    generation: u64,
    group_totals: GroupTotals,
    rebuild_reason: Option<String>,
}

impl Index {
    fn fresh(engine: Arc<dyn Engine>, generation: u64, rebuild_reason: Option<String>) -> Self {
        Self { engine, generation, group_totals: GroupTotals::new(), rebuild_reason }
    }
}

#[allow(clippy::disallowed_methods, reason = "sled's directory is outside of Disk")]
fn open_index(
    dir: &Path,
    marker: Result<u64, String>,
    checkpoints: &CheckpointStore,
    options: &StateOptions,
    env: &Env,
    failure: &Failure,
) -> Result<Index, StorageError> {
    let guard = |engine| -> Arc<dyn Engine> {
        Arc::new(GuardedEngine::new(engine, failure.clone(), env.tasks.clone()))
    };
    let reusable = marker.and_then(|generation| {
        let engine = SledEngine::open(dir, options.index_cache_bytes).map_err(|e| causes(&e))?;
        // Reads run in `contain` as well: sled may panic on damage at any point, also while an
        // engine that is not reused is dropped.
        let reusable = contain(move || {
            let group_totals = verify_index(&engine, generation, checkpoints);
            group_totals.map(|group_totals| (engine, generation, group_totals))
        });
        reusable.map_err(|e| causes(&e))?
    });
    let reason = match reusable {
        Ok((engine, generation, group_totals)) => {
            let engine = guard(engine);
            // The next clean stop writes them anew; until then the index can be empty.
            engine.clear(META)?;
            return Ok(Index { engine, generation, group_totals, rebuild_reason: None });
        }
        Err(reason) => reason,
    };
    // A node that has given up its unused cluster has left the directory empty.
    let existed = dir.read_dir().is_ok_and(|mut entries| entries.next().is_some());
    if dir.exists() {
        std::fs::remove_dir_all(dir)
            .or_else(|_not_a_directory| std::fs::remove_file(dir))
            .map_err(|e| StorageError::io("remove working index", dir, e))?;
    }
    let engine = guard(SledEngine::open(dir, options.index_cache_bytes)?);
    // The first start of a node has no index to reuse.
    let rebuild_reason = (existed || !checkpoints.groups().is_empty()).then_some(reason);
    Ok(Index::fresh(engine, env.rng.next(), rebuild_reason))
}

/// Checks the whole index against the totals of its clean stop; the error describes the first
/// difference.
fn verify_index(
    engine: &dyn Engine,
    generation: u64,
    checkpoints: &CheckpointStore,
) -> Result<GroupTotals, String> {
    let text = |e: StorageError| causes(&e);
    let found = engine.get(META, GENERATION).map_err(text)?;
    if found.as_deref() != Some(&generation.to_be_bytes()[..]) {
        return Err("the working index is not the one of the clean marker".to_owned());
    }
    let mut group_totals = GroupTotals::new();
    // Group ids are eight bytes long, so the key `generation` is never one.
    for (key, value) in all_rows(engine, META).map_err(text)? {
        let Ok(key) = <[u8; 8]>::try_from(&key[..]) else { continue };
        let totals = postcard::from_bytes(&value)
            .map_err(|e| format!("cannot decode the totals of a group: {e}"))?;
        group_totals.insert(GroupId::from_be_bytes(key), totals);
    }
    for group in checkpoints.groups() {
        if !group_totals.contains_key(&group) {
            return Err(format!("the working index has no totals of group {group}"));
        }
    }
    for (group, totals) in &group_totals {
        let base = checkpoints.current(*group).map(|checkpoint| checkpoint.applied().index);
        if base != totals.base {
            return Err(format!("the rows of group {group} are based on another checkpoint"));
        }
        let found = row_totals(engine, *group).map_err(text)?;
        if (found.rows, found.digest) != (totals.rows, totals.digest) {
            return Err(format!("the rows of group {group} do not match their totals"));
        }
    }
    Ok(group_totals)
}

fn row_totals(engine: &dyn Engine, space: Keyspace) -> Result<RowTotals, StorageError> {
    let mut totals = RowTotals::default();
    each_chunk(engine, space, &mut |rows| {
        for (key, value) in rows {
            totals.add(key, value);
        }
    })?;
    Ok(totals)
}

fn all_rows(engine: &dyn Engine, space: Keyspace) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
    let mut all = Vec::new();
    each_chunk(engine, space, &mut |rows| all.extend_from_slice(rows))?;
    Ok(all)
}

fn each_chunk(
    engine: &dyn Engine,
    space: Keyspace,
    f: &mut dyn FnMut(&[EngineRow]),
) -> Result<(), StorageError> {
    let mut from = Vec::new();
    loop {
        let rows = engine.scan(space, &from, INDEX_SCAN_ROWS)?;
        f(&rows);
        let Some((last, _)) = rows.last() else { return Ok(()) };
        from.clear();
        from.extend_from_slice(last);
        from.push(0);
    }
}

/// Reads the clean marker and removes it durably. Returns the generation, or why there is none.
#[allow(clippy::indexing_slicing, reason = "the buffer has the marker's fixed length")]
pub(super) fn consume_clean_marker(disk: &dyn Disk) -> Result<Result<u64, String>, StorageError> {
    let path = Path::new(MARKER);
    let io = |action, e| StorageError::io(action, path, e);
    if !disk.exists(path).map_err(|e| io("look for clean marker", e))? {
        return Ok(Err("the node did not stop cleanly".to_owned()));
    }
    let mut bytes = BytesMut::zeroed(MARKER_MAGIC.len() + 8 + 4);
    let file = disk.open(path, OpenMode::Read).map_err(|e| io("open clean marker", e))?;
    let got = file.read_at(0, &mut bytes).map_err(|e| io("read clean marker", e))?;
    disk.remove(path).map_err(|e| io("remove clean marker", e))?;
    disk.sync_dir(Path::new("")).map_err(|e| io("sync directory of clean marker", e))?;
    let mut bytes = bytes.freeze();
    let crc = crc32c::crc32c(&bytes[..bytes.len() - 4]);
    let magic = bytes.copy_to_bytes(MARKER_MAGIC.len());
    let (generation, found) = (bytes.get_u64_le(), bytes.get_u32_le());
    let whole = got == MARKER_MAGIC.len() + 12 && magic == MARKER_MAGIC[..] && crc == found;
    Ok(if whole { Ok(generation) } else { Err("the clean marker is damaged".to_owned()) })
}

pub(super) fn write_marker(disk: &dyn Disk, generation: u64) -> Result<(), StorageError> {
    let (temporary, path) = (Path::new(MARKER_TEMPORARY), Path::new(MARKER));
    let mut bytes = BytesMut::new();
    bytes.put_slice(MARKER_MAGIC);
    bytes.put_u64_le(generation);
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    let io = |e| StorageError::write("write clean marker", path, e);
    let file = disk.open(temporary, OpenMode::Create).map_err(io)?;
    file.write_at(0, &bytes).map_err(io)?;
    file.sync().map_err(io)?;
    disk.rename(temporary, path).map_err(io)?;
    disk.sync_dir(Path::new("")).map_err(io)
}

fn log_rebuild(rebuild: &IndexRebuild) {
    tracing::warn!(
        reason = rebuild.reason,
        took = ?rebuild.took,
        "the working index cannot be reused: it starts empty and the log is applied again"
    );
}
