//! Logs what becomes of the certificates of a running node: new ones, unfit files, and an end that is near.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{AllContents, NodeFiles, NodeTls, UnfitFiles};
use crate::limits::{CERTIFICATE_WARN_BEFORE, CERTIFICATE_WARN_EVERY};
use tetrarch_runtime::{Clock, Instant, causes};

/// What was reported of the files.
#[derive(Debug, Default)]
pub(super) struct Follower {
    /// The unfit state of the files, and whether it was reported. It is reported only when it is
    /// found twice: files are exchanged one after the other.
    unfit: Option<(Option<Box<AllContents>>, bool)>,
    warned_at: Option<Instant>,
    /// Whether the certificate had ended at the last check.
    has_ended: bool,
}

impl Follower {
    pub(super) fn report(&mut self, tls: &NodeTls, read: Result<bool, UnfitFiles>) {
        match read {
            Ok(is_new) => {
                let was_reported = matches!(self.unfit.take(), Some((_, true)));
                if was_reported && !is_new {
                    tracing::info!("the TLS files match those in use again");
                }
                if is_new {
                    self.warned_at = None;
                    let file = tls.0.files.certificate.display();
                    if tls.0.issuer.is_some() {
                        tracing::info!("new connections use the renewed certificate");
                    } else {
                        tracing::info!(%file, "new connections use the new TLS files");
                    }
                    warn_of_public_key(&tls.0.files.key);
                }
            }
            Err(UnfitFiles { contents, error }) => match &mut self.unfit {
                Some((known, is_reported)) if *known == contents => {
                    if !std::mem::replace(is_reported, true) {
                        let error = causes(&error);
                        tracing::warn!(error, "cannot use the new TLS files: keeping the old ones");
                    }
                }
                unfit => *unfit = Some((contents, false)),
            },
        }
    }

    pub(super) fn warn_of_end(&mut self, tls: &NodeTls, clock: &dyn Clock) {
        let (left, now) = (tls.end().left(clock), clock.now());
        let is_due = self.warned_at.is_none_or(|at| now.since(at) >= CERTIFICATE_WARN_EVERY);
        let had_ended = std::mem::replace(&mut self.has_ended, left.is_zero());
        if left >= CERTIFICATE_WARN_BEFORE || (!is_due && had_ended == self.has_ended) {
            return;
        }
        self.warned_at = Some(now);
        let NodeFiles { certificate, authority, .. } = &tls.0.files;
        let (file, ca_file) = (certificate.display(), authority.display());
        if self.has_ended {
            tracing::error!(%file, %ca_file, "the TLS certificate has expired, or another one in its chain: rotate it");
        } else {
            let days = left.as_secs() / 86_400;
            tracing::warn!(%file, %ca_file, days, "the TLS certificate expires soon, or another one in its chain: rotate it");
        }
    }
}

/// Warns of a key that every user of the machine can read.
pub(super) fn warn_of_public_key(key: &Path) {
    if std::fs::metadata(key).is_ok_and(|found| found.is_file() && found.mode() & 0o004 != 0) {
        let file = key.display();
        tracing::warn!(
            %file,
            "other users may read the TLS key: run `chmod 600` on the file, or in Kubernetes give \
             the secret's volume `defaultMode: 0440`"
        );
    }
}
