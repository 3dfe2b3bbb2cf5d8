//! The messages of etcd's gRPC API that the benchmarks need, by the field numbers of its
//! `rpc.proto`.
//!
//! Promises: fields that are not needed are neither written nor read. All field numbers here are
//! below 16, so that the key of a field has one byte.

use bytes::{BufMut, BytesMut};

/// The types of fields in a message.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

/// `Compare.CompareTarget`: the revision of the last change.
const MOD: u64 = 2;

/// A message that does not have the format of Protocol Buffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the response is malformed")]
pub(crate) struct Malformed;

/// A key that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyValue<'a> {
    /// The revision of the last change.
    pub(crate) mod_revision: u64,
    /// The value.
    pub(crate) value: &'a [u8],
}

/// The status that a member reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberStatus {
    /// Its version.
    pub(crate) version: String,
    /// Whether it is the leader.
    pub(crate) leads: bool,
    /// Whether it knows a leader.
    pub(crate) led: bool,
}

// --- requests -------------------------------------------------------------------------------

/// Writes a `RangeRequest` for one key.
pub(super) fn write_range(out: &mut BytesMut, key: &[u8]) {
    write_bytes(out, 1, key);
}

/// Writes a `PutRequest`.
pub(super) fn write_put(out: &mut BytesMut, key: &[u8], value: &[u8]) {
    write_bytes(out, 1, key);
    write_bytes(out, 2, value);
}

/// Writes a condition of a `TxnRequest`: the last change of the key has this revision, which is 0
/// if the key is missing.
pub(super) fn write_condition(out: &mut BytesMut, key: &[u8], mod_revision: u64) {
    // The result of the comparison is omitted: it is the first value of its enumeration, `EQUAL`.
    let length = 1 + varint_length(MOD) + field_length(key.len()) + 1 + varint_length(mod_revision);
    write_key(out, 1, LENGTH_DELIMITED);
    write_varint(out, as_number(length));
    write_number(out, 2, MOD);
    write_bytes(out, 3, key);
    // Part of a `oneof`: it must be present, even if it is zero.
    write_number(out, 6, mod_revision);
}

/// Writes an operation of a `TxnRequest`, a put.
pub(crate) fn write_txn_put(out: &mut BytesMut, key: &[u8], value: &[u8]) {
    let put = field_length(key.len()) + field_length(value.len());
    // The operation contains only the put.
    write_key(out, 2, LENGTH_DELIMITED);
    write_varint(out, as_number(field_length(put)));
    write_key(out, 2, LENGTH_DELIMITED);
    write_varint(out, as_number(put));
    write_put(out, key, value);
}

fn write_key(out: &mut BytesMut, field: u64, kind: u64) {
    write_varint(out, (field << 3) | kind);
}

fn write_number(out: &mut BytesMut, field: u64, number: u64) {
    write_key(out, field, VARINT);
    write_varint(out, number);
}

fn write_bytes(out: &mut BytesMut, field: u64, bytes: &[u8]) {
    write_key(out, field, LENGTH_DELIMITED);
    write_varint(out, as_number(bytes.len()));
    out.put_slice(bytes);
}

/// Writes a number in groups of seven bits, the lowest first.
fn write_varint(out: &mut BytesMut, mut number: u64) {
    loop {
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            return out.put_u8(low);
        }
        out.put_u8(low | 0x80);
    }
}

fn as_number(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}

/// Returns the length of a field with so many bytes.
fn field_length(bytes: usize) -> usize {
    1 + varint_length(as_number(bytes)) + bytes
}

const fn varint_length(mut number: u64) -> usize {
    let mut length = 1;
    while number >= 0x80 {
        number >>= 7;
        length += 1;
    }
    length
}

// --- responses ------------------------------------------------------------------------------

/// Returns the revision of the store in the header of a response. Every response has a header, as
/// its first field.
pub(super) fn read_revision(response: &[u8]) -> Result<u64, Malformed> {
    read_number(read_header(response)?, 3)
}

fn read_header(response: &[u8]) -> Result<&[u8], Malformed> {
    read_bytes(response, 1)?.ok_or(Malformed)
}

/// Returns the key of a `RangeResponse`; `None` if it is missing.
pub(super) fn read_key_value(response: &[u8]) -> Result<Option<KeyValue<'_>>, Malformed> {
    read_header(response)?;
    let Some(found) = read_bytes(response, 2)? else { return Ok(None) };
    let value = read_bytes(found, 5)?.unwrap_or_default();
    Ok(Some(KeyValue { mod_revision: read_number(found, 3)?, value }))
}

/// Returns whether the conditions of a `TxnResponse` held.
pub(super) fn read_succeeded(response: &[u8]) -> Result<bool, Malformed> {
    Ok(read_number(response, 2)? != 0)
}

/// Returns the content of a `StatusResponse`.
pub(super) fn read_status(response: &[u8]) -> Result<MemberStatus, Malformed> {
    let own = read_number(read_header(response)?, 2)?;
    let leader = read_number(response, 4)?;
    let version = read_bytes(response, 2)?.unwrap_or_default();
    let version = String::from_utf8_lossy(version).into_owned();
    Ok(MemberStatus { version, leads: leader == own, led: leader != 0 })
}

