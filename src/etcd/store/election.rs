//! Locks and elections with the keys that etcd's clients use: each candidate has the key `NAME/LEASE`, and the oldest
//! key under `NAME/` wins.
//!
//! Promises: only linearizable reads decide; watches merely say when to read again. A candidate that gives up deletes
//! its key, but never one with which another call of the same lease may have won. Relies on the caller for the rights
//! to the keys.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt};
use tokio::sync::oneshot;

use super::{Delivery, EtcdError, EtcdNamespace, EtcdWatches, WatchEnd, WatchSpec};
use crate::store::limits::{ETCD_STEP_MAX, ETCD_WITHDRAW_WAIT_MAX};
use tetrarch_model::etcd::{
    Compare, CompareTarget, Delete, Event, KeyValue, Put, Range, Refusal, SortTarget, Span, Step,
    Txn,
};
use tetrarch_model::{Cmp, end_of_prefix};
use tetrarch_runtime::limits::KEY_BYTES_MAX;
use tetrarch_service::limits::RETRY_PAUSE_MAX;
use tetrarch_service::{Context, ErrorCode, ErrorKind};

/// Why a candidate or an observer has stopped waiting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ElectionError {
    /// The candidate's lease has ended, or its key was deleted.
    #[error("the candidate's key is gone")]
    Expired,
    /// This node cannot follow the keys any more.
    #[error("this node cannot follow the keys: {0:?}")]
    Ended(WatchEnd),
    /// A read has failed.
    #[error(transparent)]
    Failed(#[from] EtcdError),
}

/// A lock or an election. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Election {
    namespace: EtcdNamespace,
    span: Span,
}

/// The candidacy that has won.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidacy {
    /// Its key.
    pub key: Bytes,
    /// The revision at which the key was created.
    pub created: u64,
    /// The revision at which this call wrote the key.
    pub written: u64,
    /// A revision at which the key was the oldest.
    pub revision: u64,
}

/// A call that has written its key. Dropping it before it has won deletes the key in the background.
#[derive(Debug)]
pub struct Candidate {
    entry: Entry,
    admitted: Context,
    /// Whether it has won, or has begun to withdraw.
    is_settled: bool,
}

/// The key of a candidate.
#[derive(Clone, Debug)]
struct Entry {
    election: Election,
    key: Bytes,
    lease: i64,
    /// The revision at which this call wrote the key.
    written: u64,
}

fn single(key: &Bytes) -> Span {
    Span::new(key.clone(), Bytes::new())
}

fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare { span: single(key), cmp: Cmp::Eq, target: CompareTarget::Created(revision) }
}

fn deletion(key: &Bytes) -> Step {
    Step::Delete(Delete { span: single(key), has_previous: false })
}

impl EtcdNamespace {
    /// Returns the lock or election with a name.
    ///
    /// # Errors
    ///
    /// When the name is too long, or the keys under it belong to several partitions.
    pub fn election(&self, name: &[u8]) -> Result<Election, Refusal> {
        if name.len() >= KEY_BYTES_MAX {
            return Err(Refusal::KeyTooLong(KEY_BYTES_MAX as u64));
        }
        let from = Bytes::from([name, b"/"].concat());
        let span = Span { to: end_of_prefix(&from), from };
        self.partition_prefix(&span)?;
        Ok(Election { namespace: self.clone(), span })
    }

    /// Writes a leader's key if that was created at this revision. Returns the revision of the write.
    ///
    /// # Errors
    ///
    /// As [`Self::txn`].
    pub async fn proclaim(
        &self,
        put: Put,
        created: i64,
        context: &Context,
    ) -> Result<Option<u64>, EtcdError> {
        let compare = vec![created_at(&put.key, created)];
        let txn = Txn { compare, then: vec![Step::Put(put)], or_else: Vec::new() };
        let (revision, result, _) = self.txn(txn, context).await?;
        Ok(result.succeeded.then_some(revision))
    }

    /// Deletes a leader's key if that was created at this revision. Returns the revision afterwards.
    ///
    /// # Errors
    ///
    /// As [`Self::txn`].
    pub async fn resign(
        &self,
        key: &Bytes,
        created: i64,
        context: &Context,
    ) -> Result<u64, EtcdError> {
        let compare = vec![created_at(key, created)];
        let txn = Txn { compare, then: vec![deletion(key)], or_else: Vec::new() };
        Ok(self.txn(txn, context).await?.0)
    }
}

