//! Compares the replicas of the groups on request, in pages.
//!
//! Promises: the cursor has the whole state of a comparison, so any node continues it, and no request runs for long.
//! The groups of a resharding that happens meanwhile are compared too, since their ids are higher.

use serde::{Deserialize, Serialize};

use crate::Admin;
use crate::limits::VERIFY_PAGE_MAX;
use tetrarch_model::{ClusterId, GroupId};
use tetrarch_placement::RejectionCode;
use tetrarch_runtime::boxed;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::request::Context;
use tetrarch_service::{cursor, no_catalog};

pub use tetrarch_consensus::divergence::{NoDigest, Pass};

/// What one request has compared.
#[derive(Debug, Default)]
pub struct Verified {
    /// The groups that it has finished.
    pub finished: Vec<Pass>,
    /// The rows that it has found equal, also in a group that is not finished.
    pub rows: u64,
    /// The groups that are not finished.
    pub groups_left: usize,
    /// Continues the comparison; `None` at its end.
    pub cursor: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Position {
    cluster: ClusterId,
    only: Option<GroupId>,
    pass: Pass,
}

impl Admin {
    /// Compares the replicas of all groups, or of one, from the beginning or from a cursor.
    ///
    /// # Errors
    ///
    /// When there is no such group, or the cursor belongs to another request.
    #[boxed]
    pub async fn verify(
        &self,
        only: Option<GroupId>,
        cursor: Option<&str>,
        context: &Context,
    ) -> Result<Verified, ServiceError> {
        let mut position = self.verify_position(only, cursor)?;
        let (clock, mut verified) = (&self.coordinator.env.clock, Verified::default());
        // The last step gets most of the time, so that a slow replica is not left out.
        let end = clock.now() + VERIFY_PAGE_MAX.min(context.deadline.since(clock.now()) / 8);
        loop {
            let (pass, catalog) =
                (&mut position.pass, self.service.catalog().ok_or_else(no_catalog)?);
            let rows_before = pass.rows;
            self.coordinator.groups.compare_replicas(pass, context.deadline).await;
            verified.rows += pass.rows - rows_before;
            let group = pass.group;
            let mut later = catalog.groups.keys().filter(|id| only.is_none() && **id > group);
            if pass.is_finished() {
                verified.finished.push(pass.clone());
                let Some(next) = later.next() else { return Ok(verified) };
                *pass = Pass::new(&catalog, *next);
            }
            if clock.now() >= end {
                let cursor = Some(cursor::encode(cursor::VERIFY, &position));
                return Ok(Verified { groups_left: later.count() + 1, cursor, ..verified });
            }
        }
    }

    fn verify_position(
        &self,
        only: Option<GroupId>,
        cursor: Option<&str>,
    ) -> Result<Position, ServiceError> {
        let catalog = self.service.catalog().ok_or_else(no_catalog)?;
        if let Some(text) = cursor {
            let invalid =
                |why| ErrorKind::InvalidCursor { reason: cursor::CursorError { why }.to_string() };
            let position: Position =
                cursor::decode(cursor::VERIFY, text).map_err(|error| invalid(error.why))?;
            if (position.cluster, position.only) != (catalog.cluster, only) {
                return Err(invalid("it is from another cluster or group").into());
            }
            return Ok(position);
        }
        let first = only.unwrap_or(GroupId::SYSTEM);
        if catalog.hosted_group(first).is_none() {
            let reason =
                format!("there is no group {first}: `tetrarch cluster status` lists the groups");
            return Err(ErrorKind::Refused { code: RejectionCode::UnknownGroup, reason }.into());
        }
        Ok(Position { cluster: catalog.cluster, only, pass: Pass::new(&catalog, first) })
    }
}
