//! A home offers all that an ordered namespace does, keeps its leases to itself, and moves without a client noticing.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use reqwest::Method;
use serde_json::{Value, json};
use tetrarch::client::{
    At, Client, ClientError, Event, Item, LockOptions, ReadMode, RollbackRequest, ScanRequest, Txn,
    WatchRequest, WriteOptions, ops,
};
use tetrarch::runtime::Env;
use tetrarch::wire::{HomeDetails, HomeSettings, NamespaceCreate};
use tetrarch_etcd_client::EtcdClient;
use tetrarch_etcd_client::messages::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, LockRequest, PutRequest, RangeRequest,
};

use super::{PATIENT, start_with};
use crate::keys::transactions::client;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch_with};
use crate::support::wait::{GIVE_UP_AFTER, wait_until};

const NS: &str = "orders";
const HOUR: Duration = Duration::from_secs(3_600);

/// The cluster, and a client with one endpoint in each zone.
struct Regions {
    cluster: Cluster,
    client: Client,
}

#[tokio::test(flavor = "multi_thread")]
async fn home_serves_moves_and_is_deleted() {
    let shape = Shape { groups: Some(1), etcd_namespaces: vec!["patroni"], ..Shape::default() };
    let cluster = start_with(&["eu/a", "eu/b", "eu/c", "us/a", "us/b", "us/c"], shape).await;
    let regions = Regions { client: client(cluster.urls(&[1, 4])), cluster };
    regions.create().await;
    regions.use_keys().await;
    regions.watch_and_roll_back().await;
    regions.use_leases().await;
    regions.use_etcd().await;
    regions.list_leases().await;
    regions.move_home().await;
    regions.create_again().await;
    regions.refuse_administrator_of_namespace().await;
}

fn with_lease(id: &str) -> WriteOptions {
    WriteOptions { lease: Some(id.to_owned()), ..WriteOptions::default() }
}

fn in_zone(zone: &str) -> HomeSettings {
    HomeSettings { home: Some(zone.to_owned()), read_zones: None }
}

fn named(name: &str) -> NamespaceCreate {
    NamespaceCreate { name: name.to_owned(), ..NamespaceCreate::default() }
}

fn assert_refused(error: &ClientError, status: u16, reason: &str) {
    let ClientError::Refused { problem, .. } = error else { panic!("{error}") };
    assert!(problem.status == status && problem.detail.contains(reason), "{problem:?}");
}

impl Regions {
    /// Runs a command whose arguments have no spaces.
    async fn try_run(&self, command: &str) -> ProgramOutput {
        let args: Vec<&str> = [PATIENT].into_iter().chain(command.split(' ')).collect();
        tetrarch_with(&[("TETRARCH_ENDPOINTS", self.cluster.url(1))], &args).await
    }

    async fn run(&self, command: &str) -> ProgramOutput {
        let ran = self.try_run(command).await;
        assert!(ran.success, "{command}: {ran:?}");
        ran
    }

    async fn home(&self) -> HomeDetails {
        self.client.namespace_document(NS).await.unwrap().home.unwrap()
    }

    async fn value(&self, key: &str) -> Option<String> {
        let found = self.client.get(NS, key.as_bytes(), ReadMode::Usual).await.unwrap()?;
        Some(String::from_utf8(found.value.to_vec()).unwrap())
    }

    async fn wait_for_voters(&self, group: u64, nodes: [u64; 3]) {
        let check = |view: &tetrarch::wire::ClusterView| {
            let found = view.groups.iter().find(|found| found.id == group).ok_or("no group")?;
            let mut voters = found.voters.clone();
            voters.sort_unstable();
            if voters == nodes { Ok(()) } else { Err(format!("{found:?}")) }
        };
        self.cluster.wait_view(1, "the voters are in the zone", check).await;
    }