impl Election {
    /// Returns the keys of all candidates.
    pub const fn span(&self) -> &Span {
        &self.span
    }

    /// Returns the key of the candidate with a lease. Go prints a negative id with its sign.
    pub fn key_of(&self, lease: i64) -> Bytes {
        let id = format!("{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        [&self.span.from, id.as_bytes()].concat().into()
    }

    /// Joins the queue. A lease that is in it already keeps its place, and without `value` also its value. Cancel-safe:
    /// the key is deleted again.
    ///
    /// # Errors
    ///
    /// When the client has too many watches, and as [`EtcdNamespace::txn`]. After an unknown outcome the key may exist.
    pub async fn enter(
        &self,
        lease: i64,
        value: Option<Bytes>,
        context: &Context,
    ) -> Result<Candidate, EtcdError> {
        let (key, keeps_value) = (self.key_of(lease), value.is_none());
        let put =
            Put { key: key.clone(), value: value.unwrap_or_default(), lease, ..Put::default() };
        // A key that exists is written too, which stops the late withdrawal of an earlier call.
        let txn = if keeps_value {
            let or_else = vec![Step::Put(Put { keeps_value, ..put.clone() })];
            Txn { compare: vec![created_at(&key, 0)], then: vec![Step::Put(put)], or_else }
        } else {
            Txn { then: vec![Step::Put(put)], ..Txn::default() }
        };
        // The write outlasts the client and its timeout, since only its result tells what to withdraw.
        let service = &self.namespace.service;
        let place = service.query_context.hub.register(&context.access)?;
        let (election, admitted) = (self.clone(), self.renewed(context));
        let (sender, entered) = oneshot::channel();
        service.env().tasks.spawn("etcd candidate", async move {
            let result = election.namespace.txn(txn, &admitted).await;
            drop(place);
            drop(sender.send(result.map(|(written, ..)| Candidate {
                entry: Entry { election, key, lease, written },
                admitted,
                is_settled: false,
            })));
        });
        let stopped = |_| ErrorKind::OutcomeUnknown { reason: "the node has stopped".to_owned() };
        entered.await.map_err(stopped)?
    }

    /// Returns the current revision, and the oldest key.
    ///
    /// # Errors
    ///
    /// When the group does not respond in time.
    pub async fn leader(&self, context: &Context) -> Result<(u64, Option<KeyValue>), EtcdError> {
        self.first(self.by_age(), context).await
    }

    /// Returns the leader's key with a revision: now, and whenever the leader or its value changes. As in etcd, a slow
    /// observer may miss a leader, but always gets the newest.
    pub fn observe(
        self,
        admitted: Context,
    ) -> impl Stream<Item = Result<(u64, KeyValue), ElectionError>> + Send {
        async_stream::try_stream! {
            let mut reported = None;
            loop {
                let mut versions = self.term(&admitted).boxed();
                while let Some(next) = self.unless_ended(&admitted, versions.try_next()).await.transpose() {
                    let (revision, leader) = match next {
                        Ok(found) => found,
                        Err(error) => {
                            self.pause_after(error).await?;
                            break;
                        }
                    };
                    let version = Some((Bytes::copy_from_slice(&leader.key), leader.revision));
                    if version != reported {
                        reported = version;
                        yield (revision, leader);
                    }
                }
            }
        }
    }

    /// Returns the versions of the current leader's key, or of the next one's, until it is deleted.
    fn term(
        &self,
        admitted: &Context,
    ) -> impl Stream<Item = Result<(u64, KeyValue), ElectionError>> + Send {
        async_stream::try_stream! {
            let (revision, leader) = self.leader(&self.renewed(admitted)).await?;
            let mut key = leader.as_ref().map(|leader| Bytes::copy_from_slice(&leader.key));
            if let Some(leader) = leader {
                yield (revision, leader);
            }
            let spec = WatchSpec { span: self.span.clone(), start: revision + 1, ..WatchSpec::default() };
            let mut events = self.events(spec, admitted).boxed();
            while let Some(event) = events.try_next().await? {
                if *key.get_or_insert_with(|| Bytes::copy_from_slice(&event.current.key)) != event.current.key {
                    continue;
                }
                if event.is_delete() {
                    break;
                }
                yield (event.current.revision, event.current);
            }
        }
    }

    /// Returns the events of a watch. They end if the next ones are compacted.
    fn events(
        &self,
        spec: WatchSpec,
        admitted: &Context,
    ) -> impl Stream<Item = Result<Event, ElectionError>> + Send {
        async_stream::try_stream! {
            let mut watches = EtcdWatches::new(self.namespace.clone());
            watches.create(0, spec, &self.renewed(admitted)).await?;
            loop {
                watches.ready().await;
                match watches.deliver(0, u64::MAX, &self.renewed(admitted)).await? {
                    None => {}
                    Some(Delivery::Compacted(_)) => break,
                    Some(Delivery::End(end)) => Err(ElectionError::Ended(end))?,
                    Some(Delivery::Events(_, events)) => for event in events {
                        yield event;
                    },
                    Some(Delivery::Large(mut large)) => {
                        let mut next = Some(large.start());
                        while let Some(from) = next {
                            let part = large.part(from, &self.renewed(admitted)).await?;
                            next = part.next;
                            for event in part.events {
                                yield event;
                            }
                        }
                    }
                }
            }
        }
    }

    fn by_age(&self) -> Range {
        Range { span: self.span.clone(), sort: SortTarget::Created, ..Range::default() }
    }

    async fn first(
        &self,
        range: Range,
        context: &Context,
    ) -> Result<(u64, Option<KeyValue>), EtcdError> {
        let range = Range { limit: 1, ..range };
        let mut read = Box::pin(self.namespace.range(&range, false, context)).await?;
        Ok((read.revision, read.result.keys.pop()))
    }

    /// Returns the context of a step that begins now.
    fn renewed(&self, admitted: &Context) -> Context {
        Context {
            deadline: self.namespace.service.env().clock.now() + ETCD_STEP_MAX,
            ..admitted.clone()
        }
    }

    /// Runs a wait until the node stops, or the client loses a right.
    async fn unless_ended<T>(
        &self,
        admitted: &Context,
        wait: impl Future<Output = Result<T, ElectionError>>,
    ) -> Result<T, ElectionError> {
        let service = &self.namespace.service;
        tokio::select! {
            biased;
            () = service.env().tasks.waits_ended() => {}
            () = service.admission_ended(admitted.admission.clone()) => {
                service.check_admission(&admitted.admission).map_err(EtcdError::from)?;
            }
            result = wait => return result,
        }
        Err(ElectionError::Ended(WatchEnd::Stopping))
    }

    /// Pauses before the next attempt, or returns the error if none can help.
    async fn pause_after(&self, error: ElectionError) -> Result<(), ElectionError> {
        let routes = self.namespace.service.coordinator.routing_table();
        if routes.is_some_and(|routes| self.namespace.entry(&routes).is_err()) {
            return Err(ElectionError::Ended(WatchEnd::NamespaceGone));
        }
        let is_temporary = match &error {
            ElectionError::Expired => false,
            ElectionError::Ended(end) => *end == WatchEnd::NoLeader,
            ElectionError::Failed(EtcdError::Refused(refusal)) => {
                matches!(refusal, Refusal::Compacted(_))
            }
            ElectionError::Failed(EtcdError::Service(error)) => match error.error_code() {
                // The client has lost a right.
                ErrorCode::Unavailable if matches!(error.kind, ErrorKind::Rejected { .. }) => false,
                ErrorCode::Unavailable
                | ErrorCode::SessionBehind
                | ErrorCode::Overloaded
                | ErrorCode::Undetermined => true,
                _ => false,
            },
        };
        if !is_temporary {
            return Err(error);
        }
        tokio::time::sleep(RETRY_PAUSE_MAX).await;
        Ok(())
    }
}

impl Candidate {
    /// Waits until no older key is left, for however long. It also waits for a group without
    /// a quorum. Cancel-safe.
    ///
    /// # Errors
    ///
    /// When its key is gone, the client loses a right, or the node stops or has too many watches.
    pub async fn wait(&mut self) -> Result<Candidacy, ElectionError> {
        let (entry, admitted) = (&self.entry, &self.admitted);
        loop {
            let step = Box::pin(entry.advance(admitted));
            match entry.election.unless_ended(admitted, step).await {
                Ok(Some(won)) => {
                    self.is_settled = true;
                    return Ok(won);
                }
                Ok(None) => {}
                Err(error) => entry.election.pause_after(error).await?,
            }
        }
    }

