//! A cluster with the default groups of release 0.2.0 is upgraded under load, finalized as
//! `docs/guides/upgrading.md` prints, and merged to three groups. No request fails.

use std::collections::BTreeMap;

use tetrarch::client::ops::{self, CompareOp};
use tetrarch::client::{ReadMode, Txn};

use super::clients::Clients;
use super::keyed_additions::KeyedAdditions;
use super::{RELEASE_0_2_0, ROUNDS, change, older_binary, wait_upgrade};
use crate::keys::transactions::client;
use crate::manual::{Start, run_page};
use crate::membership::resharding::reshard;
use crate::support::cluster::{Cluster, Shape};

/// So many accounts that each group has one.
const ACCOUNTS: u64 = 64;

/// Returns one of the accounts of each group.
async fn account_of_each_group(cluster: &Cluster) -> Vec<String> {
    let mut accounts = BTreeMap::new();
    for number in 0..ACCOUNTS {
        let key = format!("account-{number}");
        accounts.insert(cluster.api.route(&cluster.url(1), &key).await.unwrap().group, key);
    }
    accounts.into_values().collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.2.0"]
async fn upgraded_cluster_is_merged_and_takes_a_transaction() {
    let Some(older) = older_binary(RELEASE_0_2_0) else { return };
    let shape = Shape { program: Some(older), groups: None, ..Shape::default() };
    let mut cluster = Cluster::start(&shape).await;
    let (clients, bank) = (Clients::start(&cluster).await, client(cluster.all_urls()));
    for number in 0..ACCOUNTS {
        bank.put("default", format!("account-{number}").as_bytes(), "100".into()).await.unwrap();
    }
    let groups = account_of_each_group(&cluster).await.len();
    assert!(groups > 3, "{groups} groups cannot be merged to three");

    let mut additions = KeyedAdditions::default();
    for node in cluster.ids() {
        additions.add_and_repeat(&cluster).await;
        clients.progress(ROUNDS).await;
        change(&mut cluster, node, None).await;
    }
    run_page("guides/upgrading.md", Start::At(&cluster.url(1))).await;
    wait_upgrade(&cluster, "no upgrade is pending", |upgrade| upgrade.is_none()).await;
    clients.progress(ROUNDS).await;
    reshard(&cluster, 3).await;
    additions.add_and_repeat(&cluster).await;

    let [from, to, fee] = <[String; 3]>::try_from(account_of_each_group(&cluster).await).unwrap();
    let transfer = Txn::new()
        .when_number(from.as_bytes(), CompareOp::Ge, 61)
        .then(ops::add(from.as_bytes(), -61))
        .then(ops::add(to.as_bytes(), 60))
        .then(ops::add(fee.as_bytes(), 1));
    assert!(bank.txn("default", &transfer).await.unwrap().succeeded);
    assert!(!bank.txn("default", &transfer).await.unwrap().succeeded, "39 cannot pay 61");
    for (key, balance) in [(from, "39"), (to, "160"), (fee, "101")] {
        let found = bank.get("default", key.as_bytes(), ReadMode::Linearizable).await.unwrap();
        assert_eq!(found.unwrap().value, balance.as_bytes(), "{key}");
    }
    println!("  {groups} groups are merged to 3, and a transaction has changed a key in each");
    clients.progress(ROUNDS).await;
    clients.stop_and_check(&cluster).await;
}
