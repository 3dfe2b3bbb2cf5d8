//! `tetrarch kv top`: lists the busiest keys and prefixes of a namespace, from the traces of all nodes.
//!
//! Promises: each node counts once, however many endpoints lead to it. A warning names whatever the counts lack.

mod counts;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use futures_util::{TryStreamExt, future::join_all};
use indicatif::HumanBytes;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use super::connection::print_warning;
use super::inspect::table;
use super::key::NamespaceArgs;
use super::{CommandError, print, quote, stopped};
use counts::{Counts, MEASURES, Ranking};
use tetrarch_client::{Client, ClientError, ExpectedCluster, TraceRequest, from_text, to_text};
use tetrarch_runtime::Env;
use tetrarch_wire::{NodeView, TRACE_RANGE, TraceLine, TraceRecord};

#[derive(Debug, Args)]
pub(super) struct TopArgs {
    #[command(flatten)]
    namespace: NamespaceArgs,
    /// How long to record requests; at most an hour. Ctrl-C prints the result earlier.
    #[arg(long, default_value = "10s", value_parser = super::duration)]
    duration: Duration,
    /// The number of rows in each list.
    #[arg(long, default_value_t = 10)]
    limit: usize,
    /// The character with which a key prefix ends.
    #[arg(long, default_value_t = '/')]
    delimiter: char,
    /// The most levels of a key prefix: `a/b/` has two.
    #[arg(long, default_value_t = 3)]
    depth: usize,
}

#[derive(Debug, Default)]
struct Report {
    total: Counts,
    keys: Ranking,
    prefixes: Ranking,
    /// The nodes whose recording has begun, and those of them whose recording has not ended.
    nodes: BTreeSet<u64>,
    running: BTreeSet<u64>,
    /// The records that the nodes have dropped.
    missed: u64,
    without_key: u64,
    without_size: u64,
    warnings: Vec<String>,
    /// Why a recording has failed; a node's refusal, if there is one.
    error: Option<ClientError>,
}

pub(super) async fn run(args: TopArgs, env: &Env) -> Result<(), CommandError> {
    let connection = &args.namespace.connection;
    let client = connection.client(env)?;
    let document = client.cluster_status().await.map_err(|error| CommandError::read(&error))?;
    let view = document.status.view;
    let endpoints = client.endpoints().iter().map(|url| connection.client_at(env, url));
    let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
    let client = client.expecting(ExpectedCluster::new(view.cluster.unwrap_or_default()));
    let (report, began) = (Mutex::new(Report::default()), env.clock.now());
    let at_endpoints = join_all(endpoints.iter().map(|node| record(node, &args, &report)));
    let at_others = join_all(view.nodes.iter().map(async |node| {
        if !client.endpoints().iter().any(|url| url.ends_with(&format!("//{}", node.address)))
            && let Some(node) = client.at_node(node.id, &node.address).await
        {
            record(&node, &args, &report).await;
        }
    }));
    if !args.namespace.json {
        print::note(format!(
            "Recording {} for {:?}; press Ctrl-C to stop",
            args.namespace.ns, args.duration
        ));
    }
    tokio::select! {
        _ = futures_util::future::join(at_endpoints, at_others) => {}
        // A frozen node never ends its recording.
        () = tokio::time::sleep(args.duration.saturating_add(connection.timeout())) => {}
        () = stopped() => report.lock().running.clear(),
    }
    let mut report = report.into_inner();
    if report.nodes.is_empty() {
        return Err(CommandError::read(&report.error.unwrap_or(ClientError::TimeUp)));
    }
    report.warn_of_gaps(&view.nodes);
    let seconds = env.clock.now().since(began).min(args.duration).as_secs_f64();
    if args.namespace.json {
        print::json(&report.json(&args, seconds));
    } else {
        report.print(args.limit, seconds);
    }
    Ok(())
}

/// Adds the trace of a node to the report, unless another address has led to that node.
async fn record(client: &Client, args: &TopArgs, report: &Mutex<Report>) {
    let request = TraceRequest { lasts: Some(args.duration), ..TraceRequest::default() };
    let (head, lines) = match client.trace_keys(&args.namespace.ns, &request).await {
        Ok(trace) => trace,
        Err(error) => {
            let known = &mut report.lock().error;
            *known = known.take().filter(|known| known.code().is_some()).or(Some(error));
            return;
        }
    };
    let node = head.node.unwrap_or_default();
    if !report.lock().nodes.insert(node) {
        return;
    }
    report.lock().running.insert(node);
    let (mut lines, mut missed) = (std::pin::pin!(lines), 0);
    while let Ok(Some(line)) = lines.try_next().await {
        let mut report = report.lock();
        match line {
            TraceLine::Record(record) => report.add(&record, args),
            TraceLine::Missed(gap) => {
                missed += gap.missed;
                report.missed += gap.missed;
            }
            TraceLine::End(end) => {
                report.missed += end.missed.saturating_sub(missed);
                if end.end == "time" {
                    report.running.remove(&node);
                }
            }
            TraceLine::Head(_) => {}
        }
    }
}

