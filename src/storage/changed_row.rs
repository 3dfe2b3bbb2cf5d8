//! Changed rows, and their encoding in the working index and in increments.

use bytes::Bytes;

use crate::StorageError;

/// A row of one layer; `None` hides the rows of older layers.
pub(crate) type Layered = (Bytes, Option<Bytes>);

/// Encodes a change, in two parts. A removed row is stored as well, because it hides that of an older layer.
pub(crate) fn tagged(value: Option<&Bytes>) -> [&[u8]; 2] {
    value.map_or([&[0], &[]], |value| [&[1], value])
}

/// Decodes a change that [`tagged`] has encoded.
pub(crate) fn untag(stored: &Bytes) -> Result<Option<Bytes>, StorageError> {
    match stored.first() {
        Some(0) => Ok(None),
        Some(1) => Ok(Some(stored.slice(1..))),
        _ => Err(StorageError::Index { reason: "a row has no valid tag".to_owned() }),
    }
}
