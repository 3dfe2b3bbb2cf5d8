//! Each line of a batch with an idempotency key counts once, whichever lines its retries have.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use axum::http::Method;
use serde_json::{Value, json};
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::request::RequestOutcome;
use crate::simulation::swarm::user::{User, Verdict, ensure};

/// The lines of a batch. Each adds 1 to its own counter.
const LINES: u64 = 12;

/// The last batch.
#[derive(Default)]
struct Batches {
    number: Cell<u64>,
    /// For each line that may have taken effect, its ETag if that is known.
    etags: RefCell<BTreeMap<u64, Option<Value>>>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let layout = *pick(&mut user.rng(), &["spread", "spread", "ordered"]);
    user.create(&json!({"name": "lines", "layout": layout})).await?;
    Ok(Rc::new(Batches::default()))
}

impl Batches {
    fn is_done(&self, line: u64) -> bool {
        matches!(self.etags.borrow().get(&line), Some(Some(_)))
    }

    /// Sends some lines once, and checks their results.
    async fn send(&self, user: &User, mut is_sent: impl FnMut(u64) -> bool) -> Verdict {
        let (number, sent) = (self.number.get(), (1..=LINES).filter(|line| is_sent(*line)));
        let mut unanswered: Vec<u64> = sent.collect();
        let text = |line| match unanswered.contains(&line) {
            true => format!("{}\n", json!({"patch": format!("sum-{line}"), "add": 1})),
            false => "\n".to_owned(),
        };
        let body: String = (1..=LINES).map(text).collect();
        let call = Call::new(Method::POST, "/v1/ns/lines/batch", &body)
            .header("content-type", "application/x-ndjson")
            .header("idempotency-key", &format!("batch-{number}"));
        let results = match user.send(user.node(), &call).await {
            RequestOutcome::Applied(response) => response.text(),
            RequestOutcome::NotApplied(_) | RequestOutcome::Unknown(_) => String::new(),
        };
        let mut etags = self.etags.borrow_mut();
        for result in results.lines().filter_map(|it| serde_json::from_str::<Value>(it).ok()) {
            let Some(line) = result["n"].as_u64() else { continue };
            if result["outcome"] == "not_applied" {
                unanswered.retain(|other| *other != line);
            } else if result["status"] == 200 {
                let first = etags.insert(line, Some(result["etag"].clone())).flatten();
                let is_same = first.is_none_or(|etag| etag == result["etag"]);
                let sum = number.to_string();
                ensure!(
                    is_same && result["value"] == sum,
                    "batch {number} counts wrongly: {result}"
                );
            }
        }
        for line in unanswered {
            etags.entry(line).or_default();
        }
        Ok(())
    }

    /// Checks that no counter is ahead of the lines that may have taken effect, or behind those that have.
    async fn check_counters(&self, user: &User) -> Verdict {
        let items = user.until_ok(async || user.items_at(user.node(), "lines").await).await?;
        for line in 1..=LINES {
            let sum = items.get(&format!("sum-{line}")).map_or(0, |sum| sum.parse().unwrap());
            let before = self.number.get().saturating_sub(1);
            let most = before + u64::from(self.etags.borrow().contains_key(&line));
            let possible = before + u64::from(self.is_done(line))..=most;
            ensure!(possible.contains(&sum), "line {line} counts wrongly: {sum}, not {possible:?}");
        }
        Ok(())
    }
}

#[boxed(?Send)]
impl Feature for Batches {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(1)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let (mut rng, is_complete) = (user.rng(), || (1..=LINES).all(|line| self.is_done(line)));
        if self.number.get() > 0 {
            self.send(user, |line| !self.is_done(line) || rng.bool()).await?;
            if !is_complete() {
                self.check_counters(user).await?;
                return Ok(Step::Failed("a line has no result".to_owned()));
            }
        }
        // The next step sends the rest, perhaps to other groups.
        self.number.set(self.number.get() + 1);
        self.etags.borrow_mut().clear();
        self.send(user, |_| rng.bool()).await?;
        Ok(Step::Done)
    }

    async fn check(&self, user: &User) -> Verdict {
        self.check_counters(user).await
    }
}
