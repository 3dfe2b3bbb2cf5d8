//! The runner's side of a driver: a program that turns lines of JSON into calls of one client.
//!
//! A request is `{"op": …, "on": HANDLE, …}`, with `"as": NAME` if it creates a handle. Its reply is
//! `{"ok": RESULT}` or `{"error": {"code": …, "outcome": …, "detail": …}}`. Keys and values have one
//! character for each byte (Latin-1). [`super::rust_driver`] defines the operations.
//!
//! A driver uses only the public API, and neither retries nor asserts. It ends when its input does.

use std::cell::RefCell;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::process::Stdio;

use futures_util::FutureExt;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tetrarch::client::{Client, ReadMode};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::RELEASED_DRIVERS;
use super::rust_driver::RustDriver;
use crate::support::wait::{GIVE_UP_AFTER, wait_until};
use crate::upgrade::LAST_RELEASE;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The handle of requests that name none.
const CLIENT: &str = "client";

/// The timeout of calls that must succeed.
const TIMEOUT_MS: u64 = 30_000;

/// The timeout of calls that can only fail.
pub(super) const SHORT_TIMEOUT_MS: u64 = 2_000;

/// One client under test.
pub(super) struct Driver {
    /// Also the name of its linearizable namespace.
    pub(super) name: &'static str,
    /// The runner's own client, which prepares and verifies.
    pub(super) admin: Client,
    env: Value,
    program: Mutex<Program>,
    /// The open handles, oldest first.
    handles: RefCell<Vec<String>>,
}

enum Program {
    Rust(RustDriver),
    Process(Box<Child>, BufReader<ChildStdout>),
}

impl Driver {
    pub(super) async fn start(name: &'static str, mut env: Value, admin: Client) -> Self {
        env["TETRARCH_NS"] = json!(name);
        let program = Mutex::new(Program::start(name).await);
        Self { name, admin, env, program, handles: RefCell::default() }
    }

    pub(super) fn variable(&self, name: &str) -> &str {
        self.env[name].as_str().unwrap()
    }

    /// Returns the result of an operation, or its error.
    pub(super) async fn try_call(&self, op: &str, mut request: Value) -> Result<Value, Value> {
        request["op"] = json!(op);
        if op != "connect" && request["on"].is_null() {
            request["on"] = json!(CLIENT);
        }
        let mut program = self.program.lock().await;
        let reply = timeout(GIVE_UP_AFTER, program.exchange(&request).boxed_local()).await;
        let reply = reply.unwrap_or_else(|_| panic!("no reply to {request}"));
        let result = reply.get("ok").ok_or_else(|| reply["error"].clone())?;
        self.handles.borrow_mut().extend(request["as"].as_str().map(str::to_owned));
        Ok(result.clone())
    }

    /// Returns the result of an operation that must succeed.
    pub(super) async fn call(&self, op: &str, request: Value) -> Value {
        let result = self.try_call(op, request.clone()).await;
        result.unwrap_or_else(|error| panic!("{op} {request} failed: {error}"))
    }

    /// Asserts the result of an operation. Its objects may have more fields than the expected ones.
    pub(super) async fn expect(&self, op: &str, request: Value, expected: Value) -> Value {
        let result = self.call(op, request.clone()).await;
        assert!(includes(&result, &expected), "{op} {request} gave {result}, not {expected}");
        result
    }

    /// Asserts that an operation fails with an error that has these fields.
    pub(super) async fn expect_error(&self, op: &str, request: Value, expected: Value) {
        let result = self.try_call(op, request.clone()).await;
        let is_expected = result.as_ref().is_err_and(|error| includes(error, &expected));
        assert!(is_expected, "{op} {request} gave {result:?}, not the error {expected}");
    }

    /// Asserts that a put which cannot be sent is `not_applied`, and returns its error. The Rust client says
    /// `unknown` if its deadline interrupts a connection attempt, and then tries again.
    pub(super) async fn expect_unsent(&self, put: &Value) -> Value {
        wait_until("the put is known to be unsent", async || {
            let error = self.try_call("put", put.clone()).await.unwrap_err();
            if self.name == "rust" && error["outcome"] == "unknown" {
                return Err(error.to_string());
            }
            assert_eq!(error["outcome"], "not_applied", "{error}");
            Ok(error)
        })
        .await
    }

    /// Closes all handles, and creates a client with these variables over the usual ones.
    pub(super) async fn connect(&self, variables: Value) {
        self.connect_with_timeout(variables, TIMEOUT_MS).await;
    }

    pub(super) async fn connect_with_timeout(&self, variables: Value, timeout_ms: u64) {
        self.close_all().await;
        self.add_client(CLIENT, variables, timeout_ms).await;
    }

    /// Creates a client beside the open handles.
    pub(super) async fn add_client(&self, handle: &str, variables: Value, timeout_ms: u64) {
        let mut env = self.env.clone();
        json_patch::merge(&mut env, &variables);
        self.call("connect", json!({"as": handle, "env": env, "timeout_ms": timeout_ms})).await;
    }

    pub(super) async fn close(&self, handle: &str) {
        self.handles.borrow_mut().retain(|open| open != handle);
        self.call("close", json!({"on": handle})).await;
    }

