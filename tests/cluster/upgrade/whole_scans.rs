//! Default scans have whole transactions before an upgrade is finalized, with cursors that the older release knows.

use serde_json::Value;
use tetrarch::model::sealed_text;

use crate::keys::transactions::Bank;
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

const SCANS: usize = 20;

/// The first byte of a scan's cursor in every release.
const PLAIN_CURSOR: u8 = 0x11;

/// Checks scans of several pages beside transfers, in a cluster whose nodes are all upgraded.
pub(super) async fn assert_total_before_finalization(cluster: &Cluster, total: i64) {
    let bank = Bank::resume(cluster);
    bank.goes_on().await;
    for _ in 0..SCANS {
        let found = wait_until("the accounts are read", async || sum_of_pages(cluster).await).await;
        assert_eq!(found, total, "a scan has half a transfer");
    }
}

async fn sum_of_pages(cluster: &Cluster) -> Result<i64, String> {
    let (mut sum, mut cursor) = (0, String::new());
    loop {
        let path = format!("/v1/ns/default/keys?prefix=accounts/&limit=7{cursor}");
        let answer = cluster.api.get_path(&cluster.url(1), &path).await;
        let answer = answer.map_err(|no_response| format!("{no_response:?}"))?;
        let page: Value = serde_json::from_slice(&answer.body).unwrap();
        for item in page["items"].as_array().ok_or_else(|| page.to_string())? {
            sum += item["value"].as_str().unwrap().parse::<i64>().unwrap();
        }
        let Some(next) = page["next"].as_str() else {
            assert!(!cursor.is_empty(), "the scan has only one page");
            return Ok(sum);
        };
        assert_eq!(sealed_text::decode(next, usize::MAX).unwrap().0, PLAIN_CURSOR);
        cursor = format!("&cursor={next}");
    }
}
