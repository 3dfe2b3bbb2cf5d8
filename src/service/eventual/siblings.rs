//! Finds the keys of an `mv` namespace that have several values.
//!
//! Promises: a search through many other keys ends in time, with the key after which it continues. There
//! is no index: it reads the whole range.

use super::EventualNamespace;
use super::keys::read_failed;
use crate::error::{ErrorKind, ServiceError};
use crate::limits::SCAN_LIMIT_MAX;
use crate::memory::view_bytes;
use crate::request::Context;
use crate::scan::range::after;
use tetrarch_eventual::{KeyPage, KeyPageRequest};
use tetrarch_model::eventual::{DataType, KeyContent};

impl EventualNamespace {
    /// Returns a page of the keys with siblings. It ends, even if it is empty, after half of the remaining time.
    pub(super) async fn page_of_siblings(
        &self,
        mut request: KeyPageRequest,
        context: &Context,
    ) -> Result<KeyPage, ServiceError> {
        if self.data_type != DataType::Mv {
            let reason = "only keys of the type mv have siblings: leave siblings=1 out".to_owned();
            return Err(ErrorKind::ModeUnsupported { reason }.into());
        }
        self.check_deadline(context)?;
        let clock = &self.coordinator.env.clock;
        let until = clock.now() + context.deadline.since(clock.now()) / 2;
        let (limit, vector) = (request.limit, self.shard.vector());
        let mut found = KeyPage { keys: Vec::new(), next: None, next_is_large: false, vector };
        loop {
            let page = self.shard.page(request.clone()).await.map_err(read_failed)?;
            for (key, view) in page.keys {
                if !matches!(view.content, KeyContent::Siblings(_)) {
                    continue;
                }
                request.bytes_max = request.bytes_max.saturating_sub(key.len() + view_bytes(&view));
                found.keys.push((key.clone(), view));
                if found.keys.len() >= limit || request.bytes_max == 0 {
                    return Ok(KeyPage { next: Some(key), ..found });
                }
            }
            match page.next {
                Some(last) if clock.now() < until => match request.reverse {
                    true => request.to = Some(last),
                    false => request.from = after(&last),
                },
                next => return Ok(KeyPage { next, ..found }),
            }
            request.limit = (2 * request.limit).min(SCAN_LIMIT_MAX);
        }
    }
}
