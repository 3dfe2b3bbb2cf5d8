//! A namespace of etcd's API at one node of a test cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use tetrarch_model::end_of_prefix;
use tetrarch_model::etcd::{Delete, Put, Span, Step, Txn};
use tetrarch_placement::{Layout, Mode, NamespaceLimits, Right, Rule, TokenEntry, Topology};

use super::World;
use crate::access::token_hash;
use crate::etcd::EtcdNamespace;
use crate::{Context, Credentials, NamespaceRequest, Service};

/// Its writes panic at a failure, and return the revision.
#[derive(Clone, Debug)]
pub struct TestEtcd {
    pub world: Arc<World>,
    pub service: Service,
    pub namespace: EtcdNamespace,
}

fn context_of(service: &Service) -> Context {
    Context::new(service.env().clock.now() + Duration::from_secs(7), "test")
}

impl TestEtcd {
    pub const NAME: &str = "etcd";

    /// Creates a cluster with the namespace, and returns node 1, which leads.
    pub async fn new(layout: Layout) -> Self {
        let world = World::new();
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
        };
        service.create_namespace(request, context_of(&service)).await.unwrap();
        Self::of(world, service).await
    }

    /// Starts another node, with replicas if `hosts` is true.
    pub async fn node(&self, node: u64, hosts: bool) -> Self {
        Self::of(Arc::clone(&self.world), self.world.service(node, hosts)).await
    }

    async fn of(world: Arc<World>, service: Service) -> Self {
        let namespace = service.etcd(&Self::NAME.into(), &context_of(&service)).await.unwrap();
        Self { world, service, namespace }
    }

    /// Returns a context with all permissions.
    pub fn context(&self) -> Context {
        context_of(&self.service)
    }

    /// Requires authentication, sets the permissions of a user by prefixes, and returns its context. Its token is
    /// its name.
    pub fn user(&self, name: &str, rules: &[(&str, &[Right])]) -> Context {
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

    pub fn prefix(prefix: &str) -> Span {
        Span { from: prefix.to_owned().into(), to: end_of_prefix(prefix.as_bytes()) }
    }

    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> u64 {
        self.put_leased(key, value, 0).await
    }

    pub async fn put_leased(&self, key: &str, value: impl Into<Bytes>, lease: i64) -> u64 {
        let put = Put { key: key.to_owned().into(), value: value.into(), lease, ..Put::default() };
        self.txn(vec![Step::Put(put)]).await
    }

    /// Writes the keys `PREFIX00000` and so on, a hundred in each revision.
    pub async fn fill(&self, prefix: &str, count: usize, value: impl Into<Bytes>) {
        let value = value.into();
        let put = |number| {
            let key = format!("{prefix}{number:05}").into();
            Step::Put(Put { key, value: value.clone(), ..Put::default() })
        };
        for first in (0..count).step_by(100) {
            self.txn((first..count.min(first + 100)).map(put).collect()).await;
        }
    }

    pub async fn delete(&self, prefix: &str) -> u64 {
        self.txn(vec![Step::Delete(Delete { span: Self::prefix(prefix), has_previous: false })])
            .await
    }

    pub async fn txn(&self, then: Vec<Step>) -> u64 {
        self.namespace.txn(Txn { then, ..Txn::default() }, &self.context()).await.unwrap().0
    }
}