    async fn create(&self) {
        let created = self.run("ns create orders --home eu --read-zones ap").await;
        assert!(created.stdout.contains("\nhome: eu\n"), "{created:?}");
        assert!(created.stderr.contains("zone ap has no read replica"), "{created:?}");
        let again = self.run("ns create orders --home eu --read-zones ap --json").await;
        let again: Value = serde_json::from_str(&again.stdout).unwrap();
        assert_eq!((&again["layout"], &again["read_zones"]), (&json!("home"), &json!(["ap"])));
        self.wait_for_voters(again["group"].as_u64().unwrap(), [1, 2, 3]).await;
        let listed = self.run("ns list").await.stdout;
        let is_listed = |line: &str| line.contains(NS) && line.trim_end().ends_with(" eu");
        assert!(listed.lines().any(is_listed), "{listed}");
        self.run("ns set orders --no-read-zones").await;
        assert!(self.home().await.read_zones.is_empty());

        let elsewhere = self.client.create_home(&named(NS), &in_zone("us")).await;
        assert_refused(&elsewhere.unwrap_err(), 409, NS);
        let small = self.client.create_home(&named("small"), &in_zone("eu/a")).await;
        assert_refused(&small.unwrap_err(), 409, "zone eu/a has 1");
    }

    async fn use_keys(&self) {
        let client = &self.client;
        let group = self.home().await.group;
        let written = client.put(NS, b"a", "1".into()).await.unwrap();
        assert_eq!(written.place.group, Some(group));
        assert_eq!(client.route(NS, b"a").await.unwrap().group, group);
        let txn = Txn::new().when(ops::etag(b"a", &written.etag.unwrap()));
        let txn = txn.then(ops::put(b"b", b"2")).then(ops::put(b"c", b"3"));
        assert!(client.txn(NS, &txn).await.unwrap().succeeded);
        let page = client.scan_page(NS, &ScanRequest::default(), None).await.unwrap();
        let key_of = |item: Item| {
            let Item::Row(row) = item else { panic!("{item:?} is no row") };
            row.key
        };
        assert_eq!(page.items.into_iter().map(key_of).collect::<Vec<_>>(), ["a", "b", "c"]);
        assert_eq!(client.count("default", &ScanRequest::default()).await.unwrap(), 0);

        let brief = WriteOptions { ttl: Some(Duration::from_secs(1)), ..WriteOptions::default() };
        client.put_with(NS, b"brief", "v".into(), &brief).await.unwrap();
        wait_until("the key has expired", async || self.value("brief").await.map_or(Ok(()), Err))
            .await;
    }

    async fn watch_and_roll_back(&self) {
        let client = &self.client;
        client.put(NS, b"theme", "red".into()).await.unwrap();
        let request = WatchRequest { initial: true, ..WatchRequest::of_key("theme") };
        let mut events = Box::pin(client.watch(NS, request));
        let mut next_value = async || loop {
            let event = tokio::time::timeout(GIVE_UP_AFTER, events.next()).await.unwrap();
            if let Event::Change(change) = event.unwrap().unwrap() {
                return change.row.value.unwrap();
            }
        };
        assert_eq!(next_value().await, "red");
        client.put(NS, b"theme", "green".into()).await.unwrap();
        assert_eq!(next_value().await, "green");

        let versions = client.history_page(NS, b"theme", None).await.unwrap().versions;
        assert_eq!(versions.len(), 2, "{versions:?}");
        let request = RollbackRequest::key(b"theme", At::Version(versions[1].id));
        let _steps: Vec<_> = client.rollback(NS, request).try_collect().await.unwrap();
        assert_eq!(next_value().await, "red");
    }

    async fn use_leases(&self) {
        let client = &self.client;
        let shared = client.grant_lease(HOUR, None).await.unwrap().id;
        let refused = client.put_with(NS, b"w", "v".into(), &with_lease(&shared)).await;
        assert_refused(&refused.unwrap_err(), 400, "`tetrarch lease grant --ns orders`");
        let own = self.run("lease grant --ns orders 1h").await.stdout.trim().to_owned();
        let refused = client.put_with("default", b"w", "v".into(), &with_lease(&own)).await;
        assert_refused(&refused.unwrap_err(), 400, "can be used only there");

        client.put_with(NS, b"w", "v".into(), &with_lease(&own)).await.unwrap();
        assert_eq!(self.run(&format!("lease keys {own}")).await.stdout, "orders\tkey\tw\n");
        assert_eq!(client.revoke_lease(&own).await.unwrap(), 1);
        assert_eq!(self.value("w").await, None);
        client.revoke_lease(&shared).await.unwrap();
        // Clients recognise the lease of a home by these bits, to send its renewals to the leader.
        assert_eq!(u64::from_str_radix(&own, 16).unwrap() >> 44 & 0x3f, 0x3f);

        let held = self.run("lock --ns orders job -- printenv TETRARCH_LOCK_TOKEN").await;
        assert!(held.stdout.trim().parse::<u64>().is_ok(), "{held:?}");
        assert_eq!(client.lock_state(NS, "job").await.unwrap().holder, None);
    }

