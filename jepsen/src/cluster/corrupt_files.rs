//! Damages files on the disk of a stopped node.
//!
//! Why it exists: disks fail silently, and an operator may restore half a directory. A node must
//! then refuse to start, or be rejected by the other nodes, rather than forget acknowledged state.
//! Promises: at most one node of the cluster is damaged at a time, since two damaged copies of
//! three would be a loss that no store can prevent; a node counts as damaged until it was seen
//! ready or was replaced.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{sleep, timeout};

use super::{Cluster, InjectError};

/// The time limit for a damaged node to become ready or to report why it does not start.
const JUDGED_WITHIN: Duration = Duration::from_secs(15);
/// The time limit for its replacement while other faults may be in force; the rest is done in place
/// of the next damage, or when the cluster heals.
const REPLACED_WITHIN: Duration = Duration::from_secs(30);
/// How often the node is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum length of a torn end.
const TORN_MAX: u64 = 64 * 1024;

/// Kinds of damage.
pub const DAMAGES: &[&str] = &["truncate", "torn", "flip"];

/// The damage of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The path of the file within the data directory.
    pub file: String,
    /// One of [`DAMAGES`].
    pub kind: &'static str,
    /// The offset of the damage.
    pub offset: u64,
}

impl Cluster {
    /// Kills a node and damages one of its files. The node stays down.
    ///
    /// # Errors
    ///
    /// When the node does not run, when another node is already damaged, or when there is no file
    /// to damage.
    pub async fn damage(
        &self,
        node: u32,
        kind: &'static str,
        rng: &mut Rng,
    ) -> Result<Damage, InjectError> {
        self.continue_replacement().await?;
        if !self.is_at_rest().await {
            return InjectError::skipped(
                "replicas move, and their new nodes could not detect the damage",
            );
        }
        for (number, test_node) in self.test_nodes() {
            let mut test_node = test_node.lock().await;
            let is_doubtful = self.has_unchecked_damage(&mut test_node).await;
            if is_doubtful || test_node.replaces.is_some() || test_node.refuses_to_start().is_some()
            {
                return InjectError::skipped(format!("node {number} is still damaged"));
            }
            if !test_node.runs() {
                return InjectError::skipped(
                    "all other nodes must run without restarts to detect the damage",
                );
            }
        }
        if self.nodes().len() < 3 {
            return InjectError::skipped("a damaged copy needs two good ones");
        }
        self.kill(node).await?;
        let mut test_node = self.test_node(node).await?;
        let failed = |error: io::Error| InjectError::Failed(format!("node {node}: {error}"));
        let files = files(&test_node.data).map_err(failed)?;
        let picked = files.get(rng.usize(..files.len().max(1)));
        let Some(path) = picked else { return InjectError::skipped("there is no file to damage") };
        let offset = corrupt(path, kind, rng).map_err(failed)?;
        let name = path.strip_prefix(&test_node.data).unwrap_or(path).display().to_string();
        test_node.damage = Some(format!("{kind} of {name} at {offset}"));
        Ok(Damage { file: name, kind, offset })
    }

