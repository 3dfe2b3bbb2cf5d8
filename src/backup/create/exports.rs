//! Reads an eventual namespace from as many nodes as it takes to have the writes of all.
//!
//! A write is acknowledged as soon as one node has it, and a link may carry it much later, or never. So the
//! backup takes the export of the node with the most writes, and from other nodes what that lacks.
//!
//! Promises: each export is whole, and begins where those before it end. The user is told of each node
//! that may have writes which the exports lack.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::BytesMut;
use futures_util::future::join_all;

use tetrarch_client::ClientError;
use tetrarch_eventual::export::{ExportCheck, ExportContents};
use tetrarch_model::eventual::Vector;
use tetrarch_wire::NamespaceView;

use super::download::Download;
use super::nodes::Route;
use super::reader::BackupReader;
use crate::error::BackupError;
use crate::gaps::Gap;
use crate::limits::CHUNK_BYTES_MAX;
use crate::manifest::{Chunk, EventualExport};
use crate::retry::{RetryBudget, is_retryable_read};

/// The exports of a namespace so far.
#[derive(Default)]
struct Merge {
    exports: Vec<EventualExport>,
    /// The writes that the exports have.
    has: Vector,
    /// The writes that each node had at its first answer.
    wanted: BTreeMap<u64, Vector>,
    /// The last error of a node.
    failure: Option<ClientError>,
    budget: RetryBudget,
    /// Whether exports have broken off too often.
    is_given_up: bool,
}

impl Merge {
    fn is_complete(&self) -> bool {
        !self.exports.is_empty() && self.wanted.values().all(|vector| self.has.includes(vector))
    }

    /// Returns how many of the wanted writes that the exports lack a node with this vector has.
    fn gain(&self, vector: &Vector) -> u64 {
        let wanted = |actor| self.wanted.values().map(|of| of.of(actor)).max().unwrap_or(0);
        let gain = |(actor, counter): (&_, &u64)| {
            wanted(*actor).min(*counter).saturating_sub(self.has.of(*actor))
        };
        vector.0.iter().map(gain).sum()
    }
}

