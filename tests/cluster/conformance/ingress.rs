//! A reverse proxy that replaces chosen responses of a node with its own, as an ingress does while it restarts.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tetrarch_testkit::fault_proxy::{Action, FaultProxy, Filter, Side};

use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

/// A response of the proxy: its status, media type and body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Response(pub(crate) u16, pub(crate) &'static str, pub(crate) &'static str);

impl Response {
    fn to_bytes(self) -> Vec<u8> {
        let Self(status, media_type, body) = self;
        let location = if status == 302 { "Location: /login\r\n" } else { "" };
        let length = body.len();
        let head = format!("HTTP/1.1 {status} Proxy\r\nConnection: close\r\n{location}");
        format!("{head}Content-Type: {media_type}\r\nContent-Length: {length}\r\n\r\n{body}").into()
    }
}

struct Rule {
    /// A part of the requests that it applies to.
    text: String,
    response: Response,
    /// How many more responses it replaces.
    left: usize,
    replaced: usize,
    /// Whether a node's response has passed since the last replacement.
    has_passed: bool,
}

type Rules = Arc<Mutex<Vec<Rule>>>;

pub(crate) struct Ingress {
    rules: Rules,
    proxy: FaultProxy,
}

struct Connection {
    rules: Rules,
    /// The latest request.
    request: String,
    is_answered: bool,
}

impl Filter for Connection {
    async fn filter(&mut self, from: Side, chunk: Vec<u8>) -> Action {
        let was_answered = std::mem::replace(&mut self.is_answered, from == Side::Server);
        if from == Side::Client {
            if was_answered {
                self.request.clear();
            }
            self.request.push_str(&String::from_utf8_lossy(&chunk));
            return Action::Forward(chunk);
        }
        for rule in self.rules.lock().iter_mut().filter(|rule| self.request.contains(&rule.text)) {
            if rule.left == 0 {
                rule.has_passed |= !was_answered;
            } else if was_answered {
                return Action::Close;
            } else {
                rule.left -= 1;
                rule.replaced += 1;
                return Action::ReplyAndClose(rule.response.to_bytes());
            }
        }
        Action::Forward(chunk)
    }
}

impl Ingress {
    pub(crate) async fn start(cluster: &Cluster) -> Self {
        let rules = Rules::default();
        let shared = Arc::clone(&rules);
        let node = cluster.node(1).address();
        let proxy = FaultProxy::start(move |_| {
            let rules = Arc::clone(&shared);
            (node.clone(), Connection { rules, request: String::new(), is_answered: false })
        });
        Self { rules, proxy: proxy.await.unwrap() }
    }

    pub(crate) fn url(&self) -> String {
        self.proxy.url()
    }

    /// Returns the variables of a client that uses only this proxy.
    pub(super) fn variables(&self) -> Value {
        json!({"TETRARCH_ENDPOINTS": self.url(), "TETRARCH_ENDPOINTS_ONLY": "1"})
    }

    /// Cuts the open streams of requests with this text, and replaces the next responses to such requests. The node
    /// still executes them. Earlier rules come first.
    pub(crate) fn replace(&self, text: &str, response: Response, count: usize) {
        let text = text.to_owned();
        self.rules.lock().push(Rule {
            text,
            response,
            left: count,
            replaced: 0,
            has_passed: false,
        });
    }

    /// Stops replacing the responses to requests with this text.
    pub(crate) fn restore(&self, text: &str) {
        for rule in self.rules.lock().iter_mut().filter(|rule| rule.text == text) {
            rule.left = 0;
        }
    }

    /// Waits until a request with this text has been sent again after a response of the proxy.
    pub(super) async fn wait_retried(&self, text: &str) {
        wait_until(&format!("{text} is retried"), async || {
            let rules = self.rules.lock();
            let rule = rules.iter().find(|rule| rule.text == text).expect("there is such a rule");
            let is_retried = rule.replaced + usize::from(rule.has_passed) > 1;
            is_retried.then_some(()).ok_or_else(|| format!("after {:?}", rule.response))
        })
        .await;
    }
}