    /// Leaves the queue, and waits a moment for that: a node that stops does not wait for its background work.
    /// Returns whether it has left.
    pub async fn withdraw(mut self) -> bool {
        let Some(done) = self.begin_withdrawal() else { return false };
        matches!(tokio::time::timeout(ETCD_WITHDRAW_WAIT_MAX, done).await, Ok(Ok(())))
    }

    /// Deletes the key as the node, since the client may have lost its rights. These tasks cannot pile up: while they
    /// fail, no candidate can write its key either.
    fn begin_withdrawal(&mut self) -> Option<oneshot::Receiver<()>> {
        if std::mem::replace(&mut self.is_settled, true) {
            return None;
        }
        let (entry, (running, done)) = (self.entry.clone(), oneshot::channel());
        let own = Context::new(self.admitted.deadline, self.admitted.request_id.clone());
        self.entry.election.namespace.service.env().tasks.spawn("etcd withdrawal", async move {
            while let Err(error) = entry.delete(&entry.election.renewed(&own)).await {
                if let Err(error) = entry.election.pause_after(error.into()).await {
                    tracing::info!(%error, "cannot delete the key of a waiter, which ends with its lease");
                    return;
                }
            }
            let _nobody_may_wait = running.send(());
        });
        Some(done)
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        self.begin_withdrawal();
    }
}

impl Entry {
    /// Returns the current revision, and that of the key's creation unless the key has been deleted since the write.
    async fn created(&self, context: &Context) -> Result<(u64, Option<u64>), EtcdError> {
        let range = Range { span: single(&self.key), keys_only: true, ..Range::default() };
        let (revision, found) = self.election.first(range, context).await?;
        Ok((revision, found.map(|found| found.created).filter(|created| *created <= self.written)))
    }

