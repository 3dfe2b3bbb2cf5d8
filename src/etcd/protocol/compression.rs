//! Decompresses the messages of gRPC clients. Responses are never compressed, which every client accepts.
//!
//! Promises: the limit of a message holds for its decompressed length. A long one is measured first, and takes memory
//! only once the budget has granted it.

use std::io::{self, Read, Write};
use std::time::Duration;

use axum::http::HeaderMap;
use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;

use tetrarch_etcd_client::{Code, Status};
use tetrarch_http::limits::BODY_COPIES;
use tetrarch_service::limits::MEMORY_UNRESERVED_BYTES;
use tetrarch_service::memory::Purpose;
use tetrarch_service::{Service, ServiceError};

use crate::failure::Failure;

/// What a client uses for those of its messages that it compresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    Gzip,
    Unknown,
}

impl Compression {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        if headers.get("grpc-encoding").is_some_and(|it| it == "gzip") {
            Self::Gzip
        } else {
            Self::Unknown
        }
    }

    /// Decompresses a message of at most `bytes_max`, and returns its length.
    pub(crate) fn expand(
        self,
        compressed: &[u8],
        bytes_max: usize,
        out: &mut impl Write,
    ) -> Result<usize, Status> {
        if self != Self::Gzip {
            let text = "grpc: a compressed message needs the grpc-encoding gzip: use that, or no compression";
            return Err(Status::new(Code::UNIMPLEMENTED, text));
        }
        let mut decoder = MultiGzDecoder::new(compressed).take(bytes_max as u64 + 1);
        let length = io::copy(&mut decoder, out).map_err(|error| {
            Status::new(
                Code::INTERNAL,
                format!("grpc: failed to decompress the received message: {error}"),
            )
        })?;
        usize::try_from(length).ok().filter(|length| *length <= bytes_max).ok_or_else(|| {
            let text =
                format!("grpc: received message after decompression larger than max {bytes_max}");
            Status::new(Code::RESOURCE_EXHAUSTED, text)
        })
    }

    /// Decompresses a message that may be long. It waits at most so long for the memory.
    pub(crate) async fn expand_within(
        self,
        compressed: Bytes,
        bytes_max: usize,
        service: &Service,
        wait: Duration,
    ) -> Result<Bytes, Failure> {
        let short = bytes_max.min(MEMORY_UNRESERVED_BYTES);
        if compressed.len() <= short {
            let mut message = Vec::new();
            if self.expand(&compressed, short, &mut message).is_ok() {
                return Ok(message.into());
            }
        }
        let (tasks, measured) = (&service.env().tasks, compressed.clone());
        let length =
            tasks.blocking(move || self.expand(&measured, bytes_max, &mut io::sink())).await?;
        let memory = service.memory().reserve_for(Purpose::Parsing, BODY_COPIES * length, wait);
        let memory = memory.await.map_err(ServiceError::from)?;
        let expand = move || {
            let mut message = Vec::with_capacity(length);
            self.expand(&compressed, length, &mut message).map(|_| memory.attach(message))
        };
        Ok(tasks.blocking(expand).await?)
    }
}
