//! Records the requests of several nodes to a trace file, and reads such a file.
//!
//! ```text
//!   {"trace":1,"namespace":"carts","nodes":[1,2,3],"mode":"lww","began_ms":…,"hashed":false}
//!   {"op":"put","at_us":1234,"took_us":800,"node":1,"client":"10.0.0.7:50312","key":"a","bytes":128,…}
//!   {"missed":12}
//!   {"end":"time","records":1,"missed":12,"zones":{"1":"eu/a",…},"at_leader_percent":35}
//! ```
//!
//! Promises: the file has one JSON object in each line for a request, in the order in which they
//! were received (the times have the true order); it contains no values. It ends at the first limit
//! that is reached, and names it. An incomplete file is read as far as possible.
//!
//! Relies on: the nodes' wall clocks, which determine how exactly the records of several nodes are
//! ordered.

mod topology;

use std::io::{self, BufRead, Write};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde::de::IgnoredAny;

pub use self::topology::Topology;
use self::topology::TopologyProbe;
pub(crate) use self::topology::is_weak_read;
use crate::limits::{BENCH_TRACE_END_WAIT, BENCH_TRACE_FLUSH, BENCH_TRACE_LINE_BYTES_MAX};
use tetrarch_client::{Client, ClientError, TraceRequest};
use tetrarch_wire::{TRACE_VERSION, TraceEnd, TraceHead, TraceLine, TraceMissed, TraceRecord};

/// Why a trace could not be recorded or read.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    /// A node could not be recorded.
    #[error("{endpoint} cannot be recorded: {source}")]
    Node {
        /// The URL of the node.
        endpoint: String,
        /// The cause.
        source: ClientError,
    },
    /// The file cannot be written or read.
    #[error("cannot access the trace file: {0}")]
    File(#[from] io::Error),
    /// A line is invalid.
    #[error("line {line} is not a valid trace record: {reason}")]
    Line {
        /// Its number, from 1.
        line: u64,
        /// The reason.
        reason: String,
    },
    /// The file has another version.
    #[error("the trace has version {0}; this binary reads {TRACE_VERSION}")]
    Version(u32),
    /// The trace has no operation that can be replayed.
    #[error("{0}")]
    Empty(String),
}

/// The limits of a recording.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// The duration.
    pub duration: Duration,
    /// The number of requests at each node.
    pub records: u64,
    /// The size of the file.
    pub bytes: u64,
    /// The salt of the hashes that replace keys; `None` leaves the keys as they are.
    pub salt: Option<String>,
}

impl Bounds {
    /// Returns the request for each node.
    fn request(&self) -> TraceRequest {
        TraceRequest {
            lasts: Some(self.duration),
            records: Some(self.records),
            salt: self.salt.clone(),
        }
    }
}

/// The result of a recording.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recorded {
    /// The number of recorded requests.
    pub records: u64,
    /// The number of missing requests.
    pub missed: u64,
    /// Why it ended.
    pub end: String,
}

/// The reason for the end of a recording that lacks requests of a disconnected node.
pub(crate) const NODE_DISCONNECTED: &str = "a node went away";

/// The reason for the end of a node's part that has as many requests as were asked for.
pub(crate) const RECORDS_REACHED: &str = "records";

/// Returns whether this reason ends the part of one node, while the others may go on.
pub(crate) fn ends_one_node(reason: &str) -> bool {
    [NODE_DISCONNECTED, RECORDS_REACHED, "stopping"].contains(&reason)
}

impl Recorded {
    /// Records the end of a part. An incomplete part makes the whole recording incomplete.
    fn ended(&mut self, reason: &str) {
        if reason == NODE_DISCONNECTED || !ends_one_node(&self.end) {
            reason.clone_into(&mut self.end);
        }
    }
}