    async fn use_etcd(&self) {
        let created = self.run("ns create patroni --home us --layout etcd --json").await;
        assert!(created.stdout.contains(r#""layout":"home-etcd""#), "{created:?}");
        // Node 1 is in another region, and forwards.
        for node in [4, 1] {
            let url = self.cluster.etcd_url(node, "patroni");
            let etcd = EtcdClient::connect(&url, None, &Env::system()).await.unwrap();
            self.use_etcd_lease_and_lock(&etcd).await;
        }
        let url = self.cluster.etcd_url(4, "patroni");
        let refused = self.try_run(&format!("etcd copy --from {url} patroni")).await;
        assert!(refused.stderr.contains("tetrarch ns delete patroni"), "{refused:?}");
        let exported = self.try_run(&format!("etcd copy --dry-run --to {url} patroni")).await;
        assert!(exported.stdout.contains("0 keys"), "{exported:?}");
    }

    async fn use_etcd_lease_and_lock(&self, etcd: &EtcdClient) {
        let grant = LeaseGrantRequest { ttl: 3_600, id: 0 };
        let granted = wait_until("the node serves the namespace", async || {
            etcd.call(&grant).await.map_err(|status| status.to_string())
        });
        let lease = granted.await.id;
        let put = PutRequest { key: "k".into(), value: "v".into(), lease, ..PutRequest::default() };
        etcd.call(&put).await.unwrap();
        let read = self.client.get("patroni", b"k", ReadMode::Usual).await.unwrap();
        assert_eq!(read.unwrap().value, "v");
        let held = etcd.call(&LockRequest { name: "job".into(), lease }).await.unwrap();
        let attached = etcd.call(&LeaseTimeToLiveRequest { id: lease, keys: true }).await.unwrap();
        assert_eq!(attached.keys, [held.key, "k".into()]);

        let chosen = etcd.call(&LeaseGrantRequest { ttl: 3_600, id: 7 }).await.unwrap().id;
        assert_eq!(etcd.call(&LeaseKeepAliveRequest { id: chosen }).await.unwrap().ttl, 3_600);
        assert_eq!(etcd.call(&LeaseLeasesRequest {}).await.unwrap().leases.len(), 2);
        let before_revocation = revision(etcd).await;
        etcd.call(&LeaseRevokeRequest { id: lease }).await.unwrap();
        assert_eq!(revision(etcd).await, before_revocation + 1, "the deletions have a revision");
        etcd.call(&LockRequest { name: "job".into(), lease: chosen }).await.unwrap();
        assert!(self.client.get("patroni", b"k", ReadMode::Usual).await.unwrap().is_none());
        etcd.call(&LeaseRevokeRequest { id: chosen }).await.unwrap();
    }

    async fn list_leases(&self) {
        let leases_url = format!("{}/v1/leases", self.cluster.url(2));
        let api = &self.cluster.api;
        let mut granted = BTreeSet::new();
        for ns in ["default", NS, "patroni"].repeat(3) {
            let grant = json!({"ttl": "1h", "near": {"ns": ns}});
            let answer = api.send_surely(api.request(Method::POST, &leases_url).json(&grant)).await;
            let lease: Value = serde_json::from_slice(&answer.body).unwrap();
            granted.insert(lease["id"].as_str().expect("the lease has an id").to_owned());
        }
        let mut query = "?limit=2".to_owned();
        let mut listed = Vec::new();
        loop {
            let request = api.request(Method::GET, &format!("{leases_url}{query}"));
            let answer = api.send(request).await.unwrap();
            assert_eq!(answer.status, 200, "{}", answer.text());
            let page: tetrarch::wire::LeaseList = serde_json::from_slice(&answer.body).unwrap();
            listed.extend(page.leases.into_iter().map(|listed| listed.lease.id));
            let Some(cursor) = page.next else { break };
            query = format!("?limit=2&cursor={cursor}");
        }
        listed.retain(|id| granted.contains(id));
        listed.sort();
        assert_eq!(listed, Vec::from_iter(granted));
    }

    async fn move_home(&self) {
        let client = &self.client;
        let before = client.put(NS, b"moved", "eu".into()).await.unwrap();
        let keeper = client.keep_lease_in(NS, HOUR).await.unwrap();
        let lock = LockOptions { ttl: HOUR, ..LockOptions::default() };
        let guard = client.lock(NS, "leader", &lock).await.unwrap();
        let moved = self.run("ns set orders --home us").await;
        assert!(moved.stdout.contains("home: us (moving, "), "{moved:?}");
        assert!(moved.stderr.contains("`tetrarch ns get orders`"), "{moved:?}");
        let home = wait_until("the home has moved", async || {
            client.put(NS, b"meanwhile", "v".into()).await.unwrap();
            let home = self.home().await;
            if home.moving.is_none() { Ok(home) } else { Err(format!("{home:?}")) }
        })
        .await;
        assert_eq!((home.home.as_str(), Some(home.group)), ("us", before.place.group));
        self.wait_for_voters(home.group, [4, 5, 6]).await;

        let other = crate::keys::transactions::client(self.cluster.urls(&[2]));
        other.adopt_session(&before.session.unwrap());
        let read = other.get(NS, b"moved", ReadMode::Session).await.unwrap().unwrap();
        assert_eq!(read.etag, before.etag);
        let unchanged = WriteOptions { if_match: before.etag, ..with_lease(keeper.id()) };
        client.put_with(NS, b"moved", "us".into(), &unchanged).await.unwrap();
        client.renew_lease(keeper.id()).await.unwrap();
        let fenced = guard.txn().then(ops::put(b"fenced", b"v"));
        assert!(client.txn(NS, &fenced).await.unwrap().succeeded);
        guard.release().await.unwrap();
        assert_eq!(keeper.revoke().await.unwrap(), 1);
    }

    async fn create_again(&self) {
        let client = &self.client;
        let old_group = self.home().await.group;
        let lease = client.grant_lease_in(NS, HOUR).await.unwrap().id;
        client.delete_namespace(NS).await.unwrap();
        let gone = client.get(NS, b"a", ReadMode::Usual).await.unwrap_err();
        assert_eq!(gone.code(), Some("namespace_not_found"));
        assert!(client.renew_lease(&lease).await.unwrap_err().is_missing_lease());
        let created = client.create_home(&named(NS), &in_zone("eu")).await.unwrap();
        let new_group = created.home.unwrap().group;
        assert_ne!(new_group, old_group);
        assert_eq!(self.value("a").await, None);
        assert_eq!(client.put(NS, b"a", "new".into()).await.unwrap().place.group, Some(new_group));
    }

    async fn refuse_administrator_of_namespace(&self) {
        self.run("auth set-role owner --rule orders:admin --rule more:admin").await;
        self.run("auth set-user ann --role owner").await;
        let token = self.run("auth create-token ann").await.stdout;
        self.run("auth set-user root --role admin").await;
        self.run("auth create-token root").await;
        self.run("auth require").await;
        let ann = client(self.cluster.urls(&[1])).with_token(token.trim()).unwrap();
        let reason = "only an administrator of the cluster";
        assert_refused(&ann.set_home(NS, &in_zone("us")).await.unwrap_err(), 403, reason);
        let created = ann.create_home(&named("more"), &in_zone("us")).await;
        assert_refused(&created.unwrap_err(), 403, reason);
        ann.create_namespace(&named("more")).await.unwrap();
        assert_eq!(ann.namespace_document(NS).await.unwrap().home.unwrap().home, "eu");
    }
}

async fn revision(etcd: &EtcdClient) -> i64 {
    let read = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    etcd.call(&read).await.unwrap().header.unwrap().revision
}