/// The content of a field.
#[derive(Clone, Copy, Debug)]
enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Returns a number; 0 if it is omitted.
fn read_number(message: &[u8], field: u64) -> Result<u64, Malformed> {
    match find(message, field)? {
        None => Ok(0),
        Some(Field::Number(number)) => Ok(number),
        Some(Field::Bytes(_)) => Err(Malformed),
    }
}

/// Returns bytes, a text or a message; `None` if they are omitted.
fn read_bytes(message: &[u8], field: u64) -> Result<Option<&[u8]>, Malformed> {
    match find(message, field)? {
        None => Ok(None),
        Some(Field::Bytes(bytes)) => Ok(Some(bytes)),
        Some(Field::Number(_)) => Err(Malformed),
    }
}

/// Returns the first field with this number.
fn find(mut message: &[u8], expected: u64) -> Result<Option<Field<'_>>, Malformed> {
    while !message.is_empty() {
        let key = take_varint(&mut message)?;
        let field = match key & 7 {
            VARINT => Field::Number(take_varint(&mut message)?),
            FIXED_64 => Field::Bytes(take(&mut message, 8)?),
            LENGTH_DELIMITED => {
                let length = take_varint(&mut message)?;
                let length = usize::try_from(length).map_err(|_too_long| Malformed)?;
                Field::Bytes(take(&mut message, length)?)
            }
            FIXED_32 => Field::Bytes(take(&mut message, 4)?),
            _ => return Err(Malformed),
        };
        if key >> 3 == expected {
            return Ok(Some(field));
        }
    }
    Ok(None)
}

fn take<'a>(message: &mut &'a [u8], length: usize) -> Result<&'a [u8], Malformed> {
    let (taken, rest) = message.split_at_checked(length).ok_or(Malformed)?;
    *message = rest;
    Ok(taken)
}

fn take_varint(message: &mut &[u8]) -> Result<u64, Malformed> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let (byte, rest) = message.split_first().ok_or(Malformed)?;
        *message = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            return Ok(number);
        }
    }
    Err(Malformed)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn written(write: impl FnOnce(&mut BytesMut)) -> Bytes {
        let mut out = BytesMut::new();
        write(&mut out);
        out.freeze()
    }

    #[test]
    fn messages_have_the_bytes_that_etcd_expects() {
        assert_eq!(written(|out| write_put(out, b"k", b"v")), &b"\x0a\x01k\x12\x01v"[..]);
        assert_eq!(written(|out| write_range(out, b"k")), &b"\x0a\x01k"[..]);
        let txn = written(|out| {
            // A condition on revision 0 must not lose its zero: it says that the key is missing.
            write_condition(out, b"k", 0);
            write_txn_put(out, b"k", b"v");
        });
        let expected = b"\x0a\x07\x10\x02\x1a\x01k\x30\x00\x12\x08\x12\x06\x0a\x01k\x12\x01v";
        assert_eq!(txn, &expected[..]);
    }

    #[test]
    fn varints_and_long_fields_round_trip() {
        for number in [0, 1, 127, 128, 16_383, 16_384, 1 << 35, u64::MAX] {
            let bytes = written(|out| write_varint(out, number));
            assert_eq!(bytes.len(), varint_length(number), "{number}");
            assert_eq!(take_varint(&mut bytes.as_ref()), Ok(number));
        }
        // The lengths of the enclosing messages must be those of their content.
        let (key, value) = ([b'k'; 200], [b'v'; 20_000]);
        let txn = written(|out| {
            write_condition(out, &key, 300);
            write_txn_put(out, &key, &value);
        });
        let condition = read_bytes(&txn, 1).unwrap().unwrap();
        assert_eq!((read_number(condition, 2), read_number(condition, 6)), (Ok(MOD), Ok(300)));
        let put = read_bytes(read_bytes(&txn, 2).unwrap().unwrap(), 2).unwrap().unwrap();
        assert_eq!(read_bytes(put, 1), Ok(Some(&key[..])));
        assert_eq!(read_bytes(put, 2), Ok(Some(&value[..])));
    }

    #[test]
    fn responses_skip_unneeded_fields() {
        // header{cluster 1, member 2, revision 5, term 9},
        // kvs[{key k, create 3, mod 4, version 1, value v}], count 1
        let found = b"\x0a\x08\x08\x01\x10\x02\x18\x05\x20\x09\
            \x12\x0c\x0a\x01k\x10\x03\x18\x04\x20\x01\x2a\x01v\x20\x01";
        let key_value = KeyValue { mod_revision: 4, value: b"v" };
        assert_eq!(read_key_value(found), Ok(Some(key_value)));
        let header = &found[..10];
        assert_eq!((read_revision(header), read_key_value(header)), (Ok(5), Ok(None)));
        assert_eq!(read_succeeded(header), Ok(false));
        let status = [header, b"\x12\x033.4\x18\x07\x20\x02"].concat();
        let status = read_status(&status).unwrap();
        assert_eq!((status.version.as_str(), status.leads, status.led), ("3.4", true, true));
        let alone = read_status(header).unwrap();
        assert!(!alone.leads && !alone.led);
    }

    #[test]
    fn truncated_message_is_malformed() {
        let put = b"\x0a\x08\x08\x01\x10\x02\x18\x05\x20\x09";
        for length in 0..put.len() {
            assert_eq!(read_revision(&put[..length]), Err(Malformed), "{length}");
        }
        assert_eq!(take_varint(&mut &[0xff; 11][..]), Err(Malformed));
    }
}
