//! The services `Lock` and `Election`.
//!
//! Promises: a call needs the rights that a client needs to do the same with keys. As in etcd, a request that the keys
//! or leases refuse has the code `UNKNOWN`. Failures after which a client should retry or authenticate keep their codes.

use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt;

use crate::call::{Call, header};
use crate::failure::Failure;
use crate::store::{Candidacy, Election, ElectionError, EtcdError, EtcdNamespace};
use crate::{convert, kv};
use tetrarch_etcd_client::messages::{
    CampaignRequest, CampaignResponse, DeleteRangeRequest, HeaderResponse, LeaderKey,
    LeaderRequest, LeaderResponse, LockRequest, LockResponse, ObserveRequest, ProclaimRequest,
    ResignRequest, UnlockRequest,
};
use tetrarch_etcd_client::{Code, Status};
use tetrarch_model::etcd::{Put, Refusal, Span};
use tetrarch_placement::Right;
use tetrarch_service::request_counts::RequestKind;
use tetrarch_service::{ErrorCode, ErrorKind, Outcome};

/// The time to live of the lease that etcd grants for a request without one.
const SESSION_TTL_S: i64 = 60;

fn unknown(text: &str) -> Failure {
    Status::new(Code::UNKNOWN, text).into()
}

fn failed(error: impl Into<EtcdError>) -> Failure {
    let error = error.into();
    let is_refusal = matches!(error, EtcdError::Refused(_));
    let mut failure = Failure::from(error);
    if is_refusal {
        failure.status.code = Code::UNKNOWN;
    }
    failure
}

impl From<ElectionError> for Failure {
    fn from(error: ElectionError) -> Self {
        match error {
            ElectionError::Expired => unknown("mutex: session is expired"),
            ElectionError::Ended(end) => end.into(),
            // The client's rights have changed, for which `no leader` would be misleading.
            ElectionError::Failed(EtcdError::Service(error))
                if matches!(
                    error.kind,
                    ErrorKind::Rejected { code: ErrorCode::Unavailable, .. }
                ) =>
            {
                Self::new(Code::UNAVAILABLE, error)
            }
            ElectionError::Failed(error) => failed(error),
        }
    }
}

fn election(namespace: &EtcdNamespace, name: &[u8]) -> Result<Election, Failure> {
    namespace.election(name).map_err(|refusal| match refusal {
        Refusal::SeveralPartitions => Failure::new(
            Code::INVALID_ARGUMENT,
            "the keys under this name belong to several partitions of the layout kubernetes: use a name without a \
             leading slash, or with more segments, such as /locks/job",
        ),
        refusal => failed(refusal),
    })
}

fn check_length(call: &Call<'_>, value: &Bytes) -> Result<(), Failure> {
    if value.len() > call.listener.options.request_bytes_max {
        Err(failed(Refusal::TooLarge))
    } else {
        Ok(())
    }
}

/// Returns the lease of a request; a new one if it names none.
async fn session(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    mut lease: i64,
) -> Result<i64, Failure> {
    if lease == 0 {
        lease = namespace.grant(0, SESSION_TTL_S, &call.context()).await.map_err(failed)?.1;
    }
    call.request.audit().detail("lease", &format!("{lease:x}"));
    Ok(lease)
}

/// Joins a queue, and waits to be its first. Returns the lease too.
async fn win(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    election: Election,
    lease: i64,
    value: Option<Bytes>,
) -> Result<(Candidacy, i64), Failure> {
    let all = election.span();
    let own =
        if lease == 0 { all.clone() } else { Span::new(election.key_of(lease), Bytes::new()) };
    let needs =
        [(Right::Write, &own), (Right::Delete, &own), (Right::Read, all), (Right::Watch, all)];
    call.require(&needs.map(|(right, span)| (right, span.clone()))).await?;
    let lease = session(call, namespace, lease).await?;
    let mut candidate = election.enter(lease, value, &call.context()).await.map_err(failed)?;
    let waited = call.wait(candidate.wait()).await;
    let failure = match waited.and_then(|won| Ok(won?)) {
        Ok(won) => return Ok((won, lease)),
        Err(failure) => failure,
    };
    if candidate.withdraw().await {
        return Err(failure);
    }
    // The key may still be in the queue, which the other texts of this code rule out.
    if failure.status.code == Code::UNAVAILABLE {
        let reason = format!("the key may still be in the queue, after {}", failure.status.message);
        return Err(failed(ErrorKind::OutcomeUnknown { reason }));
    }
    Err(Failure { outcome: Outcome::Unknown, ..failure })
}

