//! A watch that continues at any node shows each change once, and those of a key in order.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::json;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{RETRY, User, Verdict, ensure};

const COUNTERS: usize = 4;

struct Watches {
    cursor: RefCell<String>,
    /// When the watch last began without a cursor.
    began: Cell<Duration>,
    /// The last value of each counter that the watch has shown.
    seen: RefCell<[u64; COUNTERS]>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": "feed", "history": "1h"})).await?;
    Ok(Rc::new(Watches {
        cursor: "start".to_owned().into(),
        began: Cell::default(),
        seen: RefCell::default(),
    }))
}

impl Watches {
    async fn poll(&self, user: &User) -> Verdict {
        let call = Call::get(&format!("/v1/ns/feed/watch?since={}", self.cursor.borrow()));
        let response = user.decide(&call.header("prefer", "wait=1")).await?;
        if response.status == 204 {
            self.cursor.replace(response.header("kv-cursor").unwrap().to_owned());
            return Ok(());
        }
        let page = response.json();
        for event in page["events"].as_array().unwrap() {
            let Some(key) = event["key"].as_str() else {
                ensure!(event["reason"] == "unavailable", "the watch has ended: {event}");
                continue;
            };
            let seen = &mut self.seen.borrow_mut()[key.parse::<usize>().unwrap()];
            *seen += 1;
            ensure!(event["value"] == seen.to_string().as_str(), "expected {seen}: {event}");
        }
        self.cursor.replace(page["cursor"].as_str().unwrap().to_owned());
        Ok(())
    }
}

#[async_trait(?Send)]
impl Feature for Watches {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let mut written = *self.seen.borrow();
        for _ in 0..user.rng().u8(1..4) {
            let key = user.rng().usize(0..COUNTERS);
            user.decide(&Call::patch(&format!("/v1/ns/feed/keys/{key}"), &json!({"add": 1})))
                .await?;
            written[key] += 1;
        }
        while *self.seen.borrow() != written {
            sleep(RETRY / 3).await;
            match self.poll(user).await {
                Err(why) if user.is_given_up(&why, self.began.get()) => {
                    self.began.set(user.now());
                    let now = user
                        .decide(&Call::get("/v1/ns/feed/watch").header("prefer", "wait=1"))
                        .await?;
                    self.cursor.replace(now.header("kv-cursor").unwrap().to_owned());
                    self.seen.replace(written);
                    return Ok(Step::Failed(why));
                }
                polled => polled?,
            }
        }
        Ok(Step::Done)
    }
}
