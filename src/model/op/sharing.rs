//! Lets the byte strings of decoded operations share the memory of their log entry.

use bytes::Bytes;

use super::{Compare, KeyOp, LockOp, Patch, RowTest, Txn, TxnOp, WriteOp};
use crate::codec::IntoShared;

impl IntoShared for KeyOp<&[u8]> {
    type Shared = KeyOp;

    fn share(self, whole: &Bytes) -> KeyOp {
        let Self { slot, key, precondition, op, return_row } = self;
        KeyOp { slot, key: key.share(whole), precondition, op: op.share(whole), return_row }
    }
}

impl IntoShared for WriteOp<&[u8]> {
    type Shared = WriteOp;

    fn share(self, whole: &Bytes) -> WriteOp {
        match self {
            Self::Put { value, content_type, expiry } => {
                WriteOp::Put { value: value.share(whole), content_type, expiry }
            }
            Self::Delete => WriteOp::Delete,
            Self::Patch { patch } => WriteOp::Patch { patch: patch.share(whole) },
            Self::PatchWithExpiry { patch, expiry } => {
                WriteOp::PatchWithExpiry { patch: patch.share(whole), expiry }
            }
        }
    }
}

impl IntoShared for Patch<&[u8]> {
    type Shared = Patch;

    fn share(self, whole: &Bytes) -> Patch {
        match self {
            Self::Merge(bytes) => Patch::Merge(bytes.share(whole)),
            Self::Json(bytes) => Patch::Json(bytes.share(whole)),
            Self::Number(op) => Patch::Number(op),
            Self::Append(bytes) => Patch::Append(bytes.share(whole)),
        }
    }
}

impl IntoShared for Txn<&[u8]> {
    type Shared = Txn;

    fn share(self, whole: &Bytes) -> Txn {
        let Self { compare, then, or_else } = self;
        Txn {
            compare: compare.share(whole),
            then: then.share(whole),
            or_else: or_else.share(whole),
        }
    }
}

impl IntoShared for Compare<&[u8]> {
    type Shared = Compare;

    fn share(self, whole: &Bytes) -> Compare {
        let test = match self.test {
            RowTest::Exists(exists) => RowTest::Exists(exists),
            RowTest::Tag(tag) => RowTest::Tag(tag),
            RowTest::Value(cmp, value) => RowTest::Value(cmp, value.share(whole)),
            RowTest::Revision(cmp, number) => RowTest::Revision(cmp, number),
            RowTest::Created(cmp, number) => RowTest::Created(cmp, number),
            RowTest::Version(cmp, number) => RowTest::Version(cmp, number),
            RowTest::Number(cmp, number) => RowTest::Number(cmp, number),
            RowTest::LockHeld(lease, token) => RowTest::LockHeld(lease, token),
        };
        Compare { slot: self.slot, key: self.key.share(whole), test }
    }
}

impl IntoShared for TxnOp<&[u8]> {
    type Shared = TxnOp;

    fn share(self, whole: &Bytes) -> TxnOp {
        match self {
            Self::Write(op) => TxnOp::Write(op.share(whole)),
            Self::Get { slot, key } => TxnOp::Get { slot, key: key.share(whole) },
        }
    }
}

impl IntoShared for LockOp<&[u8]> {
    type Shared = LockOp;

    fn share(self, whole: &Bytes) -> LockOp {
        match self {
            Self::Acquire { slot, name, lease, owner, queue } => {
                LockOp::Acquire { slot, name: name.share(whole), lease, owner, queue }
            }
            Self::Release { slot, name, by } => {
                LockOp::Release { slot, name: name.share(whole), by }
            }
        }
    }
}