/// Records a namespace at all these nodes, until a limit is reached or `stop` completes.
///
/// # Errors
///
/// When a node refuses, or the file cannot be written. A node that disconnects ends only its own
/// part.
pub async fn record(
    nodes: &[Client],
    namespace: &str,
    mode: &str,
    bounds: &Bounds,
    out: &mut (impl Write + Send),
    stop: impl Future<Output = ()>,
) -> Result<Recorded, TraceError> {
    let first = nodes.first().ok_or_else(|| TraceError::Empty("no node is given".to_owned()))?;
    let mut probe = TopologyProbe::begin(first).await;
    let (heads, streams) = begin_traces(nodes, namespace, bounds).await?;
    let began_ms = heads.iter().map(|head| head.began_ms).min().unwrap_or(0);
    let head = TraceHead {
        trace: TRACE_VERSION,
        namespace: namespace.to_owned(),
        node: None,
        nodes: heads.iter().filter_map(|head| head.node).collect(),
        mode: Some(mode.to_owned()),
        began_ms,
        hashed: bounds.salt.is_some(),
    };
    let mut file = File { out, bytes: 0 };
    file.line(&head)?;
    let mut recorded = Recorded { end: "time".to_owned(), ..Recorded::default() };
    let mut all = stream::select_all(streams);
    let mut stop = std::pin::pin!(stop);
    let overdue = tokio::time::sleep(bounds.duration.saturating_add(BENCH_TRACE_END_WAIT));
    let mut overdue = std::pin::pin!(overdue);
    // If the recorder is killed, only the last moment is missing.
    let mut flush = tokio::time::interval(BENCH_TRACE_FLUSH);
    loop {
        let next = tokio::select! {
            next = all.next() => next,
            _ = flush.tick() => {
                file.out.flush()?;
                continue;
            }
            () = &mut overdue => {
                recorded.ended(NODE_DISCONNECTED);
                break;
            }
            () = &mut stop => {
                recorded.ended("stopped");
                break;
            }
        };
        let Some((head, line)) = next else { break };
        match line {
            Ok(TraceLine::Record(record)) => {
                let later = head.began_ms.saturating_sub(began_ms).saturating_mul(1_000);
                let at_us = record.at_us.saturating_add(later);
                let record = TraceRecord { node: head.node, at_us, ..record };
                probe.observe(&record);
                file.line(&record)?;
                recorded.records += 1;
            }
            Ok(TraceLine::Missed(TraceMissed { missed })) => {
                recorded.missed += missed;
                file.line(&TraceMissed { missed })?;
            }
            Ok(TraceLine::End(end)) => recorded.ended(&end.end),
            Ok(TraceLine::Head(_)) => {}
            Err(_) => recorded.ended(NODE_DISCONNECTED),
        }
        if file.bytes >= bounds.bytes {
            recorded.ended("bytes");
            break;
        }
    }
    drop(all);
    file.end(&recorded, probe.finish(namespace).await)?;
    Ok(recorded)
}

/// Begins the trace of each node. Returns their heads, and their lines, each with its head.
async fn begin_traces(
    nodes: &[Client],
    namespace: &str,
    bounds: &Bounds,
) -> Result<(Vec<TraceHead>, Vec<NodeLines>), TraceError> {
    let mut heads: Vec<TraceHead> = Vec::new();
    let mut streams = Vec::new();
    for node in nodes {
        let endpoint = node.endpoints().first().cloned().unwrap_or_default();
        let begun = node.trace(namespace, &bounds.request()).await;
        let (head, lines) = begun.map_err(|source| TraceError::Node { endpoint, source })?;
        // Two endpoints may lead to one node.
        if heads.iter().all(|earlier| earlier.node != head.node) {
            heads.push(head.clone());
            streams.push(lines.map(move |line| (head.clone(), line)).boxed());
        }
    }
    Ok((heads, streams))
}

/// The lines of one node, each with the head of its trace.
type NodeLines = stream::BoxStream<'static, (TraceHead, Result<TraceLine, ClientError>)>;

/// The last line of a file.
#[derive(serde::Serialize)]
struct LastLine {
    #[serde(flatten)]
    end: TraceEnd,
    #[serde(flatten)]
    topology: Topology,
}

struct File<'a, W> {
    out: &'a mut W,
    bytes: u64,
}

impl<W: Write> File<'_, W> {
    fn end(&mut self, recorded: &Recorded, topology: Topology) -> Result<(), TraceError> {
        let Recorded { records, missed, end } = recorded.clone();
        self.line(&LastLine { end: TraceEnd { end, records, missed }, topology })?;
        Ok(self.out.flush()?)
    }

    fn line(&mut self, line: &impl serde::Serialize) -> Result<(), TraceError> {
        let mut text = serde_json::to_vec(line).map_err(io::Error::from)?;
        text.push(b'\n');
        self.out.write_all(&text)?;
        self.bytes += u64::try_from(text.len()).unwrap_or(u64::MAX);
        Ok(())
    }
}