impl Report {
    fn add(&mut self, record: &TraceRecord, args: &TopArgs) {
        let counts = Counts {
            requests: 1,
            refused: matches!(record.status, 429 | 503).into(),
            bytes_in: record.bytes,
            bytes_out: record.answer_bytes.unwrap_or(0),
        };
        self.total.add(counts);
        self.without_size += u64::from(record.answer_bytes.is_none());
        let Some(key) = from_text(record.key.as_deref(), record.key64.as_deref()) else {
            self.without_key += 1;
            return;
        };
        let is_range = record.kind.as_deref() == Some(TRACE_RANGE);
        if is_range { &mut self.prefixes } else { &mut self.keys }.add(&key, counts);
        let mut buffer = [0; size_of::<char>()];
        let delimiter = args.delimiter.encode_utf8(&mut buffer).as_bytes();
        // A leading delimiter is no level, and the whole prefix of a range is counted already.
        let lengths = delimiter.len() + 1..key.len() + usize::from(!is_range);
        let prefixes =
            lengths.filter_map(|length| key.get(..length)).filter(|it| it.ends_with(delimiter));
        prefixes.take(args.depth).for_each(|prefix| self.prefixes.add(prefix, counts));
    }

    fn warn_of_gaps(&mut self, nodes: &[NodeView]) {
        let cause =
            self.error.as_ref().map(|error| format!("; last error: {error}")).unwrap_or_default();
        for NodeView { id, .. } in nodes.iter().filter(|node| !self.nodes.contains(&node.id)) {
            self.warnings.push(format!(
                "node {id} was not recorded: if it runs, name it with --endpoint{cause}"
            ));
        }
        self.warnings.extend(
            self.running
                .iter()
                .map(|id| format!("node {id} was recorded for only a part of the time")),
        );
        for (count, text) in [
            (self.missed, "requests are missing, since the nodes dropped their records"),
            (self.without_key, "requests count only in the total, since their keys are unknown"),
            (self.without_size, "responses were streams, whose bytes are not counted"),
        ] {
            self.warnings.extend((count > 0).then(|| format!("{count} {text}")));
        }
        for (name, [requests, bytes]) in
            [("keys", self.keys.error), ("prefixes", self.prefixes.error)]
        {
            if requests > 0 {
                let error = format!("{requests} requests and {}", HumanBytes(bytes));
                self.warnings.push(format!(
                    "there were too many {name} to count exactly: each may lack up to {error}"
                ));
            }
        }
    }

    fn json(&self, args: &TopArgs, seconds: f64) -> Value {
        let row = |(key, counts): (&Vec<u8>, &Counts)| {
            let (name, key) = match to_text(key) {
                (None, key64) => ("key64", key64),
                (key, _) => ("key", key),
            };
            let Counts { requests, refused, bytes_in, bytes_out } = counts;
            json!({name: key, "requests": requests, "refused": refused, "bytes_in": bytes_in, "bytes_out": bytes_out})
        };
        let lists = |ranking: &Ranking| {
            Map::from_iter(MEASURES.map(|(name, of)| {
                (format!("by_{name}"), ranking.top(of, args.limit).into_iter().map(row).collect())
            }))
        };
        json!({"namespace": args.namespace.ns, "seconds": seconds, "nodes": self.nodes, "total": self.total,
            "keys": lists(&self.keys), "prefixes": lists(&self.prefixes), "missed": self.missed,
            "warnings": self.warnings})
    }

    fn print(&self, limit: usize, seconds: f64) {
        let cells = |it: &Counts| {
            let bytes = |count| HumanBytes(count).to_string();
            [
                it.requests.to_string(),
                it.refused.to_string(),
                bytes(it.bytes_in),
                bytes(it.bytes_out),
            ]
        };
        let ([requests, refused, bytes_in, bytes_out], nodes) =
            (cells(&self.total), self.nodes.len());
        print::line(format!(
            "{requests} requests at {nodes} nodes in {seconds:.1} s: {refused} refused, {bytes_in} in, {bytes_out} out"
        ));
        for (name, ranking) in [("keys", &self.keys), ("prefixes", &self.prefixes)] {
            for (measure, of) in MEASURES {
                let mut list =
                    table(["requests", "refused", "in", "out", &format!("{name} by {measure}")]);
                for (key, counts) in ranking.top(of, limit) {
                    let key =
                        if key.is_empty() { "(no prefix)".to_owned() } else { quote::key(key) };
                    list.add_row(cells(counts).into_iter().chain([key]));
                }
                if !list.is_empty() {
                    print::lines(format!("\n{}", list.trim_fmt()));
                }
            }
        }
        self.warnings.iter().for_each(|warning| print_warning(warning));
    }
}
