//! Small files of the data directory that hold one value after its checksum.
//!
//! Promises: a file is replaced atomically and durably (temporary file, sync, rename, directory
//! sync). Relies on: `storage::Disk`.

use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::raft::codec::{self, CodecError};
use tetrarch_runtime::whole_file::{self, SMALL_FILE_BYTES_MAX};
use tetrarch_storage::{Disk, OpenMode, StorageError};

/// Returns the bytes of a file; `None` if it does not exist.
pub(crate) fn read(disk: &dyn Disk, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
    read_up_to(disk, name, SMALL_FILE_BYTES_MAX)
}

/// Does the same for a file that may be larger.
pub(crate) fn read_up_to(
    disk: &dyn Disk,
    name: &str,
    bytes_max: u64,
) -> Result<Option<Vec<u8>>, StorageError> {
    let path = Path::new(name);
    let io = |action| move |source| StorageError::io(action, name, source);
    if !disk.exists(path).map_err(io("look for"))? {
        return Ok(None);
    }
    let file = disk.open(path, OpenMode::Read).map_err(io("open"))?;
    let len = file.len().map_err(io("measure"))?;
    let len = whole_file::check_length(len, bytes_max).map_err(io("read"))?;
    let mut bytes = vec![0; len];
    let read = file.read_at(0, &mut bytes).map_err(io("read"))?;
    bytes.truncate(read);
    Ok(Some(bytes))
}

/// Returns the value in the bytes of a file, if its checksum is right.
pub(crate) fn decode<T: DeserializeOwned>(
    what: &'static str,
    bytes: &[u8],
) -> Result<T, CodecError> {
    match bytes.split_first_chunk::<4>() {
        Some((crc, body)) if crc32c::crc32c(body) == u32::from_be_bytes(*crc) => {
            codec::decode(what, body)
        }
        _ => Err(CodecError::Malformed { what }),
    }
}

/// Writes a value durably.
pub(crate) fn write(
    disk: &dyn Disk,
    name: &str,
    value: &impl Serialize,
) -> Result<(), StorageError> {
    let temporary = PathBuf::from(format!("{name}.new"));
    let io = |action| move |source| StorageError::io(action, name, source);
    let file = disk.open(&temporary, OpenMode::Create).map_err(io("create"))?;
    let body = codec::encode(value);
    let mut bytes = crc32c::crc32c(&body).to_be_bytes().to_vec();
    bytes.extend_from_slice(&body);
    file.write_at(0, &bytes).map_err(io("write"))?;
    file.sync().map_err(io("sync"))?;
    disk.rename(&temporary, Path::new(name)).map_err(io("rename"))?;
    disk.sync_dir(Path::new("")).map_err(io("sync the directory of"))
}

/// Deletes a file durably, if it exists.
pub(crate) fn remove(disk: &dyn Disk, name: &str) -> Result<(), StorageError> {
    let path = Path::new(name);
    let io = |action| move |source| StorageError::io(action, name, source);
    if !disk.exists(path).map_err(io("look for"))? {
        return Ok(());
    }
    disk.remove(path).map_err(io("remove"))?;
    disk.sync_dir(Path::new("")).map_err(io("sync the directory of"))
}
