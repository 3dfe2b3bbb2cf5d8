//! Checks before a copy that the keys and leases of an etcd fit into a namespace.
//!
//! Promises: it changes nothing, works while etcd is in use, and reports all kinds of problems at once.

use std::collections::BTreeMap;
use std::pin::pin;

use futures_util::TryStreamExt;

use super::{EtcdCopyError, read};
use crate::limits::ETCD_KEY_SHOWN_CHARS;
use crate::restore::capacity::lacks_disk_for;
use tetrarch_client::{Client, ScanRequest};
use tetrarch_etcd_client::EtcdClient;
use tetrarch_etcd_client::messages::LeaseLeasesRequest;
use tetrarch_model::etcd::KeyValue;
use tetrarch_model::limits::{
    ETCD_CHANGES_MAX, ETCD_ITEM_BYTES, ETCD_REQUEST_BYTES_DEFAULT, ETCD_REQUEST_BYTES_MAX,
    GRANTED_LEASES_MAX,
};
use tetrarch_placement::Layout;
use tetrarch_runtime::boxed;
use tetrarch_wire::NamespaceCreate;

/// What a copy would write.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct EtcdChecked {
    /// The number of keys.
    pub keys: u64,
    /// The bytes of keys and values.
    pub bytes: u64,
    /// The number of leases.
    pub leases: u64,
    /// What the operator must know.
    pub warnings: Vec<String>,
}

/// What the target accepts.
#[derive(Clone, Copy, Debug)]
struct Limits {
    key_bytes: u64,
    value_bytes: u64,
    leases: u64,
    quota: Option<u64>,
}

/// The longest of some keys or values.
#[derive(Debug, Default)]
struct Longest {
    bytes: u64,
    key: String,
    /// The number of those that exceed the limit.
    beyond: u64,
}

#[derive(Debug, Default)]
struct Survey {
    totals: EtcdChecked,
    key: Longest,
    value: Longest,
    /// The keys of each lease, counted once for each KiB.
    attached: BTreeMap<i64, u64>,
}

/// Returns the beginning of a key, for a message.
pub(super) fn shown(key: &[u8]) -> String {
    String::from_utf8_lossy(key).chars().take(ETCD_KEY_SHOWN_CHARS).collect()
}

impl Longest {
    fn add(&mut self, key: &[u8], bytes: u64, limit: u64) {
        self.beyond += u64::from(bytes > limit);
        if bytes > self.bytes {
            (self.bytes, self.key) = (bytes, shown(key));
        }
    }

    fn problem(&self, what: &str, limit: u64) -> Option<String> {
        let Self { bytes, key, beyond } = self;
        (*beyond > 0).then(|| {
            format!(
                "{beyond} {what} exceed the namespace's limit of {limit} bytes, with up to {bytes} at {key:?}: \
                 shorten or remove them in etcd"
            )
        })
    }
}

impl Survey {
    fn add(&mut self, found: &KeyValue, limits: Limits) {
        let (key, value) = (found.key.len() as u64, found.value.len() as u64);
        self.totals.keys += 1;
        self.totals.bytes += key + value;
        self.key.add(&found.key, key, limits.key_bytes);
        self.value.add(&found.key, value, limits.value_bytes);
        if found.lease != 0 {
            *self.attached.entry(found.lease).or_default() += value.div_ceil(1024).max(1);
        }
    }

    fn problems(&self, limits: Limits) -> Vec<String> {
        let EtcdChecked { bytes, leases, .. } = self.totals;
        let crowded = self.attached.iter().find(|(_, keys)| **keys > ETCD_CHANGES_MAX);
        let problems = [
            self.key.problem("keys", limits.key_bytes),
            self.value.problem("values", limits.value_bytes),
            crowded.map(|(id, _)| {
                format!("lease {id:016x} has more than {ETCD_CHANGES_MAX} keys or KiB: spread them over several leases")
            }),
            (leases > limits.leases).then(|| {
                format!("etcd has {leases} leases, and the limit is {}: revoke some", limits.leases)
            }),
            limits.quota.filter(|quota| *quota < bytes).map(|quota| {
                format!("the keys have {bytes} bytes, and the quota is {quota}: raise it with `tetrarch ns set --quota`")
            }),
        ];
        problems.into_iter().flatten().collect()
    }
}