pub(crate) async fn lock(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: LockRequest,
) -> Result<LockResponse, Failure> {
    let (election, lease) = (election(namespace, &request.name)?, request.lease);
    // The name would keep the memory of the whole request during the wait.
    drop(request);
    let (won, _) = win(call, namespace, election, lease, None).await?;
    Ok(LockResponse { header: header(call.service(), namespace, won.revision), key: won.key })
}

pub(crate) async fn unlock(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: UnlockRequest,
) -> Result<HeaderResponse, Failure> {
    if request.key.is_empty() {
        return Err(failed(Refusal::EmptyKey));
    }
    let request = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    Ok(HeaderResponse { header: kv::delete_range(call, namespace, request).await?.header })
}

pub(crate) async fn campaign(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: CampaignRequest,
) -> Result<CampaignResponse, Failure> {
    let CampaignRequest { mut name, lease, value } = request;
    check_length(call, &value)?;
    let election = election(namespace, &name)?;
    // The name would keep the memory of the whole request during the wait.
    name = Bytes::copy_from_slice(&name);
    let (won, lease) = win(call, namespace, election, lease, Some(value)).await?;
    Ok(CampaignResponse {
        header: header(call.service(), namespace, won.written),
        leader: Some(LeaderKey { name, key: won.key, rev: won.created.cast_signed(), lease }),
    })
}

/// Returns the leader's key of a request, if the client may compare it and has a further right to it.
async fn leader_key(
    call: &mut Call<'_>,
    leader: Option<LeaderKey>,
    right: Right,
) -> Result<LeaderKey, Failure> {
    let leader = leader.ok_or_else(|| unknown("\"leader\" field must be provided"))?;
    let span = Span::new(leader.key.clone(), Bytes::new());
    call.require(&[(right, span.clone()), (Right::Read, span)]).await?;
    Ok(leader)
}

pub(crate) async fn proclaim(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Failure> {
    check_length(call, &request.value)?;
    let LeaderKey { key, rev, lease, .. } = leader_key(call, request.leader, Right::Write).await?;
    let lease = session(call, namespace, lease).await?;
    let put = Put { key, value: request.value, lease, ..Put::default() };
    let revision = namespace.proclaim(put, rev, &call.context()).await.map_err(failed)?;
    let revision = revision.ok_or_else(|| unknown("election: not leader"))?;
    call.request.count_for(namespace.name(), RequestKind::Write);
    Ok(HeaderResponse { header: header(call.service(), namespace, revision) })
}

pub(crate) async fn resign(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: ResignRequest,
) -> Result<HeaderResponse, Failure> {
    let LeaderKey { key, rev, .. } = leader_key(call, request.leader, Right::Delete).await?;
    let revision = namespace.resign(&key, rev, &call.context()).await.map_err(failed)?;
    call.request.count_for(namespace.name(), RequestKind::Write);
    Ok(HeaderResponse { header: header(call.service(), namespace, revision) })
}

pub(crate) async fn leader(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: LeaderRequest,
) -> Result<LeaderResponse, Failure> {
    let election = election(namespace, &request.name)?;
    call.require(&[(Right::Read, election.span().clone())]).await?;
    let (revision, leader) = election.leader(&call.context()).await.map_err(failed)?;
    let leader = leader.ok_or_else(|| unknown("election: no leader"))?;
    call.request.count_for(namespace.name(), RequestKind::Read);
    Ok(LeaderResponse {
        header: header(call.service(), namespace, revision),
        kv: Some(convert::key_value(leader)),
    })
}

pub(crate) async fn observe(call: &mut Call<'_>) -> Result<Response, Failure> {
    let namespace = call.admit().await?;
    let ObserveRequest { name } = call.message().await?;
    let election = election(&namespace, &name)?;
    call.require(&[Right::Read, Right::Watch].map(|right| (right, election.span().clone())))
        .await?;
    let service = call.service().clone();
    let responses = election.observe(call.context()).map(move |next| {
        let (revision, leader) = next?;
        let header = header(&service, &namespace, revision);
        Ok(vec![LeaderResponse { header, kv: Some(convert::key_value(leader)) }])
    });
    Ok(call.stream(responses))
}
