//! A batch that arrives after its deadline has no effect, so it never overwrites what its sender writes next.
//!
//! Each step acts like an import that is killed and resumed. The link keeps its request, and delivers it at a random
//! time. The sender waits for the deadline, and writes the key again.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Request, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::json;
use tetrarch::client::connections::RequestBody;
use tetrarch::client::{BatchOp, BatchOrder, BatchSequence, Client, Transport, ops};
use tetrarch::runtime::boxed;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict, ensure};

pub const NAME: &str = "late_batches";
const NAMESPACE: &str = "resumed";

/// A request with its timeout.
type Kept = (Request<RequestBody>, Option<Duration>);

/// A link that can keep one batch, which then gets no response.
#[derive(Debug)]
struct SlowLink {
    nodes: Arc<dyn Transport>,
    keeper: Mutex<Option<oneshot::Sender<Kept>>>,
}

impl Transport for SlowLink {
    fn send(
        &self,
        request: Request<RequestBody>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'_, io::Result<Response<Bytes>>> {
        let keeper = self.keeper.lock().take_if(|_| request.uri().path().ends_with("/batch"));
        let Some(keeper) = keeper else { return self.nodes.send(request, timeout) };
        keeper.send((request, timeout)).unwrap();
        Box::pin(std::future::pending())
    }
}

struct LateBatches {
    is_linearizable: bool,
    next: Cell<u64>,
    /// The last value, if its write was acknowledged.
    acknowledged: RefCell<Option<String>>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let is_linearizable = user.rng().u8(0..3) > 0;
    let settings = match is_linearizable {
        true => json!({"name": NAMESPACE}),
        false => json!({"name": NAMESPACE, "mode": "eventual", "type": "lww"}),
    };
    user.create(&settings).await?;
    Ok(Rc::new(LateBatches {
        is_linearizable,
        next: Cell::new(0),
        acknowledged: RefCell::default(),
    }))
}

impl LateBatches {
    /// Writes the next value; returns whether that was acknowledged.
    async fn write(&self, client: &Client) -> bool {
        let value = self.next.replace(self.next.get() + 1).to_string();
        let put = BatchOp { op: ops::put(b"key", value.as_bytes()), ..BatchOp::default() };
        self.acknowledged.take();
        let results = client.batch_once(NAMESPACE, &[put]).await;
        let is_acknowledged = results.is_ok_and(|results| results[0].status < 300);
        self.acknowledged.replace(is_acknowledged.then_some(value));
        is_acknowledged
    }

    async fn check_value(&self, user: &User) -> Verdict {
        let expected = self.acknowledged.borrow().clone().filter(|_| self.is_linearizable);
        let Some(expected) = expected else { return Ok(()) };
        let get = Call::get(&format!("/v1/ns/{NAMESPACE}/keys/key"));
        let Ok(read) = user.try_at(user.node(), &get).await else { return Ok(()) };
        ensure!(read.text() == expected, "a late batch has replaced {expected} by {}", read.text());
        Ok(())
    }
}

/// Delivers a kept request after a delay, and checks that it has no effect after its deadline.
async fn deliver(
    link: &SlowLink,
    (request, timeout): Kept,
    delay: Duration,
    deadline: Instant,
) -> Verdict {
    sleep(delay).await;
    let is_late = Instant::now() >= deadline;
    let Ok(response) = link.nodes.send(request, timeout).await else { return Ok(()) };
    let text = String::from_utf8_lossy(response.body());
    ensure!(
        !(is_late && text.contains(r#""outcome":"applied""#)),
        "a late batch was executed: {text}"
    );
    Ok(())
}

#[boxed(?Send)]
impl Feature for LateBatches {
    async fn step(&self, user: &User) -> Verdict<Step> {
        self.check_value(user).await?;
        let link = Arc::new(SlowLink { nodes: user.transport(), keeper: Mutex::default() });
        let latest_deadline = Arc::new(Mutex::new(Instant::now()));
        let noted = Arc::clone(&latest_deadline);
        let sequence = Arc::new(BatchSequence::new(move |open_for| {
            let mut deadline = noted.lock();
            *deadline = (*deadline).max(Instant::now() + open_for);
        }));
        let in_sequence = |client: Client| client.in_sequence(&sequence, BatchOrder::Independent);
        let killed = in_sequence(user.client_through(Arc::clone(&link) as _, &[user.node()], true));
        // From this write the client learns the clock of its node.
        self.write(&killed).await;
        let (keeper, kept) = oneshot::channel();
        *link.keeper.lock() = Some(keeper);
        let request = tokio::select! {
            biased;
            request = kept => request.unwrap(),
            _ = self.write(&killed) => return Ok(Step::Failed("no request was sent".to_owned())),
        };
        let deadline = *latest_deadline.lock();
        let delay = (deadline - Instant::now()).mul_f64(1.5 * user.rng().f64());
        let resume = async {
            sleep_until(deadline).await;
            self.write(&in_sequence(user.client(true))).await
        };
        let (delivered, is_resumed) =
            tokio::join!(deliver(&link, request, delay, deadline), resume);
        delivered?;
        if sequence.take_unsettled().is_some() {
            let deadline = *latest_deadline.lock();
            sleep_until(deadline).await;
        }
        Ok(if is_resumed { Step::Done } else { Step::Failed("the write has failed".to_owned()) })
    }

    async fn check(&self, user: &User) -> Verdict {
        self.check_value(user).await
    }
}
