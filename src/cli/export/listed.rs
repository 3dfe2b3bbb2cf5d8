//! `tetrarch kv export --keys` in a linearizable namespace: reads the listed keys from one state.
//!
//! Promises: the keys have each transaction whole or not at all, and are in the order of the list if one transaction
//! can read them. If they are too many or too long, or their TTLs change meanwhile, they are picked from a scan of their
//! range, and written in byte order, each key once.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::TryStreamExt;

use super::{ExportOutput, Source};
use crate::CommandError;
use crate::limits::EXPORT_TXN_KEYS_MAX;
use tetrarch_client::{ClientError, Exported, ScanRequest};

/// The refusals of a transaction that do not apply to a scan.
const NEEDS_SCAN: [&str; 5] =
    ["too_large", "result_too_large", "cross_group", "mode_unsupported", "switching"];

impl Source<'_> {
    /// Returns whether the namespace is linearizable. If its settings could not be read, a transaction tells.
    pub(super) async fn is_linearizable(&self, keys: &[Bytes]) -> Result<bool, CommandError> {
        if let Some(namespace) = &self.namespace {
            return Ok(namespace.mode == "linearizable");
        }
        match self.client.export_together(&self.args.ns, keys.get(..1).unwrap_or_default()).await {
            Ok(_) => Ok(true),
            Err(error) if error.code() == Some("mode_unsupported") => Ok(false),
            Err(error) => Err(CommandError::read(&error)),
        }
    }

    pub(super) async fn export_together(
        &self,
        keys: Vec<Bytes>,
        output: &mut ExportOutput,
    ) -> Result<(), CommandError> {
        if keys.len() <= EXPORT_TXN_KEYS_MAX {
            match self.client.export_together(&self.args.ns, &keys).await {
                Ok(Some(exported)) => {
                    for key in exported {
                        self.add(key, output).await?;
                    }
                    return Ok(());
                }
                Ok(None) => {}
                Err(error) if error.code().is_some_and(|code| NEEDS_SCAN.contains(&code)) => {}
                Err(error) => return Err(CommandError::read(&error)),
            }
        }
        self.export_from_scan(keys.into_iter().collect(), output).await
    }

    async fn export_from_scan(
        &self,
        mut wanted: BTreeSet<Bytes>,
        output: &mut ExportOutput,
    ) -> Result<(), CommandError> {
        let (Some(first), Some(last)) = (wanted.first(), wanted.last().cloned()) else {
            return Ok(());
        };
        // A token may have the permission for only a prefix.
        let common = first.iter().zip(&last).take_while(|(one, other)| one == other).count();
        let range = ScanRequest {
            prefix: first.slice(..common),
            start: Some(first.clone()),
            ..ScanRequest::default()
        };
        let mut scan = std::pin::pin!(self.client.export(&self.args.ns, range, self.concurrency()));
        let failed = |error: ClientError| {
            let failure = CommandError::read(&error);
            let text = format!(
                "{}\nkeys that one transaction cannot read, such as more than {EXPORT_TXN_KEYS_MAX}, are picked from a \
                 scan of their common prefix",
                failure.text
            );
            CommandError { text, ..failure }
        };
        while let Some(found) = scan.try_next().await.map_err(failed)? {
            let key = match &found {
                Exported::Value(row, _) | Exported::Newer(row, _) => row.key.clone(),
                Exported::Missing(key) | Exported::Unread(key) => key.clone(),
                _ => {
                    return Err(CommandError::failed(
                        "the scan has returned an unknown kind of item",
                    ));
                }
            };
            if wanted.remove(&key) {
                self.add(found, output).await?;
            }
            if key >= last {
                break;
            }
        }
        for key in wanted {
            self.add(Exported::Missing(key), output).await?;
        }
        Ok(())
    }
}
