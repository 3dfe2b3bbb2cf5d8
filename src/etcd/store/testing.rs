//! A namespace of etcd's API at one node of a test cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::store::{EtcdNamespace, EtcdStore};
use tetrarch_admin::Admin;
use tetrarch_admin::health::MachineReport;
use tetrarch_model::end_of_prefix;
use tetrarch_model::etcd::{Delete, Put, Span, Step, Txn};
use tetrarch_placement::{Layout, Mode, NamespaceLimits, Right, Rule, TokenEntry, Topology};
use tetrarch_service::access::token_hash;
use tetrarch_service::testing::World;
use tetrarch_service::{Context, Credentials, NamespaceRequest, Namespaces, Service};

/// Its writes panic at a failure, and return the revision.
#[derive(Clone, Debug)]
pub(crate) struct TestEtcd {
    pub(crate) world: Arc<World>,
    pub(crate) service: Service,
    pub(crate) store: EtcdStore,
    pub(crate) namespace: EtcdNamespace,
    /// The nodes that report a full disk.
    pub(crate) full_disks: Arc<Mutex<Vec<u64>>>,
}

fn context_of(service: &Service) -> Context {
    Context::new(service.env().clock.now() + Duration::from_secs(7), "test")
}

impl TestEtcd {
    pub(crate) const NAME: &str = "etcd";

    /// Creates a cluster with the namespace, and returns node 1, which leads.
    pub(crate) async fn new(layout: Layout) -> Self {
        let world = World::inline();
        let service = world.service(1, true);
        let request = NamespaceRequest {
            name: Self::NAME.into(),
            mode: Mode::Linearizable,
            layout,
            limits: NamespaceLimits::default(),
            quota: None,
            history: Duration::from_secs(300),
            data_type: None,
            topology: Topology::Mesh,
            home: None,
        };
        Namespaces(&service).create(request, context_of(&service)).await.unwrap();
        Self::of(world, service, Arc::default()).await
    }

    /// Starts another node, with replicas if `hosts` is true.
    pub(crate) async fn node(&self, node: u64, hosts: bool) -> Self {
        Self::of(
            Arc::clone(&self.world),
            self.world.service(node, hosts),
            Arc::clone(&self.full_disks),
        )
        .await
    }

    async fn of(world: Arc<World>, service: Service, full_disks: Arc<Mutex<Vec<u64>>>) -> Self {
        let (node, full) = (service.node(), Arc::clone(&full_disks));
        let is_full = move || full.lock().contains(&node.0);
        let machine = move || MachineReport {
            disk_usage: is_full().then(Default::default),
            disk_free_bytes: is_full().then_some(0),
            ..Default::default()
        };
        let admin = Admin::new(service.clone(), Box::new(|| None), Box::new(machine));
        world.register(node, Arc::new(admin.clone()));
        let store = EtcdStore::new(admin);
        let namespace = store.namespace(&Self::NAME.into(), &context_of(&service)).await.unwrap();
        Self { world, service, store, namespace, full_disks }
    }

    /// Returns a context with all permissions.
    pub(crate) fn context(&self) -> Context {
        context_of(&self.service)
    }

    /// Requires authentication, sets the permissions of a user by prefixes, and returns its context. Its token is
    /// its name.
    pub(crate) fn user(&self, name: &str, rules: &[(&str, &[Right])]) -> Context {
        let rules = rules.iter().map(|(prefix, rights)| Rule {
            namespace: Self::NAME.to_owned(),
            prefix: Bytes::copy_from_slice(prefix.as_bytes()),
            rights: rights.iter().copied().collect(),
        });
        let (user, label) = (name.to_owned(), String::new());
        let token = TokenEntry { user, label, created_ms: 0, expires_ms: None };
        self.world.edit_catalog(|catalog| {
            catalog.epoch += 1;
            catalog.access.is_required = true;
            catalog.access.roles.insert(name.to_owned(), rules.collect());
            catalog.access.users.insert(name.to_owned(), [name.to_owned()].into());
            catalog.access.tokens.insert(token_hash(name.as_bytes()), token);
        });
        let admission = self.service.admit(|| Credentials::Token(name.as_bytes()));
        let admission = admission.unwrap().unwrap();
        Context { access: admission.access(), admission, ..self.context() }
    }

    pub(crate) fn prefix(prefix: &str) -> Span {
        Span { from: prefix.to_owned().into(), to: end_of_prefix(prefix.as_bytes()) }
    }

    pub(crate) async fn put(&self, key: &str, value: impl Into<Bytes>) -> u64 {
        self.put_leased(key, value, 0).await
    }

    pub(crate) async fn put_leased(&self, key: &str, value: impl Into<Bytes>, lease: i64) -> u64 {
        let put = Put { key: key.to_owned().into(), value: value.into(), lease, ..Put::default() };
        self.txn(vec![Step::Put(put)]).await
    }

    /// Writes the keys `PREFIX00000` and so on, a hundred in each revision.
    pub(crate) async fn fill(&self, prefix: &str, count: usize, value: impl Into<Bytes>) {
        let value = value.into();
        let put = |number| {
            let key = format!("{prefix}{number:05}").into();
            Step::Put(Put { key, value: value.clone(), ..Put::default() })
        };
        for first in (0..count).step_by(100) {
            self.txn((first..count.min(first + 100)).map(put).collect()).await;
        }
    }

    pub(crate) async fn delete(&self, prefix: &str) -> u64 {
        self.txn(vec![Step::Delete(Delete { span: Self::prefix(prefix), has_previous: false })])
            .await
    }

    pub(crate) async fn txn(&self, then: Vec<Step>) -> u64 {
        self.namespace.txn(Txn { then, ..Txn::default() }, &self.context()).await.unwrap().0
    }
}
