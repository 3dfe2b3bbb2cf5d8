//! The format of an export file.
//!
//! ```text
//!   "TTRCOPY" | version | padding: any number of bytes 0xFF | frame, frame, ...
//!   frame: length (4 bytes) | xxh3-64 of the body (8 bytes) | body: codec version, header, tail
//! ```
//!
//! Promises: damage is detected before a frame is used. A frame that is missing, repeated or out of
//! order is detected at the end of the file at the latest. A reader holds one frame of limited
//! length, and decodes it within a budget of memory. New kinds of frames go to the end. Relies on `model::codec` for the body.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::limits::{
    EXPORT_FRAME_BYTES_MAX, SECTION_CONTAINER_BYTES_MAX, SECTION_DECODED_BYTES_MAX,
};
use crate::shard::types::{SnapshotPage, SyncHeads};
use tetrarch_model::NamespaceId;
use tetrarch_model::codec::{self, CodecError, DecodeBudget, Shortage};
use tetrarch_model::eventual::{Actor, DataType, KeyedRequest, Op, Record, Vector};

/// The format version that this release writes.
pub const COPY_VERSION: u8 = 1;

const MAGIC: &[u8] = b"TTRCOPY";

/// The beginning of a file: the magic bytes and the version.
pub(super) const START: [u8; 8] = *b"TTRCOPY\x01";

const _: () = assert!(START[7] == COPY_VERSION && START.len() == MAGIC.len() + 1);

/// What a node sends after [`START`] while it copies the rows. No frame begins with it, and no hash covers it. Release
/// 0.6.0 cannot read it.
pub(super) const PADDING: u8 = 0xFF;

const _: () = assert!(EXPORT_FRAME_BYTES_MAX >> 24 < PADDING as usize);

const FRAME_HEAD: usize = 12;
const WHAT: &str = "section of an export file";

/// A namespace, identified across clusters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceOrigin {
    /// The cluster.
    pub cluster: u64,
    /// The namespace in it.
    pub namespace: NamespaceId,
}

/// The header of an export file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportHeader {
    /// The name of the namespace at its source. A namespace of another name can import it, too.
    pub namespace: String,
    /// The cluster and the namespace of the source.
    pub origin: NamespaceOrigin,
    /// The data type of the namespace.
    pub data_type: DataType,
    /// The actor of the replica that wrote the file.
    pub source: Actor,
    /// What a replica must have to import the file; empty if the file contains rows.
    pub since: Vector,
    /// What a replica has after the import.
    pub vector: Vector,
    /// What the source knows of the other members, in a file of rows.
    pub rows: Option<Box<SyncHeads>>,
}

/// A section of an export file.
#[derive(Clone, Debug)]
pub(crate) enum ExportSection {
    /// The header.
    Head(Box<ExportHeader>),
    /// Operations, in an order in which they can be applied.
    Ops(Vec<Op>),
    /// Rows.
    Page(Box<SnapshotPage>),
    /// Idempotency records of the writes in the rows. Release 0.6.0 cannot decode them.
    Requests(Vec<KeyedRequest>),
    /// The end of a complete file.
    End,
}

