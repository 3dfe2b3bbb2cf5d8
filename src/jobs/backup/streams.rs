//! The rows of a local replica and the export of a local shard, as streams of bytes.
//!
//! Promises: a stream that fails ends with an error. While the rows are copied, it sends a byte now and
//! then, so that its reader sees that it goes on.

use std::io;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;

use super::GroupRows;
use super::limits::{EXPORT_SIGN_EVERY, ROW_STREAM_BYTES, ROW_STREAM_SIGN};
use tetrarch_eventual::export::NamespaceExport;
use tetrarch_eventual::limits::SNAPSHOT_PAGE_BYTES;
use tetrarch_placement::Feature;
use tetrarch_service::Service;
use tetrarch_service::memory::{MemoryBudget, Purpose};

/// The body of a response, piece by piece.
pub(super) type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// Returns the bytes of a group's rows. The checkpoint is made after the head of the response was sent: it
/// can take longer than a client waits.
pub(super) fn rows(rows: GroupRows, permit: impl Send + 'static) -> Pieces {
    let (tasks, budget) = (rows.coordinator.env.tasks.clone(), rows.coordinator.memory.clone());
    let pieces = async_stream::try_stream! {
        // The permit is held until the checkpoint is made, also when the client has gone.
        let mut opening = Box::pin(tasks.blocking(move || (rows.open(), permit)));
        let (opened, permit) = loop {
            match tokio::time::timeout(ROW_STREAM_SIGN, &mut opening).await {
                Ok(opened) => break opened,
                Err(_) => yield Bytes::from_static(&[0]),
            }
        };
        let mut rows = opened.map_err(io::Error::other)?;
        loop {
            let memory = budget.reserve_for(Purpose::Scan, ROW_STREAM_BYTES, EXPORT_SIGN_EVERY);
            let mut memory = memory.await.map_err(io::Error::other)?;
            let (next, rest) = tasks.blocking(move || (rows.next(ROW_STREAM_BYTES), rows)).await;
            rows = rest;
            let Some(piece) = next.map_err(io::Error::other)? else { break };
            memory.resize(piece.len());
            yield memory.attach(piece);
        }
        drop(permit);
    };
    pieces.boxed()
}

/// Returns the bytes of an export.
pub(super) fn export(mut export: NamespaceExport, service: &Service) -> Pieces {
    let budget = service.memory().clone();
    let may_pad = service.catalog().is_some_and(|catalog| catalog.allows(Feature::ExportPadding));
    let padding = may_pad.then_some(NamespaceExport::PADDING);
    let pieces = async_stream::try_stream! {
        let mut sent = 0;
        let first = {
            let mut first = std::pin::pin!(next_piece(&mut export, &budget));
            loop {
                match tokio::time::timeout(EXPORT_SIGN_EVERY, &mut first).await {
                    Ok(first) => break first,
                    Err(_elapsed) => {
                        let of_start = NamespaceExport::START.get(sent).copied();
                        sent += usize::from(of_start.is_some());
                        if let Some(sign) = of_start.or(padding) {
                            yield Bytes::copy_from_slice(&[sign]);
                        }
                    }
                }
            }
        };
        if let Some(first) = first?.map(|first| first.slice(sent..)) {
            yield first;
        }
        while let Some(bytes) = next_piece(&mut export, &budget).await? {
            yield bytes;
        }
    };
    pieces.boxed()
}

/// Returns the next piece of an export, whose memory is reserved until it is sent.
async fn next_piece(
    export: &mut NamespaceExport,
    budget: &MemoryBudget,
) -> io::Result<Option<Bytes>> {
    let memory =
        budget.reserve_for(Purpose::Scan, 2 * SNAPSHOT_PAGE_BYTES, EXPORT_SIGN_EVERY).await;
    let mut memory = memory.map_err(io::Error::other)?;
    let piece = export.next().await.map_err(io::Error::other)?;
    Ok(piece.map(|piece| memory.split_exactly(piece.len()).attach(piece)))
}

/// Returns a stream that holds something, such as a permit, until it is dropped.
pub(super) fn holding(pieces: Pieces, held: impl Send + 'static) -> Pieces {
    let keep = move |piece| {
        let _held = &held;
        piece
    };
    pieces.map(keep).boxed()
}
