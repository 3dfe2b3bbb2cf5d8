//! The manifest: the list of the files of a group's checkpoint.
//!
//! ```text
//! copy   version u8 | postcard of `Manifest` | rest | CRC-32C of all before
//! rest   version 1: nothing; 2: postcard of `FloorTimes`; 3: these as an option, then a deletion vector or none
//!        for each file with rows
//! file   copy | copy
//! ```
//!
//! Without the manifest no file can be used, so it is stored twice. Promises: bytes are decoded only if
//! their checksum matches, and the names in them lead to no other directory.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::deletion_vector::DeletionVector;
use super::format::corrupt;
use super::reader;
use crate::limits::CHECKPOINT_PART_BYTES_MAX;
use crate::{Disk, GroupId, StorageError};

/// The name of the file in the directory of its group.
pub(super) const MANIFEST: &str = "manifest";
const VERSION: u8 = 1;
const TIMED_VERSION: u8 = 2;
const VECTORS_VERSION: u8 = 3;

/// The content of a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) group: GroupId,
    pub(super) index: u64,
    pub(super) metadata: Bytes,
    /// The base, and then the increments from the oldest on.
    pub(super) rows: Vec<FileEntry>,
    /// The history files, from the oldest on.
    pub(super) history: Vec<FileEntry>,
    pub(super) floors: HistoryFloors,
}

/// A file of a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileEntry {
    pub(super) name: String,
    /// The applied index in its header.
    pub(super) index: u64,
    pub(super) bytes: u64,
    /// Only in version 3, and for a file with rows.
    #[serde(skip)]
    pub(super) vector: Option<Arc<DeletionVector>>,
}

/// Which recorded changes the history files of a checkpoint have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HistoryFloors {
    /// They lack changes up to this index.
    pub(crate) all: u64,
    /// They also lack the changes of these partitions up to an index.
    pub(crate) partitions: BTreeMap<Bytes, u64>,
    /// Whether there are no such files, and the history is in the base, as in a whole checkpoint.
    pub(crate) is_in_base: bool,
    /// `None` in version 1.
    #[serde(skip)]
    pub(crate) times: Option<FloorTimes>,
}

/// For each floor a time that no change up to it exceeds, in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FloorTimes {
    /// `None` if it is not known.
    pub(crate) all: Option<u64>,
    pub(crate) partitions: BTreeMap<Bytes, u64>,
}

impl HistoryFloors {
    /// Returns the time of the floor of all partitions, if it is known.
    pub(crate) fn all_ms(&self) -> Option<u64> {
        self.times.as_ref()?.all
    }

    /// Returns the time of a partition's own floor, if it is known; 0 without such a floor.
    pub(crate) fn partition_ms(&self, partition: &[u8]) -> Option<u64> {
        if !self.partitions.contains_key(partition) {
            return Some(0);
        }
        self.times.as_ref()?.partitions.get(partition).copied()
    }

    /// Returns whether a floor has no time.
    pub(crate) fn lack_times(&self) -> bool {
        self.all_ms().is_none() && (self.all > 0 || !self.partitions.is_empty())
    }

    /// Raises the floor of all partitions above changes whose times are not known.
    pub(super) fn raise(&mut self, index: u64) {
        if let Some(times) = self.times.as_mut().filter(|_| index > self.all) {
            times.all = None;
        }
        self.all = self.all.max(index);
    }

    /// Raises the floor of a partition above changes that are not later than `newest_ms`.
    pub(crate) fn raise_partition(&mut self, partition: &Bytes, index: u64, newest_ms: u64) {
        let raise = |values: &mut BTreeMap<Bytes, u64>, value: u64| {
            let known = values.entry(partition.clone()).or_default();
            *known = value.max(*known);
        };
        raise(&mut self.partitions, index);
        if let Some(times) = &mut self.times {
            raise(&mut times.partitions, newest_ms);
        }
    }

    /// Gives each floor a time, which needs version 2. An unknown time becomes `now_ms`.
    pub(crate) fn set_times(&mut self, all_ms: Option<u64>, now_ms: u64) {
        let timed = |name: &Bytes| (name.clone(), self.partition_ms(name).unwrap_or(now_ms));
        let partitions = self.partitions.keys().map(timed).collect();
        self.times = Some(FloorTimes { all: Some(all_ms.unwrap_or(now_ms)), partitions });
    }
}

impl Manifest {
    /// Returns one copy.
    pub(super) fn encode(&self) -> Vec<u8> {
        let vectors: Vec<_> = self.rows.iter().map(|file| file.vector.as_deref()).collect();
        let encoded = match &self.floors.times {
            times if vectors.iter().any(Option::is_some) => {
                postcard::serialize_with_flavor(&(self, times, vectors), vec![VECTORS_VERSION])
            }
            None => postcard::serialize_with_flavor(self, vec![VERSION]),
            Some(times) => postcard::serialize_with_flavor(&(self, times), vec![TIMED_VERSION]),
        };
        let mut bytes = encoded.expect("a manifest is plain data");
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes
    }

    /// Decodes one copy.
    pub(super) fn decode(path: &Path, bytes: &[u8]) -> Result<Self, StorageError> {
        let checked = bytes.split_last_chunk::<4>();
        let checked =
            checked.filter(|(rest, crc)| crc32c::crc32c(rest) == u32::from_le_bytes(**crc));
        let Some((found, rest)) = checked.and_then(|(rest, _)| rest.split_first()) else {
            return Err(corrupt(path, 0, "the manifest's checksum does not match"));
        };
        if !(VERSION..=VECTORS_VERSION).contains(found) {
            return Err(StorageError::Version {
                path: path.to_owned(),
                found: *found,
                known: VECTORS_VERSION,
            });
        }
        let is_plain = |file: &FileEntry| {
            Path::new(&file.name).file_name().is_some_and(|name| *name == *file.name)
        };
        let is_valid =
            |manifest: &Self| !manifest.rows.is_empty() && manifest.files().all(is_plain);
        let decoded = Self::decode_content(*found, rest).filter(is_valid);
        decoded.ok_or_else(|| corrupt(path, 0, "the manifest is not valid"))
    }