/// Why an export file cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExportFormatError {
    /// It is not an export file.
    #[error("it does not begin as an export of a namespace does")]
    Other,
    /// It was written by a later release.
    #[error("its format version {0} is unknown to this release, which supports {COPY_VERSION}")]
    Version(u8),
    /// It is damaged, or its sections do not fit together.
    #[error("{0}")]
    Broken(&'static str),
    /// The decoded form of a section is larger than allowed.
    #[error("a section of it needs more than {SECTION_DECODED_BYTES_MAX} bytes of memory")]
    NeedsMemory,
    /// It ends too early.
    #[error("its end is missing: it was cut off")]
    Cut,
    /// A section is undamaged, but this release does not know its format.
    #[error(transparent)]
    Unknown(#[from] CodecError),
}

#[derive(Serialize, Deserialize)]
enum SectionBytes {
    Head(Box<ExportHeader>),
    Ops(Vec<u32>),
    Page(Box<SnapshotPage>),
    End(u128),
    Requests(Vec<KeyedRequest>),
}

/// Writes an export file, section by section.
pub(super) struct ExportWriter {
    sum: Xxh3,
}

impl ExportWriter {
    /// Creates the writer; returns it with the first bytes.
    pub(super) fn begin(head: ExportHeader) -> (Self, Bytes) {
        let mut writer = Self { sum: Xxh3::new() };
        writer.sum.update(&START);
        let frame = writer.frame(&SectionBytes::Head(Box::new(head)), &[]);
        (writer, [&START[..], &frame].concat().into())
    }

    /// Encodes operations, given as records of the log.
    pub(super) fn ops(&mut self, ops: &[Bytes]) -> Bytes {
        let lengths = ops.iter().map(|op| u32::try_from(op.len()).unwrap_or(u32::MAX));
        let tails: Vec<&[u8]> = ops.iter().map(|op| &op[..]).collect();
        self.frame(&SectionBytes::Ops(lengths.collect()), &tails)
    }

    /// Encodes a page of rows.
    pub(super) fn page(&mut self, page: SnapshotPage) -> Bytes {
        self.frame(&SectionBytes::Page(Box::new(page)), &[])
    }

    /// Encodes idempotency records.
    pub(super) fn requests(&mut self, requests: Vec<KeyedRequest>) -> Bytes {
        self.frame(&SectionBytes::Requests(requests), &[])
    }

    /// Encodes the end.
    pub(super) fn end(mut self) -> Bytes {
        let sum = self.sum.digest128();
        self.frame(&SectionBytes::End(sum), &[])
    }

    fn frame(&mut self, section_bytes: &SectionBytes, tails: &[&[u8]]) -> Bytes {
        let body = codec::encode(section_bytes, tails);
        let mut frame = BytesMut::with_capacity(FRAME_HEAD + body.len());
        frame.put_u32(u32::try_from(body.len()).expect("pages and batches are bounded far below"));
        frame.put_u64(xxh3_64(&body));
        frame.extend_from_slice(&body);
        self.sum.update(&frame);
        frame.freeze()
    }
}

/// A section whose checksum is right.
pub(super) struct Frame {
    pub(super) body: Bytes,
    /// The hash of all that precedes it in the file.
    hash_before: u128,
}

/// Reads an export file from pieces of any length.
pub(super) struct ExportReader {
    held: BytesMut,
    sum: Xxh3,
    begun: bool,
    ended: bool,
}

impl ExportReader {
    pub(super) fn new() -> Self {
        Self { held: BytesMut::new(), sum: Xxh3::new(), begun: false, ended: false }
    }

    /// Adds the next piece. The caller must take out all complete sections before it adds another.
    pub(super) fn push(&mut self, piece: &[u8]) {
        self.held.extend_from_slice(piece);
    }

    /// Returns the bytes of the incomplete section.
    pub(super) fn held(&self) -> usize {
        self.held.len()
    }

    /// Returns the bytes that the incomplete section will have; 0 while its length is unknown.
    pub(super) fn announced(&self) -> usize {
        let head = self.held.get(..FRAME_HEAD).filter(|_| self.begun);
        head.map_or(0, |mut head| usize::try_from(head.get_u32()).unwrap_or(usize::MAX))
    }

    /// Returns the next section, if it is complete.
    pub(super) fn next(&mut self) -> Result<Option<ExportSection>, ExportFormatError> {
        let Some(frame) = self.next_frame()? else { return Ok(None) };
        self.decode(&frame, SECTION_DECODED_BYTES_MAX).map(Some)
    }

    /// Returns the next section without decoding it. The caller must decode it before it asks for another.
    pub(super) fn next_frame(&mut self) -> Result<Option<Frame>, ExportFormatError> {
        if self.ended {
            return if self.held.is_empty() {
                Ok(None)
            } else {
                Err(ExportFormatError::Broken("there is data after its end"))
            };
        }
        if !self.begun && !self.start()? {
            return Ok(None);
        }
        let padding = self.held.iter().take_while(|byte| **byte == PADDING).count();
        self.held.advance(padding);
        let Some(mut head) = self.held.get(..FRAME_HEAD) else { return Ok(None) };
        let (length, check) = (head.get_u32(), head.get_u64());
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > EXPORT_FRAME_BYTES_MAX {
            return Err(ExportFormatError::Broken("a section of it is too long"));
        }
        if self.held.len() < FRAME_HEAD + length {
            return Ok(None);
        }
        let frame = self.held.split_to(FRAME_HEAD + length).freeze();
        let body = frame.slice(FRAME_HEAD..);
        if xxh3_64(&body) != check {
            return Err(ExportFormatError::Broken("a section of it is damaged"));
        }
        let hash_before = self.sum.digest128();
        self.sum.update(&frame);
        Ok(Some(Frame { body, hash_before }))
    }

    /// Checks that the file is complete.
    pub(super) fn finish(&self) -> Result<(), ExportFormatError> {
        if self.ended && self.held.is_empty() { Ok(()) } else { Err(ExportFormatError::Cut) }
    }

    /// Skips magic and version; returns whether they have arrived.
    fn start(&mut self) -> Result<bool, ExportFormatError> {
        let length = self.held.len().min(MAGIC.len());
        if self.held.get(..length) != MAGIC.get(..length) {
            return Err(ExportFormatError::Other);
        }
        match self.held.get(MAGIC.len()) {
            None => return Ok(false),
            Some(&COPY_VERSION) => {}
            Some(&other) => return Err(ExportFormatError::Version(other)),
        }
        let start = self.held.split_to(MAGIC.len() + 1);
        self.sum.update(&start);
        self.begun = true;
        Ok(true)
    }

    /// Decodes a section, whose lists and maps may take so many bytes.
    pub(super) fn decode(
        &mut self,
        frame: &Frame,
        bytes_max: usize,
    ) -> Result<ExportSection, ExportFormatError> {
        let budget = DecodeBudget::new(bytes_max, SECTION_CONTAINER_BYTES_MAX);
        let section = self.decode_within(frame, &budget);
        match budget.shortage() {
            None => section,
            Some(Shortage::All) => Err(ExportFormatError::NeedsMemory),
            Some(Shortage::Containers) => {
                Err(ExportFormatError::Broken("a section of it has more items than any export"))
            }
        }
    }

    fn decode_within(
        &mut self,
        frame: &Frame,
        budget: &DecodeBudget,
    ) -> Result<ExportSection, ExportFormatError> {
        let (section_bytes, mut tail) = codec::decode_within(WHAT, &frame.body, budget)?;
        let part = match section_bytes {
            SectionBytes::Ops(lengths) => {
                let mut ops = Vec::new();
                for length in lengths {
                    let length = usize::try_from(length).unwrap_or(usize::MAX);
                    if length > tail.len() {
                        let found = tail.len();
                        let expected = length;
                        return Err(CodecError::Length { what: WHAT, expected, found }.into());
                    }
                    ops.push(decode_op(&tail.split_to(length), budget)?);
                }
                ExportSection::Ops(ops)
            }
            SectionBytes::Head(head) => ExportSection::Head(head),
            SectionBytes::Page(page) => ExportSection::Page(page),
            SectionBytes::Requests(requests) => ExportSection::Requests(requests),
            SectionBytes::End(all) if all == frame.hash_before => {
                self.ended = true;
                ExportSection::End
            }
            SectionBytes::End(_) => {
                return Err(ExportFormatError::Broken("its final hash does not match its content"));
            }
        };
        codec::no_tail(WHAT, &tail)?;
        Ok(part)
    }
}

/// Decodes a record of the log that must be an operation.
fn decode_op(bytes: &Bytes, budget: &DecodeBudget) -> Result<Op, ExportFormatError> {
    budget.charge_item(size_of::<Op>()).map_err(|_shortage| ExportFormatError::NeedsMemory)?;
    let (record, tail) = codec::decode_within(WHAT, bytes, budget)?;
    codec::no_tail(WHAT, &tail)?;
    match record {
        Record::Op(op) => Ok(op),
        _ => Err(ExportFormatError::Broken("one of its operations is a record of another kind")),
    }
}