impl BackupReader<'_> {
    /// Stores the exports of an eventual namespace; none if it was deleted meanwhile.
    pub(crate) async fn eventual(
        &mut self,
        namespace: &NamespaceView,
    ) -> Result<Vec<EventualExport>, BackupError> {
        let name = &namespace.name;
        let mut merge = Merge { budget: RetryBudget::for_read(self.env), ..Merge::default() };
        loop {
            let vectors = self.vectors(name, &mut merge).await;
            self.export_from(vectors, namespace, &mut merge).await?;
            if merge.is_complete() {
                break;
            }
            match self.namespaces().await?.iter().find(|now| now.id == namespace.id) {
                None => return Ok(Vec::new()),
                Some(now) if now.mode != namespace.mode => {
                    return Err(BackupError::Switched(name.clone()));
                }
                Some(_) => {}
            }
            // A node may have an older catalog than the one that has listed the namespace.
            let is_final = merge.failure.as_ref().is_some_and(|error| {
                !is_retryable_read(error) && error.code() != Some("namespace_not_found")
            });
            if is_final || merge.is_given_up || !merge.budget.pause().await {
                break;
            }
            self.nodes.start_over().await;
        }
        if merge.exports.is_empty() {
            let what = format!("cannot export the namespace {name}");
            let source = merge.failure.unwrap_or(ClientError::TimeUp);
            return Err(BackupError::Cluster { what, source });
        }
        self.note_missing_writes(name, &merge);
        Ok(merge.exports)
    }

    fn note_missing_writes(&mut self, name: &str, merge: &Merge) {
        let advice = ": make another backup";
        let members: Vec<u64> = self.nodes.members().map(|node| node.id).collect();
        for node in members {
            let gap = |text| Gap { namespace: Some(name.to_owned()), node: Some(node), text };
            match merge.wanted.get(&node).map(|vector| merge.has.missing(vector)) {
                Some(0) => {}
                Some(writes) => {
                    let text = format!(
                        "lacks {writes} writes of the eventual namespace {name}, which node {node} \
                         has and did not send"
                    );
                    self.add_gap(gap(text), advice);
                }
                None => {
                    let text = format!(
                        "may lack writes of the eventual namespace {name} that only node {node} \
                         has, which did not answer"
                    );
                    self.add_gap(gap(text), &format!("{advice} when it does"));
                }
            }
        }
    }

    /// Returns the vectors of the nodes that answer.
    async fn vectors(&mut self, name: &str, merge: &mut Merge) -> BTreeMap<u64, Vector> {
        let members: Vec<u64> = self.nodes.members().map(|node| node.id).collect();
        let mut reads = Vec::new();
        for node in &members {
            reads.push(first_vectors(self.nodes.routes(&[*node]).await, name));
        }
        let answers = join_all(reads).await.into_iter().flatten();
        let (mut vectors, mut has_failed) = (BTreeMap::new(), false);
        for (route, answer) in answers {
            match answer {
                Ok((node, vector)) => {
                    merge.wanted.entry(node).or_insert_with(|| vector.clone());
                    vectors.insert(node, vector);
                }
                Err(error) => {
                    self.nodes.note_failure(&route, Some(&error));
                    (merge.failure, has_failed) = (Some(error), true);
                }
            }
        }
        if has_failed {
            // The next namespace does not wait for a node that has stopped.
            self.nodes.refresh().await;
        }
        vectors
    }

    /// Adds exports of these nodes until no node has more to give; each is asked once.
    async fn export_from(
        &mut self,
        mut vectors: BTreeMap<u64, Vector>,
        namespace: &NamespaceView,
        merge: &mut Merge,
    ) -> Result<(), BackupError> {
        while let Some((gain, Reverse(node))) =
            vectors.iter().map(|(node, vector)| (merge.gain(vector), Reverse(*node))).max()
            && (gain > 0 || merge.exports.is_empty())
            && let Some(vector) = vectors.remove(&node)
        {
            for route in self.nodes.routes(&[node]).await {
                if let Err(error) = self.add_export(&route, namespace, merge).await? {
                    self.nodes.note_failure(&route, Some(&error));
                    merge.failure = Some(error);
                }
                if merge.is_given_up || (!merge.exports.is_empty() && merge.gain(&vector) == 0) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Adds what a node has and the exports lack. The inner error is that of the node.
    async fn add_export(
        &mut self,
        route: &Route,
        namespace: &NamespaceView,
        merge: &mut Merge,
    ) -> Result<Result<(), ClientError>, BackupError> {
        let name = &namespace.name;
        let since = (!merge.has.0.is_empty()).then(|| merge.has.to_string());
        let export = route.client.export_copy(name, since.as_deref(), false).await;
        let mut download = match export {
            Ok(export) => Download::new(export.into_stream()),
            Err(error) => return Ok(Err(error)),
        };
        let endpoint = route.client.endpoints().join(", ");
        let (parts, contents) = match self.store_export(&mut download, name).await? {
            Ok(stored) => stored,
            Err(reason) => {
                merge.is_given_up = !merge.budget.allows_break(download.bytes);
                self.warn(&format!("an export of the namespace {name} was interrupted: {reason}"));
                self.finish_uploads().await?;
                return Ok(Err(ClientError::CutOff { endpoint, reason }));
            }
        };
        let cluster = tetrarch_model::ClusterId(contents.origin.cluster).to_string();
        if Some(cluster) != self.nodes.view.cluster || contents.origin.namespace.0 != namespace.id {
            let reason = format!("it has another namespace with the name {name}");
            return Ok(Err(ClientError::NoAnswer { endpoint, reason }));
        }
        if merge.exports.is_empty() || !merge.has.includes(&contents.vector) {
            merge.has.join(&contents.vector);
            merge.exports.push(EventualExport { namespace: name.clone(), parts });
        }
        Ok(Ok(()))
    }

    /// Stores an export. The inner error says why it did not arrive whole.
    async fn store_export(
        &mut self,
        download: &mut Download,
        name: &str,
    ) -> Result<Result<(Vec<Chunk>, ExportContents), String>, BackupError> {
        let (mut parts, mut content) = (Vec::new(), BytesMut::new());
        let mut check = ExportCheck::default();
        loop {
            let bytes = match download.next().await {
                Ok(Some(bytes)) => bytes,
                Ok(None) => break,
                Err(error) => return Ok(Err(error.to_string())),
            };
            self.received(&bytes, name).await;
            if let Err(error) = check.push(&bytes) {
                return Ok(Err(error.to_string()));
            }
            content.extend_from_slice(&bytes);
            // At fixed offsets, so that an export that is read again has the same chunks.
            while content.len() >= CHUNK_BYTES_MAX {
                let full = content.split_to(CHUNK_BYTES_MAX).freeze();
                parts.push(download.during(self.store(full)).await?);
            }
        }
        let contents = match check.finish() {
            Ok(contents) => contents,
            Err(error) => return Ok(Err(error.to_string())),
        };
        if !content.is_empty() {
            parts.push(self.store(content.freeze()).await?);
        }
        Ok(Ok((parts, contents)))
    }
}

/// Asks for a vector on one route after the other, up to the first answer. Returns the result of each.
async fn first_vectors(
    routes: Vec<Route>,
    name: &str,
) -> Vec<(Route, Result<(u64, Vector), ClientError>)> {
    let mut answers = Vec::new();
    for route in routes {
        let answer = route.client.vector(name).await.and_then(|view| {
            let endpoint = route.client.endpoints().join(", ");
            let unknown = |_| ClientError::Strange { endpoint, status: 200 };
            Ok((view.node, view.vector.parse().map_err(unknown)?))
        });
        let is_answered = answer.is_ok();
        answers.push((route, answer));
        if is_answered {
            break;
        }
    }
    answers
}