/// Reads all keys of an etcd, and checks that the namespace can take them.
///
/// # Errors
///
/// `Unfit`, or when either side fails.
#[boxed(?Send)]
pub async fn check_etcd_copy(
    source: &EtcdClient,
    client: &Client,
    namespace: &NamespaceCreate,
    checks_disks: bool,
    progress: &dyn Fn(u64, &str),
) -> Result<EtcdChecked, EtcdCopyError> {
    check_no_keys(client, &namespace.name).await?;
    let overview = client.cluster_overview().await?;
    let (given, widest) = (
        namespace.limits.unwrap_or_default(),
        tetrarch_placement::NamespaceLimits::widest(Layout::Etcd),
    );
    let limits = Limits {
        key_bytes: given.key_bytes.unwrap_or(widest.key_bytes_max),
        value_bytes: given
            .value_bytes
            .filter(|it| *it < widest.value_bytes_max)
            .unwrap_or(ETCD_REQUEST_BYTES_MAX as u64),
        leases: GRANTED_LEASES_MAX,
        quota: namespace.quota,
    };
    let (mut survey, mut pages) = (Survey::default(), pin!(read::pages(source, 0)));
    while let Some(keys) = pages.try_next().await? {
        for found in &keys {
            survey.add(found, limits);
        }
        progress(survey.totals.bytes, "checking");
    }
    survey.totals.leases = read::call(source, &LeaseLeasesRequest {}).await?.leases.len() as u64;
    let (mut problems, mut checked) = (survey.problems(limits), survey.totals);
    let stored = checked.bytes + (checked.keys + checked.leases) * ETCD_ITEM_BYTES as u64;
    if let Some((node, needed_mib, free_mib)) =
        lacks_disk_for(&overview, stored).filter(|_| checks_disks)
    {
        problems.push(format!(
            "node {node} has {free_mib} MiB of free disk space, and needs about {needed_mib} MiB: enlarge the disk, \
             or try it with --skip-disk-check"
        ));
    }
    let Longest { bytes, key, .. } = survey.value;
    checked.warnings.extend((bytes > ETCD_REQUEST_BYTES_DEFAULT as u64).then(|| {
        format!("{key:?} has {bytes} bytes: clients can only write so much if the nodes set etcd-max-request-bytes")
    }));
    if problems.is_empty() { Ok(checked) } else { Err(EtcdCopyError::Unfit(problems)) }
}

async fn check_no_keys(client: &Client, name: &str) -> Result<(), EtcdCopyError> {
    let first = ScanRequest { limit: Some(1), keys_only: true, ..ScanRequest::default() };
    if client.namespaces().await?.iter().all(|found| found.view.name != name)
        || client.scan_page(name, &first, None).await?.items.is_empty()
    {
        return Ok(());
    }
    let problem = format!("namespace {name} has keys already: delete it, or give another name");
    Err(EtcdCopyError::Unfit(vec![problem]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_can_be_reached_and_is_reported_beyond() {
        let quota = Some(64 * ((1 << 20) + 1));
        let limits = Limits { key_bytes: 1, value_bytes: 1 << 20, leases: 0, quota };
        let key = |key: &'static str, bytes| KeyValue {
            key: key.into(),
            value: vec![0; bytes].into(),
            lease: 7,
            ..KeyValue::default()
        };
        let mut survey = Survey::default();
        (0..64).for_each(|_| survey.add(&key("a", 1 << 20), limits));
        assert!(survey.problems(limits).is_empty());
        survey.add(&key("bb", (1 << 20) + 1), limits);
        survey.totals.leases = 1;
        let problems = survey.problems(limits).join("\n");
        for text in ["1 keys", "1 values", "\"bb\"", "lease 0000000000000007", "1 leases", "quota"]
        {
            assert!(problems.contains(text), "{text}: {problems}");
        }
    }
}
