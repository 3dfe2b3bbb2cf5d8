//! The programs of docs/guides/recipes.md stay right when a node dies and the response to a write is lost.
//!
//! Each scenario runs the Rust program and the Python program alike, as processes.

#[allow(dead_code, reason = "the test has a `main` of its own")]
#[path = "../../../docs/examples/rust/main.rs"]
mod example;
mod page;
mod process;
mod recipes;
pub(crate) mod relay;

use std::collections::BTreeMap;

use futures_util::future::join_all;
use rustix::process::Signal;
use tetrarch::client::{Client, ClientOptions, Env, ReadMode, Txn, ops};

use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::{GIVE_UP_AFTER, wait_until};
use process::{Language, Process};
use relay::Relays;

/// A cluster that the programs reach through relays.
struct Setup {
    language: Language,
    cluster: Cluster,
    relays: Relays,
    /// The client of the test, which uses no relay.
    client: Client,
    /// The node that will be killed. It is the first of the programs' endpoints.
    victim: u64,
}

impl Setup {
    /// The victim is the leader of `key`.
    async fn start(language: Language, key: &str) -> Self {
        let cluster = Cluster::start(&Shape::default()).await;
        cluster.wait_leaders_home(1).await;
        let route = async || cluster.api.route(&cluster.url(1), key).await;
        let victim = wait_until("the key has a route", route).await.preferred;
        let options =
            ClientOptions { endpoints: cluster.all_urls(), timeout: GIVE_UP_AFTER, pinned: false };
        let client = Client::new(options, &Env::system()).unwrap();
        Self { language, relays: Relays::start(&cluster).await, cluster, client, victim }
    }

    fn spawn(&self, program: &str, arguments: &str) -> Process {
        Process::spawn(self.language, program, arguments, &self.relays.endpoints(self.victim))
    }

    /// Runs a program again until it succeeds, and returns its output.
    async fn run(&self, program: &str, arguments: &str) -> Vec<String> {
        wait_until(arguments, async || self.spawn(program, arguments).finish().await).await
    }

    /// Kills the victim when a request with this text has succeeded and its program does not know it.
    /// `begin` causes the request.
    async fn kill_during<T>(&mut self, text: &str, begin: impl FnOnce(&Self) -> T) -> T {
        let interception = self.relays.intercept(text);
        let begun = begin(self);
        let response = interception.wait().await;
        self.cluster.kill(self.victim);
        self.relays.close(self.victim);
        drop(response);
        begun
    }

    async fn number(&self, key: &str) -> i64 {
        let got = self.client.get("default", key.as_bytes(), ReadMode::Linearizable).await;
        String::from_utf8_lossy(&got.unwrap().expect(key).value).parse().unwrap()
    }

    async fn set(&self, key: &str, number: i64) {
        self.client.put("default", key.as_bytes(), number.to_string().into()).await.unwrap();
    }
}

async fn transfer(language: Language) {
    let mut setup = Setup::start(language, "accounts/a").await;
    setup.set("accounts/a", 1000).await;
    setup.set("accounts/b", 0).await;
    let command = |id: usize| format!("transfer t{id} a b 90");
    let run =
        async |setup: &Setup, arguments: &str| setup.run("transfer", arguments).await.concat();

    // The program dies before it learns that the money has moved.
    let interception = setup.relays.intercept("transfers/t0");
    let program = setup.spawn("transfer", &command(0));
    let response = interception.wait().await;
    drop((program, response));
    assert_eq!(setup.number("accounts/a").await, 910);
    assert_eq!(run(&setup, &command(0)).await, "done");
    assert_eq!(setup.number("accounts/a").await, 910);

    // The money suffices for 10 of these 14 transfers.
    let first = setup.kill_during("transfers/t1", |at| at.spawn("transfer", &command(1))).await;
    let others = join_all((2..15).map(async |id| run(&setup, &command(id)).await));
    let (first, results) = tokio::join!(first.finish(), others);
    match first {
        Ok(output) => assert_eq!(output, ["done"]),
        Err(error) => assert!(error.contains("the same ID"), "{error}"),
    }
    assert_eq!(run(&setup, &command(1)).await, "done");
    let count = |wanted: &str| results.iter().filter(|result| *result == wanted).count();
    assert_eq!((count("done"), count("refused")), (9, 4), "{results:?}");
    assert_eq!((setup.number("accounts/a").await, setup.number("accounts/b").await), (10, 990));
    let refused = 2 + results.iter().position(|result| result == "refused").unwrap();
    check_refusals(&setup, &command(refused)).await;
}

/// Checks that a refusal is final, and that no money goes to an account that does not exist.
async fn check_refusals(setup: &Setup, refused: &str) {
    setup.set("accounts/a", 500).await;
    for command in [refused, "transfer t15 a nobody 90"] {
        assert_eq!(setup.run("transfer", command).await.concat(), "refused");
    }
    let negative = setup.spawn("transfer", "transfer t16 a b -90").finish().await;
    assert!(negative.unwrap_err().contains("1 or more"));
    assert_eq!((setup.number("accounts/a").await, setup.number("accounts/b").await), (500, 990));
}