    /// Decodes the bytes between the version and the checksum.
    fn decode_content(version: u8, content: &[u8]) -> Option<Self> {
        let (mut manifest, rest) = postcard::take_from_bytes::<Self>(content).ok()?;
        if version == TIMED_VERSION {
            manifest.floors.times = Some(postcard::from_bytes(rest).ok()?);
        }
        if version == VECTORS_VERSION {
            let (times, vectors): (_, Vec<Option<DeletionVector>>) =
                postcard::from_bytes(rest).ok()?;
            if vectors.len() != manifest.rows.len() {
                return None;
            }
            manifest.floors.times = times;
            for (file, vector) in manifest.rows.iter_mut().zip(vectors) {
                file.vector = vector.map(Arc::new);
            }
        }
        Some(manifest)
    }

    /// Returns the applied index of the first checkpoint that had any of the deletion vectors.
    pub(super) fn vectors_since(&self) -> Option<u64> {
        self.rows.iter().filter_map(|file| file.vector.as_ref()).map(|vector| vector.since).min()
    }

    /// Reads the manifest of a group from either copy.
    pub(super) fn read(disk: &dyn Disk, path: &Path, group: GroupId) -> Result<Self, StorageError> {
        let file = reader::open(disk, path)?;
        let len = file.len().map_err(|error| StorageError::io("read manifest", path, error))?;
        let half = usize::try_from(len / 2).unwrap_or(usize::MAX).min(CHECKPOINT_PART_BYTES_MAX);
        let copy = |at| Self::decode(path, &reader::read_exactly(&*file, path, at, half)?);
        let manifest = copy(0).or_else(|error| copy(len / 2).or(Err(error)))?;
        match manifest.group == group {
            true => Ok(manifest),
            false => Err(corrupt(path, 0, "the manifest is of another group")),
        }
    }

    /// Returns all files, those with rows first.
    pub(super) fn files(&self) -> impl Iterator<Item = &FileEntry> {
        self.rows.iter().chain(&self.history)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::OpenMode;
    use crate::checkpoint::deletion_vector::RowPosition;
    use crate::disk::SimDisk;

    fn naming(name: &str) -> Manifest {
        let file = FileEntry { name: name.to_owned(), index: 9, bytes: 100, vector: None };
        Manifest { group: 3, index: 9, rows: vec![file], ..Manifest::default() }
    }

    #[test]
    fn manifest_survives_damage_at_any_one_byte() {
        let (manifest, disk, path) = (naming("1.rows"), SimDisk::new(), Path::new(MANIFEST));
        let whole = manifest.encode().repeat(2);
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x40;
            disk.open(path, OpenMode::Create).unwrap().write_at(0, &bytes).unwrap();
            assert_eq!(Manifest::read(&disk, path, 3).unwrap(), manifest);
        }
        Manifest::read(&disk, path, 4).unwrap_err();
    }

    #[test]
    fn times_of_floors_follow_the_bytes_of_version_1() {
        let mut manifest = naming("r");
        manifest.floors.raise(5);
        manifest.floors.raise_partition(&Bytes::from("p"), 7, 20);
        let content = |manifest: &Manifest| {
            let bytes = manifest.encode();
            assert_eq!(&Manifest::decode(Path::new(MANIFEST), &bytes).unwrap(), manifest);
            bytes[..bytes.len() - 4].to_vec()
        };
        let released: &[u8] = &[3, 9, 0, 1, 1, b'r', 9, 100, 0, 5, 1, 1, b'p', 7, 0];
        assert_eq!(content(&manifest), [&[1][..], released].concat());
        manifest.floors.set_times(Some(10), 30);
        assert_eq!(content(&manifest), [&[2][..], released, &[1, 10, 1, 1, b'p', 30][..]].concat());
    }

    #[test]
    fn deletion_vectors_follow_the_bytes_of_version_1() {
        let mut vector = DeletionVector::new(7);
        vector.insert(RowPosition { block_offset: 40, row: 0 });
        vector.insert(RowPosition { block_offset: 40, row: 9 });
        let mut manifest = naming("r");
        manifest.rows[0].vector = Some(Arc::new(vector));
        let bytes = manifest.encode();
        let version_1: &[u8] = &[3, 9, 0, 1, 1, b'r', 9, 100, 0, 0, 0, 0];
        let (times, vectors): (&[u8], &[u8]) = (&[0], &[1, 1, 7, 7, 1, 40, 2, 0b01, 0b10]);
        assert_eq!(bytes[..bytes.len() - 4], [&[3][..], version_1, times, vectors].concat());
        assert_eq!(Manifest::decode(Path::new(MANIFEST), &bytes).unwrap(), manifest);
    }

    #[test]
    fn names_stay_in_the_directory() {
        for name in ["../identity", "/etc/passwd", "..", "", "a/b"] {
            Manifest::decode(Path::new(MANIFEST), &naming(name).encode()).unwrap_err();
        }
    }

    proptest! {
        #[test]
        fn any_content_with_a_checksum_causes_no_panic(version in 1..=3u8, content: Vec<u8>) {
            let mut bytes = [&[version][..], &content].concat();
            bytes.put_u32_le(crc32c::crc32c(&bytes));
            if let Ok(manifest) = Manifest::decode(Path::new(MANIFEST), &bytes) {
                prop_assert!(!manifest.rows.is_empty());
            }
        }
    }
}
