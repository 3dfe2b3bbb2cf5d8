//! Decodes the rows or the changes in a stored chunk.

use bytes::Bytes;

use tetrarch_storage::checkpoint::{KeyChange, decode_changes, decode_rows};

use super::error::BackupError;
use super::manifest::Chunk;
use super::repository::Repository;

pub(super) async fn read_rows(
    repository: &Repository,
    chunk: &Chunk,
) -> Result<Vec<(Bytes, Bytes)>, BackupError> {
    let content = repository.chunk(chunk).await?;
    decode_rows(&content).map_err(|error| damaged(chunk, &error.to_string()))
}

pub(super) async fn read_changes(
    repository: &Repository,
    chunk: &Chunk,
) -> Result<Vec<KeyChange>, BackupError> {
    let content = repository.chunk(chunk).await?;
    decode_changes(&content).map_err(|error| damaged(chunk, &error.to_string()))
}

pub(super) fn damaged(chunk: &Chunk, reason: &str) -> BackupError {
    BackupError::Damaged { object: format!("chunk {}", chunk.sha256), reason: reason.to_owned() }
}
