//! Changed rows, and their encoding in the working index and in increments.

use bytes::Bytes;

use crate::StorageError;

/// A row of one layer; `None` hides the rows of older layers.
pub(crate) type Layered = (Bytes, Option<Bytes>);

/// Encodes a change. A removed row is stored as well, because it hides that of an older layer.
pub(crate) fn tag(value: Option<&Bytes>, out: &mut Vec<u8>) {
    out.clear();
    match value {
        None => out.push(0),
        Some(value) => {
            out.push(1);
            out.extend_from_slice(value);
        }
    }
}

/// Decodes a change that [`tag`] has encoded.
pub(crate) fn untag(stored: &Bytes) -> Result<Option<Bytes>, StorageError> {
    match stored.first() {
        Some(0) => Ok(None),
        Some(1) => Ok(Some(stored.slice(1..))),
        _ => Err(StorageError::Index { reason: "a row has no valid tag".to_owned() }),
    }
}
