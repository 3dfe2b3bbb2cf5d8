//! Builds the HTTP request for one try of a call. A *call* is one operation of the client, with all its retries.

use std::time::Duration;

use http_body_util::Full;
use hyper::header;

use super::Client;
use super::call::{Call, Repeat, is_tried_elsewhere};
use super::connections::request_body;
use super::messages::Request;
use tetrarch_wire::{IDEMPOTENCY_KEY, KV_CLUSTER, KV_SESSION, KV_TRIED_ELSEWHERE, REQUEST_TIMEOUT};

impl Client {
    pub(super) fn request(&self, endpoint: &str, call: &Call<'_>, timeout: Duration) -> Request {
        let inner = &self.inner;
        let url = format!("{endpoint}{}", call.path);
        let mut request = Request::new(call.method.clone(), url);
        if !call.streams {
            // The node gets a shorter limit, so that its answer arrives before the client gives up.
            let server_ms = (timeout.mul_f64(0.9)).as_millis().max(1);
            request = request.timeout(timeout).header(REQUEST_TIMEOUT, format!("{server_ms}ms"));
        }
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, &**authorization);
        }
        if let Some(cluster) = &self.expected {
            request = request.header(KV_CLUSTER, &cluster.id);
        }
        if let Repeat::Keyed(key) = &call.repeat {
            request = request.header(IDEMPOTENCY_KEY, key);
        }
        if is_tried_elsewhere(call, endpoint) {
            request = request.header(KV_TRIED_ELSEWHERE, "?1");
        }
        if call.session
            && let Some(session) = inner.session.get()
        {
            request = request.header(KV_SESSION, session);
        }
        if let Some(in_sequence) = &self.in_sequence
            && call.is_batch()
        {
            let now = inner.env.clock.now();
            request = in_sequence.begin_try(request, &inner.node_clocks, now, timeout);
        }
        for (name, value) in &call.headers {
            request = request.header(*name, value);
        }
        match &call.body {
            Some(body) => request.body(request_body(Full::new(body.clone()))),
            None => request,
        }
    }
}
