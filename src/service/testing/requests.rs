//! Short requests for tests.

use std::time::Duration;

use bytes::Bytes;

use crate::{Context, ReadMode, ReadResult, Service, ServiceError, WriteResult};
use tetrarch_model::{KeyExpiry, KeyReply, WriteOp};

pub fn within(service: &Service, ms: u64) -> Context {
    let deadline = service.env().clock.now() + Duration::from_millis(ms);
    Context::new(deadline, "test")
}

pub async fn put(service: &Service, ms: u64) -> Result<WriteResult, ServiceError> {
    let context = within(service, ms);
    service.write("default", Bytes::from_static(b"k"), value("v").into(), context).await
}

pub fn value(text: &'static str) -> WriteOp {
    WriteOp::Put {
        value: Bytes::from_static(text.as_bytes()),
        content_type: None,
        expiry: KeyExpiry::None,
    }
}

pub async fn get(service: &Service, read: ReadMode, ms: u64) -> Result<ReadResult, ServiceError> {
    service.get("default", Bytes::from_static(b"k"), read, within(service, ms)).await
}

pub fn is_put(written: &WriteResult, as_new: bool) -> bool {
    matches!(written.reply, KeyReply::Put { created, .. } if created == as_new)
}