    /// Returns the candidacy if it has won. Otherwise waits until its own key or the next older one may be gone.
    async fn advance(&self, admitted: &Context) -> Result<Option<Candidacy>, ElectionError> {
        let (election, context) = (&self.election, self.election.renewed(admitted));
        let (revision, created) = self.created(&context).await?;
        let created = created.ok_or(ElectionError::Expired)?;
        // At the same revision, so that the key still existed when it was the oldest.
        let older = Range {
            revision,
            creations: (0, created.cast_signed() - 1),
            is_descending: true,
            keys_only: true,
            ..election.by_age()
        };
        let Some(ahead) = election.first(older, &context).await?.1 else {
            // Outside the main partition, a key outlives its lease for a moment.
            let namespace = &election.namespace;
            if namespace.slot_of(&self.key) != namespace.main_slot() {
                let (_, life) = Box::pin(namespace.lease(self.lease, false, &context)).await?;
                life.ok_or(ElectionError::Expired)?;
            }
            return Ok(Some(Candidacy {
                key: self.key.clone(),
                created,
                written: self.written,
                revision,
            }));
        };
        let spec = WatchSpec {
            span: election.span.clone(),
            start: revision + 1,
            skips_puts: true,
            ..WatchSpec::default()
        };
        let mut deletions = election.events(spec, admitted).boxed();
        while let Some(Event { current, .. }) = deletions.try_next().await? {
            if current.key == ahead.key || current.key == self.key {
                break;
            }
        }
        Ok(None)
    }

    /// Deletes the key, unless a later call has written it, or an earlier one may have won with it.
    async fn delete(&self, context: &Context) -> Result<(), EtcdError> {
        let Some(created) = self.created(context).await?.1 else { return Ok(()) };
        let mut step = deletion(&self.key);
        if created < self.written {
            let target = CompareTarget::Created(created.cast_signed() - 1);
            let is_oldest = Compare { span: self.election.span.clone(), cmp: Cmp::Gt, target };
            step =
                Step::Txn(Txn { compare: vec![is_oldest], then: Vec::new(), or_else: vec![step] });
        }
        let target = CompareTarget::Revision(self.written.cast_signed());
        let compare = vec![Compare { span: single(&self.key), cmp: Cmp::Eq, target }];
        let txn = Txn { compare, then: vec![step], or_else: Vec::new() };
        self.election.namespace.txn(txn, context).await.map(drop)
    }
}
