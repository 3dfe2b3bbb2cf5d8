//! The metrics of a node at one moment: their samples and their declarations.

use std::collections::{BTreeMap, BTreeSet};

use crate::support::cluster::Cluster;

/// The body of a response of `/metrics`.
#[derive(Clone, Debug)]
pub(super) struct Scrape(pub(super) String);

/// A line with a value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample<'a> {
    pub(super) name: &'a str,
    /// The text between the braces.
    pub(super) labels: &'a str,
    pub(super) value: f64,
}

/// What the code declares of a metric.
#[derive(Debug, Default)]
pub(super) struct Declaration {
    pub(super) kind: String,
    pub(super) help: String,
    /// `None` if the metric has no sample.
    pub(super) labels: Option<BTreeSet<String>>,
}

impl Sample<'_> {
    pub(super) fn label_names(&self) -> impl Iterator<Item = String> {
        // Each label ends with a quote; the values here have none inside.
        let names = self.labels.split("\",").filter_map(|label| label.split_once("=\""));
        names.map(|(name, _)| name.to_owned())
    }
}

fn sample(line: &str) -> Sample<'_> {
    let (series, value) = line.rsplit_once(' ').unwrap();
    let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
    Sample { name, labels: labels.strip_suffix('}').unwrap(), value: value.parse().unwrap() }
}

impl Scrape {
    /// Asks a node for its metrics.
    pub(super) async fn of(cluster: &Cluster, node: u64) -> Result<Self, String> {
        match cluster.api.get_path(&cluster.url(node), "/metrics").await {
            Ok(answer) if answer.status == 200 => Ok(Self(answer.text())),
            other => Err(format!("node {node}: {other:?}")),
        }
    }

    pub(super) fn samples(&self) -> impl Iterator<Item = Sample<'_>> {
        self.0.lines().filter(|line| !line.starts_with('#')).map(sample)
    }

    /// Returns the values of `name`, or of `name{labels}`.
    pub(super) fn values(&self, series: &str) -> Vec<f64> {
        let is_meant = |one: &Sample<'_>| {
            one.name == series || format!("{}{{{}}}", one.name, one.labels) == series
        };
        self.samples().filter(is_meant).map(|one| one.value).collect()
    }

    /// Returns the sum of [`Self::values`], or an error if there is none.
    pub(super) fn sum(&self, series: &str) -> Result<f64, String> {
        let sum = self.values(series).into_iter().reduce(|sum, value| sum + value);
        sum.ok_or_else(|| format!("{series} is absent"))
    }

    /// Checks the result of [`Self::sum`].
    pub(super) fn has(&self, series: &str, expected: f64) -> Result<(), String> {
        let found = self.sum(series)?;
        if found == expected { Ok(()) } else { Err(format!("{series} is {found}, not {expected}")) }
    }
}

/// Returns the metrics of scrapes in the OpenMetrics format, where a counter's name lacks `_total`.
pub(super) fn declarations(scrapes: &[Scrape]) -> BTreeMap<String, Declaration> {
    let mut all: BTreeMap<String, Declaration> = BTreeMap::new();
    let mut current = "";
    for line in scrapes.iter().flat_map(|scrape| scrape.0.lines()) {
        match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
            ["#", "HELP", name, help] => {
                current = name;
                help.clone_into(&mut all.entry(name.to_owned()).or_default().help);
            }
            ["#", "TYPE", name, kind] => kind.clone_into(&mut all.get_mut(name).unwrap().kind),
            ["#", ..] => {}
            _ => {
                let labels = all.get_mut(current).unwrap().labels.get_or_insert_default();
                labels.extend(sample(line).label_names().filter(|label| label != "le"));
            }
        }
    }
    all
}
