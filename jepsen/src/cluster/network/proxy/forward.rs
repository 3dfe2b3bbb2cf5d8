//! Forwards one direction of a connection.
//!
//! A reader takes bytes as they arrive and determines when each chunk is due; a writer delivers the
//! chunks in order, none before it is due, none while the link is blocked, and no faster than the
//! link allows. The queue between the two is limited; when it is full, the reader stops reading,
//! like a full TCP window.

use std::future::Future;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::network::links::{Link, LinkBlock, Links};

/// The maximum number of bytes of a chunk, for which one random treatment is drawn.
pub(super) const CHUNK_BYTES: usize = 16 * 1024;
/// The maximum number of queued chunks in one direction: together a large socket buffer.
const CHUNKS_MAX: usize = 64;
/// The delay for a lost packet: Linux's shortest retransmission timeout.
const RETRANSMISSION: Duration = Duration::from_millis(200);

/// The links of a connection: between the node that made it, if it was one, and the node that it is
/// for.
#[derive(Clone, Debug)]
pub(super) struct ProxyRoute {
    pub(super) links: Links,
    pub(super) from: Option<u32>,
    pub(super) to: u32,
}

impl ProxyRoute {
    pub(super) fn there(&self) -> Option<&Link> {
        self.links.get(self.from?, self.to)
    }

    pub(super) fn back(&self) -> Option<&Link> {
        self.links.get(self.to, self.from?)
    }

    /// Returns whether the connection delivers nothing because of who has opened it.
    pub(super) fn is_dropped(&self) -> bool {
        self.there().is_some_and(|link| link.settings().drops_dialled)
    }

    /// Waits while the connection delivers nothing because of who has opened it.
    pub(super) async fn until_not_dropped(&self) {
        if let Some(link) = self.there() {
            link.until_dialled_pass().await;
        }
    }
}

/// The other end must see a reset.
#[derive(Debug)]
pub(super) struct Reset;

#[derive(Debug)]
enum ProxyChunk {
    Bytes(Vec<u8>),
    End,
    Reset,
}

/// Forwards bytes until their source ends, or their destination accepts no more.
pub(super) async fn pump(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    route: &ProxyRoute,
    link: Option<&Link>,
    prelude: Vec<u8>,
) -> Result<(), Reset> {
    let (queue, mut due) = mpsc::channel::<(Instant, ProxyChunk)>(CHUNKS_MAX);
    let read = async move {
        let mut last = Instant::now();
        let mut next = (!prelude.is_empty()).then_some(ProxyChunk::Bytes(prelude));
        loop {
            let chunk = match next.take() {
                Some(chunk) => chunk,
                None => take(&mut from).await,
            };
            let is_last = !matches!(chunk, ProxyChunk::Bytes(_));
            if let (Some(link), ProxyChunk::Bytes(bytes)) = (link, &chunk) {
                link.transmit(bytes.len()).await;
            }
            // TCP delivers in order, whatever happens to single packets.
            last = last.max(Instant::now() + lateness(link, &chunk));
            if queue.send((last, chunk)).await.is_err() || is_last {
                return;
            }
        }
    };
    let write = async move {
        while let Some((at, chunk)) = due.recv().await {
            sleep_until(at).await;
            passage(route, link, &chunk).await;
            match chunk {
                ProxyChunk::Reset => return Err(Reset),
                ProxyChunk::End => {
                    drop(to.shutdown().await);
                    return Ok(());
                }
                ProxyChunk::Bytes(bytes) => {
                    if deliver(&mut to, link, &bytes).await.is_err() {
                        // The other direction detects the cause and forwards it, when its link
                        // allows that.
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    };
    together(read, write).await
}

/// Runs both until the writer is done; the end of the reader alone is not the end.
async fn together(
    read: impl Future<Output = ()>,
    write: impl Future<Output = Result<(), Reset>>,
) -> Result<(), Reset> {
    tokio::pin!(write);
    tokio::select! {
        ended = &mut write => ended,
        () = read => write.await,
    }
}

async fn take(from: &mut ReadHalf<'_>) -> ProxyChunk {
    let mut bytes = vec![0; CHUNK_BYTES];
    match from.read(&mut bytes).await {
        Ok(0) => ProxyChunk::End,
        Err(_) => ProxyChunk::Reset,
        Ok(read) => {
            bytes.truncate(read);
            ProxyChunk::Bytes(bytes)
        }
    }
}

/// Returns the delay of a chunk by the link's shape.
fn lateness(link: Option<&Link>, chunk: &ProxyChunk) -> Duration {
    let (Some(link), ProxyChunk::Bytes(bytes)) = (link, chunk) else { return Duration::ZERO };
    let settings = link.settings();
    if settings.block != LinkBlock::Open {
        link.count_withheld(bytes.len());
    }
    if link.is_plain() {
        return Duration::ZERO;
    }
    let fate = link.fate();
    let late = fate.delay + if fate.lost { RETRANSMISSION } else { Duration::ZERO };
    // The constant delay does not count as a fault.
    if !settings.shape.is_plain() && (!late.is_zero() || settings.shape.bytes_per_second.is_some())
    {
        link.count_treated(bytes.len());
    }
    late
}

/// Waits while the link or the connection is blocked. A cut ends the connection elsewhere.
async fn passage(route: &ProxyRoute, link: Option<&Link>, chunk: &ProxyChunk) {
    let Some(link) = link else { return };
    if link.settings().block == LinkBlock::Open && !route.is_dropped() {
        return;
    }
    if let ProxyChunk::Bytes(bytes) = chunk {
        link.count_withheld(bytes.len());
    }
    while link.settings().block != LinkBlock::Open || route.is_dropped() {
        link.until(|block| block == LinkBlock::Open).await;
        route.until_not_dropped().await;
    }
}

async fn deliver(to: &mut WriteHalf<'_>, link: Option<&Link>, bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes).await?;
    let Some(link) = link else { return Ok(()) };
    link.count_passed(bytes.len());
    if let Some(rate) = link.settings().shape.bytes_per_second {
        let bytes = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        let micros = bytes.saturating_mul(1_000_000) / rate.max(1);
        sleep(Duration::from_micros(micros)).await;
    }
    Ok(())
}