async fn registry(language: Language) {
    let mut setup = Setup::start(language, "services/{web}/").await;
    let wait_listed = async |setup: &Setup, wanted: &[&str]| {
        wait_until(&format!("the registry has exactly {wanted:?}"), async || {
            let found = setup.run("registry", "lookup web").await;
            if found == wanted { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    };
    let _other_service = setup.spawn("registry", "register web2 z:80");
    let first = setup.spawn("registry", "register web a:80");
    wait_listed(&setup, &["a:80"]).await;

    let second = setup.kill_during("b:80", |at| at.spawn("registry", "register web b:80")).await;
    second.wait_line("registered").await;
    wait_listed(&setup, &["a:80", "b:80"]).await;

    // An instance that has lost its lease registers again.
    let line = second.wait_line("registered").await;
    let lease = line.rsplit(' ').next().unwrap();
    setup.client.revoke_lease(lease).await.unwrap();
    wait_listed(&setup, &["a:80", "b:80"]).await;

    // Both leases have lived for more than their ttl when that of the dead instance ends.
    drop(second);
    wait_listed(&setup, &["a:80"]).await;
    assert_eq!(first.lines().len(), 1, "the first instance has kept its lease");
}

/// Returns the number and the token of each job that the candidates have reported.
fn jobs_of(candidates: &[Process]) -> Vec<(i64, i64)> {
    let lines = candidates.iter().flat_map(Process::lines);
    let job = |line: String| {
        let (number, token) = line.strip_prefix("job ")?.split_once(" with token ")?;
        Some((number.parse().unwrap(), token.parse().unwrap()))
    };
    lines.filter_map(job).collect()
}

/// Waits for a job that fulfils a condition on its number and token.
async fn wait_job(candidates: &[Process], what: &str, fits: impl Fn(i64, i64) -> bool) -> i64 {
    wait_until(what, async || {
        let jobs = jobs_of(candidates);
        let found = jobs.iter().find(|(number, token)| fits(*number, *token));
        found.map(|(_, token)| *token).ok_or_else(|| format!("{jobs:?}"))
    })
    .await
}

async fn election(language: Language) {
    let mut setup = Setup::start(language, "{jobs}leader").await;
    let candidates = ["elect a", "elect b"].map(|arguments| setup.spawn("election", arguments));
    wait_job(&candidates, "a leader works", |_, _| true).await;

    setup.kill_during("{jobs}count", |_| ()).await;
    let count = setup.number("{jobs}count").await;
    let old = wait_job(&candidates, "the work goes on", |number, _| number > count + 1).await;

    // A successor has written although the leader believes that it has the lock.
    let raise = Txn::new().then(ops::add(b"{jobs}token", 1)).then(ops::get(b"{jobs}count"));
    let raised = setup.client.txn("default", &raise).await.unwrap().results;
    let value = |at: usize| raised[at].row.as_ref().unwrap().value.as_ref().unwrap().parse();
    let (fence, count): (i64, i64) = (value(0).unwrap(), value(1).unwrap());
    let new = wait_job(&candidates, "the work goes on", |number, _| number > count).await;
    assert!(old < fence && fence <= new, "token {new} has passed the fence {fence}");

    // The leader hangs for longer than its lease lives, and then resumes.
    let has_led = |one: &&Process| jobs_of(std::slice::from_ref(one)).iter().any(|j| j.1 == new);
    let leader = candidates.iter().find(has_led).unwrap();
    leader.signal(Signal::STOP);
    wait_job(&candidates, "the other candidate leads", |_, token| token > new).await;
    leader.signal(Signal::CONT);
    wait_until("the former leader waits for the lock", async || {
        let lock = setup.client.lock_state("default", "{jobs}leader").await.unwrap();
        if lock.waiting > 0 { Ok(()) } else { Err(format!("{lock:?}")) }
    })
    .await;

    let count = setup.number("{jobs}count").await;
    wait_job(&candidates, "the work goes on", |number, _| number > count).await;
    let jobs = jobs_of(&candidates);
    let tokens: BTreeMap<i64, i64> = jobs.iter().copied().collect();
    assert_eq!(tokens.len(), jobs.len(), "a job has run twice: {jobs:?}");
    assert!(tokens.values().is_sorted(), "a former leader has written: {tokens:?}");
    // Only the last write of a leader may have an outcome that it never learns.
    for pair in Vec::from_iter(tokens).windows(2) {
        let ((number, token), (next_number, next_token)) = (pair[0], pair[1]);
        assert!(token < next_token || number + 1 == next_number, "a retry counted: {pair:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_transfer_moves_money_once() {
    transfer(Language::rust().await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python and its registry"]
async fn python_transfer_moves_money_once() {
    let Some(python) = Language::python() else { return };
    transfer(python).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for a lease to expire"]
async fn rust_registry_lists_live_instances() {
    registry(Language::rust().await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for a lease to expire"]
async fn python_registry_lists_live_instances() {
    let Some(python) = Language::python() else { return };
    registry(python).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for a lease to expire"]
async fn rust_election_fences_former_leaders() {
    election(Language::rust().await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for a lease to expire"]
async fn python_election_fences_former_leaders() {
    let Some(python) = Language::python() else { return };
    election(python).await;
}