/// What a trace contains besides its requests.
#[derive(Clone, Debug)]
pub struct TraceSummary {
    /// The first line.
    pub head: TraceHead,
    /// The number of missing requests.
    pub missed: u64,
    /// The last line; `None` if the trace is incomplete.
    pub end: Option<TraceEnd>,
    /// What the last line says about the cluster.
    pub topology: Topology,
}

/// Reads a line that ends with LF, CR LF or CR, up to the limit of its length. It is empty at the end of the file.
fn read_line(from: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    for byte in io::Read::bytes(&mut *from).take(BENCH_TRACE_LINE_BYTES_MAX) {
        line.push(byte?);
        if has_line_end(&line) {
            break;
        }
    }
    if line.ends_with(b"\r") && from.fill_buf()?.starts_with(b"\n") {
        from.consume(1);
    }
    Ok(line)
}

fn has_line_end(line: &[u8]) -> bool {
    matches!(line.last(), Some(b'\n' | b'\r'))
}

/// Reads a trace and passes on each request.
///
/// # Errors
///
/// When the file is no trace, or has another version.
pub fn read(
    from: &mut impl BufRead,
    mut take: impl FnMut(TraceRecord) -> Result<(), TraceError>,
) -> Result<TraceSummary, TraceError> {
    let mut head: Option<TraceHead> = None;
    // Counted here, because an incomplete file has no total.
    let mut missing: u64 = 0;
    let mut records: u64 = 0;
    let mut end = None;
    let mut topology = Topology::default();
    for line in 1.. {
        let wrong = |reason: &str| TraceError::Line { line, reason: reason.to_owned() };
        let text = read_line(from)?;
        if text.is_empty() {
            break;
        }
        if text.trim_ascii().is_empty() {
            continue;
        }
        let is_cut = !has_line_end(&text) && text.len() < BENCH_TRACE_LINE_BYTES_MAX;
        match parse_line(&text) {
            Ok(TraceLine::Head(first)) if head.is_none() => {
                if first.trace != TRACE_VERSION {
                    return Err(TraceError::Version(first.trace));
                }
                head = Some(first);
            }
            Ok(_) if head.is_none() => return Err(wrong("the first line must be the head")),
            Ok(TraceLine::Head(_)) => return Err(wrong("a second head")),
            Ok(TraceLine::Record(record)) => {
                records += 1;
                take(record)?;
            }
            Ok(TraceLine::Missed(gap)) => missing = missing.saturating_add(gap.missed),
            Ok(TraceLine::End(last)) => {
                let removed_lines = last.records.saturating_sub(records);
                missing = missing.saturating_add(removed_lines);
                end = Some(last);
                topology =
                    serde_json::from_slice(&text).map_err(|error| wrong(&error.to_string()))?;
            }
            // The program that wrote it was killed during this line.
            Err(_) if is_cut && head.is_some() => break,
            Err(error) => return Err(wrong(&error.to_string())),
        }
    }
    let head = head.ok_or_else(|| TraceError::Empty("the trace is empty".to_owned()))?;
    Ok(TraceSummary { head, missed: missing, end, topology })
}

/// The fields that tell the kinds of lines apart.
#[derive(Deserialize)]
#[serde(expecting = "a JSON object")]
struct LineKind {
    trace: Option<IgnoredAny>,
    end: Option<IgnoredAny>,
    missed: Option<IgnoredAny>,
}