    /// Starts a damaged node and waits for the result; returns a description of it. A node that
    /// refuses to start is replaced, as `docs/guides/recovery.md` says, now or at the latest when the
    /// cluster heals.
    ///
    /// # Errors
    ///
    /// When the node cannot be started.
    pub async fn wait_for_damaged_node(&self, node: u32) -> Result<String, InjectError> {
        drop(self.start_node(node).await);
        let url = self.test_node(node).await?.url();
        let judged = async {
            loop {
                let mut test_node = self.test_node(node).await?;
                if !test_node.runs()
                    && let Some(why) = test_node.refuses_to_start()
                {
                    return Ok(Some(why));
                }
                drop(test_node);
                if self.status_client.ready(&url).await.is_ok() {
                    self.test_node(node).await?.damage = None;
                    return Ok(None);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let why = match timeout(JUDGED_WITHIN, judged).await {
            Err(_late) => return Ok("no result yet".to_owned()),
            Ok(judged) => match judged? {
                None => return Ok("it started and is ready".to_owned()),
                Some(why) => why,
            },
        };
        let replaced = timeout(REPLACED_WITHIN, self.replace(node)).await;
        let replaced = if matches!(replaced, Ok(Ok(()))) { "replaced" } else { "to be replaced" };
        Ok(format!("{replaced}, since it reported: {why}"))
    }

    /// Replaces a node by one with a new id and an empty directory, which gets the same number and
    /// address.
    ///
    /// # Errors
    ///
    /// When no other node can be reached, or the cluster rejects the replacement.
    pub async fn replace(&self, node: u32) -> Result<(), InjectError> {
        let failed = |error: super::ClusterError| InjectError::Failed(error.to_string());
        self.remove_replaced_node(node).await.map_err(failed)?;
        self.settle(node).await.map_err(failed)
    }

    /// Continues the replacement of a damaged node that took longer than its time limit. Fails if there
    /// is one, so that the time spent on it is not taken for that of another damage.
    async fn continue_replacement(&self) -> Result<(), InjectError> {
        let (mut servers, mut replacing) = (Vec::new(), Vec::new());
        for (number, test_node) in self.test_nodes() {
            let test_node = test_node.lock().await;
            servers.push(test_node.server);
            replacing.extend(test_node.replaces.map(|old| (number, old)));
        }
        let Some((node, _)) = replacing.into_iter().find(|(_, old)| !servers.contains(old)) else {
            return Ok(());
        };
        InjectError::skipped(match timeout(REPLACED_WITHIN, self.settle(node)).await {
            Ok(Ok(())) => format!("the replacement of node {node} was completed first"),
            Ok(Err(error)) => return Err(InjectError::Failed(error.to_string())),
            Err(_late) => format!("the replacement of node {node} is not complete yet"),
        })
    }

    /// Returns whether no replica moves or is about to.
    async fn is_at_rest(&self) -> bool {
        let Some(view) = self.newest_view().await else { return false };
        view.placement
            .is_none_or(|placement| placement.changes.is_empty() && placement.changes_left == 0)
    }

    /// Returns whether a node is damaged, or a change of the nodes is not complete.
    pub async fn is_short_of_copies(&self) -> bool {
        for (_, test_node) in self.test_nodes() {
            let test_node = test_node.lock().await;
            if test_node.damage.is_some()
                || test_node.joins
                || test_node.leaves
                || test_node.replaces.is_some()
                || test_node.refuses_to_start().is_some()
            {
                return true;
            }
        }
        false
    }
}

/// Returns segments in use and checkpoints, in a fixed order, without files that may be deleted at
/// any time.
fn files(data: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut dirs = vec![data.join("log"), data.join("checkpoints")];
    while let Some(dir) = dirs.pop() {
        let Ok(entries) = fs::read_dir(&dir) else { continue };
        for entry in entries {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if path.is_dir() {
                dirs.push(path);
            } else if name.starts_with("segment-")
                || name == "manifest"
                || [".ckpt", ".rows", ".history", ".segment"]
                    .iter()
                    .any(|kind| name.ends_with(kind))
            {
                found.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Damages a file at a random offset within its written part; returns the offset.
fn corrupt(path: &Path, kind: &str, rng: &mut Rng) -> io::Result<u64> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let bytes = fs::read(path)?;
    // A segment has its full size from the start; after its last batch there are only zeros.
    let written = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let written = u64::try_from(written).unwrap_or(u64::MAX).max(1);
    let at = rng.u64(..written);
    let tail = written.saturating_sub(rng.u64(1..=TORN_MAX.min(written)));
    match kind {
        "truncate" => file.set_len(at).map(|()| at),
        "torn" => {
            let length = usize::try_from(written - tail).unwrap_or(0);
            let garbage: Vec<u8> = std::iter::repeat_with(|| rng.u8(..)).take(length).collect();
            file.write_all_at(&garbage, tail).map(|()| tail)
        }
        _ => {
            let mut byte = [0];
            file.read_exact_at(&mut byte, at)?;
            let flipped = byte.map(|byte| byte ^ (1 << rng.u8(..8)));
            file.write_all_at(&flipped, at).map(|()| at)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_affects_written_bytes() {
        let dir = tempfile::TempDir::new().unwrap();
        fs::create_dir_all(dir.path().join("log")).unwrap();
        fs::create_dir_all(dir.path().join("checkpoints/g3")).unwrap();
        let before = [vec![7; 1000], vec![0; 100_000]].concat();
        let segment = dir.path().join("log/segment-0000000001.log");
        let checkpoint = dir.path().join("checkpoints/g3/00000000000000000009.ckpt");
        fs::write(dir.path().join("log/spare-0000000002.log"), b"x").unwrap();
        fs::write(&checkpoint, b"x").unwrap();
        for kind in DAMAGES {
            fs::write(&segment, &before).unwrap();
            assert_eq!(files(dir.path()).unwrap(), [checkpoint.clone(), segment.clone()]);
            let at = corrupt(&segment, kind, &mut Rng::with_seed(1)).unwrap();
            let after = fs::read(&segment).unwrap();
            assert!(at < 1000, "{kind} at {at}");
            assert_ne!(before, after, "{kind}");
            assert!(*kind == "truncate" || after[1000..] == before[1000..], "{kind}");
        }
    }
}