    pub(super) async fn close_all(&self) {
        for handle in self.handles.take().iter().rev() {
            self.close(handle).await;
        }
    }

    /// Asserts that the program ends by itself: no thread or timer of a closed client may remain.
    pub(super) async fn finish(self) {
        let Program::Process(mut child, _output) = self.program.into_inner() else { return };
        drop(child.stdin.take());
        let status = timeout(GIVE_UP_AFTER, child.wait()).await;
        assert!(matches!(&status, Ok(Ok(status)) if status.success()), "{}: {status:?}", self.name);
    }

    pub(super) async fn create_namespace(&self, settings: Value) {
        self.admin.create_namespace(&serde_json::from_value(settings).unwrap()).await.unwrap();
    }

    /// Creates an eventual namespace for this driver, and returns its name.
    pub(super) async fn create_eventual(&self, suffix: &str, data_type: &str) -> String {
        let name = format!("{}-{suffix}", self.name);
        self.create_namespace(json!({"name": name, "mode": "eventual", "type": data_type})).await;
        name
    }

    /// Creates a namespace of counters that three nodes exchange only on demand.
    pub(super) async fn create_unreplicated(&self, suffix: &str) -> String {
        let name = format!("{}-{suffix}", self.name);
        let links = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)]
            .map(|(from, to)| json!({"from": from, "to": to, "mode": "manual"}));
        let settings = json!({"name": name, "mode": "eventual", "type": "counter", "topology": {"links": links}});
        self.create_namespace(settings).await;
        name
    }

    /// Returns a value of the driver's namespace or null, as the runner's own client reads it.
    pub(super) async fn stored(&self, key: &str) -> Value {
        let key = from_latin1(key);
        let found = self.admin.get(self.name, &key, ReadMode::Linearizable).boxed_local().await;
        json!(found.unwrap().map(|entry| latin1(&entry.value)))
    }
}

impl Program {
    async fn start(name: &str) -> Self {
        let release = RELEASED_DRIVERS.contains(&name).then_some(LAST_RELEASE);
        let mut command = match name.trim_start_matches("released-") {
            "rust" => return Self::Rust(RustDriver::default()),
            "typescript" => {
                let mut node = Command::new("node");
                node.arg(install("typescript", release).await.join("node/driver.mjs"));
                node
            }
            _ => {
                let installed = install("python", release).await;
                let mut python = Command::new(installed.join("venv/bin/python"));
                python.arg("-B").arg(installed.join("python/tests/driver.py"));
                python.args((name == "python-asyncio").then_some("--asyncio"));
                python
            }
        };
        for (variable, _) in std::env::vars_os() {
            if variable.to_string_lossy().starts_with("TETRARCH_") {
                command.env_remove(variable);
            }
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().expect("the driver starts");
        let output = BufReader::new(child.stdout.take().unwrap());
        Self::Process(Box::new(child), output)
    }

    async fn exchange(&mut self, request: &Value) -> Value {
        match self {
            Self::Rust(driver) => driver.reply(request).await,
            Self::Process(child, output) => {
                let input = child.stdin.as_mut().unwrap();
                input.write_all(format!("{request}\n").as_bytes()).await.expect("the driver runs");
                let mut line = String::new();
                output.read_line(&mut line).await.unwrap();
                assert!(!line.is_empty(), "the driver ended at {request}");
                serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"))
            }
        }
    }
}

/// Builds and installs the package of a language, as it is now or in a commit, and returns its directory.
async fn install(language: &str, commit: Option<&str>) -> PathBuf {
    let mut script = Command::new(format!("{ROOT}/tests/clients/install.sh"));
    let output = script.arg(language).args(commit).output().await.expect("the script starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    PathBuf::from(String::from_utf8_lossy(&output.stdout).trim())
}

/// Runs a step for all drivers concurrently, and names the one that fails.
pub(super) async fn each<'a, F: Future<Output = ()>>(
    drivers: &'a [Driver],
    step: impl Fn(&'a Driver) -> F,
) {
    let steps = drivers.iter().map(|driver| {
        let step = AssertUnwindSafe(Box::pin(step(driver))).catch_unwind();
        step.map(move |result| assert!(result.is_ok(), "the driver {} failed", driver.name))
    });
    join_all(steps).await;
}

/// Returns the fields of the error of a write that was refused with this code.
pub(super) fn refused(code: &str) -> Value {
    json!({"code": code, "outcome": "not_applied"})
}

pub(super) fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

pub(super) fn from_latin1(text: &str) -> Vec<u8> {
    text.chars().map(|character| u8::try_from(character).unwrap()).collect()
}

/// Returns whether two values are equal, apart from fields that only `found` has.
fn includes(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => expected
            .iter()
            .all(|(name, value)| found.get(name).is_some_and(|found| includes(found, value))),
        (Value::Array(found), Value::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(a, b)| includes(a, b))
        }
        _ => found == expected,
    }
}

#[test]
fn comparison_ignores_only_further_fields() {
    let found = json!([{"a": 1, "b": null}]);
    assert!(includes(&found, &json!([{"b": null}])));
    for other in [json!([]), json!([{"a": 2}]), json!([{"c": null}]), json!([{}, {}]), json!(null)]
    {
        assert!(!includes(&found, &other), "{other}");
    }
}