/// Parses a line as the kind that its fields show, so that an error names what is wrong in it.
fn parse_line(text: &[u8]) -> serde_json::Result<TraceLine> {
    match serde_json::from_slice(text)? {
        LineKind { trace: Some(_), .. } => serde_json::from_slice(text).map(TraceLine::Head),
        LineKind { end: Some(_), .. } => serde_json::from_slice(text).map(TraceLine::End),
        LineKind { missed: Some(_), .. } => serde_json::from_slice(text).map(TraceLine::Missed),
        LineKind { .. } => serde_json::from_slice(text).map(TraceLine::Record),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = r#"{"trace":1,"namespace":"n","nodes":[1],"began_ms":5,"hashed":false}"#;
    const PUT: &str = r#"{"op":"put","at_us":1,"took_us":2,"key":"k","bytes":3,"status":201,"outcome":"applied"}"#;

    fn read_all(text: &str) -> Result<(usize, u64, Option<TraceEnd>), TraceError> {
        let mut count = 0;
        let TraceSummary { head, missed: missing, end, .. } =
            read(&mut text.as_bytes(), |record| {
                assert_eq!((record.op.as_str(), record.bytes), ("put", 3));
                count += 1;
                Ok(())
            })?;
        assert_eq!(head.namespace, "n");
        Ok((count, missing, end))
    }

    #[test]
    fn complete_and_truncated_traces_are_read() {
        let end = r#"{"end":"time","records":2,"missed":4}"#;
        let whole = format!("{HEAD}\n{PUT}\n{{\"missed\":4}}\n{PUT}\n{end}\n");
        let (count, missing, recorded) = read_all(&whole).unwrap();
        assert_eq!((count, missing, recorded.map(|end| end.missed)), (2, 4, Some(4)));
        let with_hole = format!("{HEAD}\n{PUT}\n{{\"missed\":4}}\n{end}\n");
        assert_eq!(read_all(&with_hole).unwrap().1, 5);
        let cut = format!("{HEAD}\n{PUT}\n{{\"missed\":7}}\n{}", &PUT[..20]);
        assert_eq!(read_all(&cut).unwrap(), (1, 7, None));
    }

    #[test]
    fn last_line_keeps_the_topology() {
        let zones = [(1, "eu/a".to_owned()), (2, String::new())].into();
        let topology = Topology { zones, at_leader_percent: Some(35) };
        let mut text = format!("{HEAD}\n").into_bytes();
        let recorded = Recorded { records: 0, missed: 0, end: "time".to_owned() };
        File { out: &mut text, bytes: 0 }.end(&recorded, topology.clone()).unwrap();
        let summary = read(&mut text.as_slice(), |_| Ok(())).unwrap();
        assert_eq!((summary.end.unwrap().end, summary.topology), (recorded.end, topology));
    }

    #[test]
    fn blank_lines_and_all_line_ends_are_read() {
        for end in ["\n", "\r\n", "\r"] {
            let lines = ["", HEAD, " ", PUT, "", PUT, ""].join(end);
            assert_eq!(read_all(&lines).unwrap(), (2, 0, None), "{end:?}");
            let error = read_all(&format!("{lines}nonsense{end}")).unwrap_err().to_string();
            assert!(error.contains("line 7"), "{end:?}: {error}");
        }
    }

    #[test]
    fn disconnection_overrides_other_end_reasons() {
        for reasons in [
            ["time", NODE_DISCONNECTED],
            [NODE_DISCONNECTED, "time"],
            [NODE_DISCONNECTED, "stopped"],
        ] {
            let mut recorded = Recorded::default();
            reasons.iter().for_each(|reason| recorded.ended(reason));
            assert_eq!(recorded.end, NODE_DISCONNECTED, "{reasons:?}");
        }
    }

    #[test]
    fn early_end_of_one_node_overrides_the_end_of_the_others() {
        for early in ["records", "stopping"] {
            let mut recorded = Recorded::default();
            [early, "time", "stopped"].iter().for_each(|reason| recorded.ended(reason));
            assert_eq!(recorded.end, early);
        }
    }

    #[test]
    fn invalid_trace_is_refused_with_its_line() {
        for (text, message) in [
            (String::new(), "empty"),
            (format!("{PUT}\n"), "line 1"),
            (format!("{HEAD}\nnonsense\n{PUT}\n"), "line 2"),
            (format!("{HEAD}\n{HEAD}\n"), "second head"),
            (format!("{HEAD}\n{}\n", PUT.replace("201", "\"201\"")), "\"201\", expected u16"),
            (format!("{HEAD}\n{{\"end\":\"time\",\"records\":-1,\"missed\":0}}\n"), "expected u64"),
            (format!("{}\n", HEAD.replace("\"trace\":1", "\"trace\":2")), "version 2"),
            (format!("{HEAD}\n{}\n", "x".repeat(BENCH_TRACE_LINE_BYTES_MAX)), "line 2"),
        ] {
            let error = read_all(&text).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
