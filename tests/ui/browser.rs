//! A headless Chromium that a test drives as a user does: it looks for what is visible, clicks and
//! types.
//!
//! Why it exists: a page works only if a browser runs it. Elements are found by their role and their
//! label in the accessibility tree, so a test also fails if a screen reader could not name them.
//!
//! Promises: browser and driver end with the value, also after a failure. Every method waits until what it needs is
//! there. Without a browser the test is left out. If `TETRARCH_SCREENSHOTS` names a directory, pictures go there.

mod processes;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use fantoccini::actions::{InputSource, KeyAction, KeyActions};
use fantoccini::elements::Element;
use fantoccini::error::CmdError;
use fantoccini::key::Key;
use fantoccini::wd::{Capabilities, WebDriverCompatibleCommand};
use fantoccini::{Client, ClientBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use reqwest::{Method, Url};
use serde_json::{Value, json};

use crate::support::wait::poll_at_most;
use processes::Processes;

/// The key of a reference to an element in WebDriver's JSON.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// The time limit of a wait. A user would have given up long before.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The directory for screenshots.
const SCREENSHOTS: &str = "TETRARCH_SCREENSHOTS";

/// What the page sees of the user's screen.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Screen {
    pub(crate) width: u32,
    pub(crate) height: u32,
    pub(crate) is_dark: bool,
}

impl Screen {
    /// A desktop.
    pub(crate) const WIDE: Self = Self { width: 1400, height: 900, is_dark: false };
    /// A phone.
    pub(crate) const NARROW: Self = Self { width: 390, height: 844, is_dark: false };

    /// Returns the same screen of a user who prefers dark pages.
    pub(crate) fn dark(self) -> Self {
        Self { is_dark: true, ..self }
    }
}

/// What identifies an element.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Locator<'a> {
    /// Its ARIA role, and its whole label.
    Role(&'a str, &'a str),
    /// A CSS selector.
    Css(&'a str),
}

/// Finds an element as a user does: `role("button", "Save")`, `role("textbox", "Value")`.
pub(crate) fn role<'a>(role: &'a str, label: &'a str) -> Locator<'a> {
    Locator::Role(role, label)
}

/// Finds an element by a CSS selector, where it has no label.
pub(crate) fn css(selector: &str) -> Locator<'_> {
    Locator::Css(selector)
}

impl fmt::Display for Locator<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Role(role, label) => write!(f, "{role} \"{label}\""),
            Self::Css(selector) => write!(f, "{selector}"),
        }
    }
}

/// A browser with one tab.
#[derive(Debug)]
pub(crate) struct Browser {
    /// The WebDriver session, for what this type does not offer.
    pub(crate) client: Client,
    _processes: Processes,
}

impl Browser {
    /// Starts a browser; returns `None` if this machine has none.
    pub(crate) async fn start(screen: Screen) -> Option<Self> {
        let processes = Processes::start().await?;
        let wanted = json!({
            "goog:chromeOptions": { "debuggerAddress": processes.browser },
            "goog:loggingPrefs": { "browser": "ALL" },
        });
        let Value::Object(wanted) = wanted else { unreachable!("it is written as an object") };
        let client = ClientBuilder::new(HttpConnector::new())
            .capabilities(Capabilities::from_iter(wanted))
            .connect(&processes.driver)
            .await
            .expect("the driver connects to the browser");
        let browser = Self { client, _processes: processes };
        browser.set_screen(screen).await;
        Some(browser)
    }

    /// Changes the size of the page and the colours that its user prefers.
    pub(crate) async fn set_screen(&self, screen: Screen) {
        let Screen { width, height, is_dark } = screen;
        // A window cannot be as narrow as a phone, so the page's own size is set.
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", size).await.unwrap();
        let scheme = if is_dark { "dark" } else { "light" };
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.devtools("Emulation.setEmulatedMedia", media).await.unwrap();
    }

    /// Opens a page, and waits until it is loaded.
    pub(crate) async fn open(&self, url: &str) {
        self.client.goto(url).await.expect("the page can be opened");
    }

    /// Waits until `look` succeeds. A failure contains the text of the page.
    pub(crate) async fn wait<T>(
        &self,
        what: &str,
        look: impl AsyncFnMut() -> Result<T, String>,
    ) -> T {
        match poll_at_most(WAIT_MAX, look).await {
            Ok(found) => found,
            Err(missing) => {
                self.screenshot("failure").await;
                let page = self.run("return document.body.innerText").await;
                let page = page.as_str().unwrap_or_default();
                panic!("gave up waiting until {what}: {missing}\n--- the page:\n{page}")
            }
        }
    }

    /// Waits until exactly one element fits.
    pub(crate) async fn find(&self, locator: Locator<'_>) -> Element {
        self.wait(&format!("{locator} is there"), async || self.only(locator).await).await
    }

    /// Returns how many elements fit now. Hidden ones have no role.
    pub(crate) async fn count(&self, locator: Locator<'_>) -> usize {
        self.wait(&format!("{locator} can be looked for"), async || {
            self.all(locator).await.map(|found| found.len())
        })
        .await
    }

    /// Clicks an element, once it is there and nothing covers it.
    pub(crate) async fn click(&self, locator: Locator<'_>) {
        self.wait(&format!("{locator} can be clicked"), async || {
            self.only(locator).await?.click().await.map_err(text_of)
        })
        .await;
    }

    /// Replaces the text of a field as a user does: selects all of it and types. (The command that clears a
    /// field sends no event for that, so the page could draw the old text again.)
    pub(crate) async fn fill(&self, locator: Locator<'_>, text: &str) {
        let (control, release) = (char::from(Key::Control), char::from(Key::Null));
        let keys = format!("{control}a{release}{}{text}", char::from(Key::Delete));
        self.wait(&format!("{locator} can be filled"), async || {
            self.only(locator).await?.send_keys(&keys).await.map_err(text_of)
        })
        .await;
    }

    /// Types a text where the focus is.
    pub(crate) async fn type_text(&self, text: &str) {
        for key in text.chars() {
            self.press_all(&[key]).await;
        }
    }

    /// Presses a key where the focus is, while the keys before it are held: `[Key::Shift, Key::Tab]`.
    pub(crate) async fn press(&self, keys: &[Key]) {
        let keys: Vec<char> = keys.iter().copied().map(char::from).collect();
        self.press_all(&keys).await;
    }

    async fn press_all(&self, keys: &[char]) {
        let down = keys.iter().map(|key| KeyAction::Down { value: *key });
        let up = keys.iter().rev().map(|key| KeyAction::Up { value: *key });
        let actions = KeyActions::new("keyboard".to_owned());
        let actions = down.chain(up).fold(actions, InputSource::then);
        self.client.perform_actions(actions).await.expect("keys can be pressed");
    }

    /// Returns the role and label of the element that has the focus, as `button "Save"`.
    pub(crate) async fn focused(&self) -> String {
        let element = self.client.active_element().await.expect("the page has an active element");
        let id = element.element_id();
        let ask = async |what: &str| {
            let path = format!("element/{}/{what}", &*id);
            let answer = self.command(Method::GET, path, None).await;
            answer.ok().and_then(|answer| answer.as_str().map(str::to_owned)).unwrap_or_default()
        };
        format!("{} \"{}\"", ask("computedrole").await, ask("computedlabel").await)
    }

    /// Returns what a field holds now.
    pub(crate) async fn value(&self, locator: Locator<'_>) -> Result<String, String> {
        let value = self.only(locator).await?.prop("value").await.map_err(text_of)?;
        value.ok_or_else(|| format!("{locator} is no field"))
    }

    /// Waits until a field holds `wanted`.
    pub(crate) async fn wait_value(&self, locator: Locator<'_>, wanted: &str) {
        self.wait(&format!("{locator} holds \"{wanted}\""), async || {
            let value = self.value(locator).await?;
            if value == wanted { Ok(()) } else { Err(format!("it holds \"{value}\"")) }
        })
        .await;
    }

    /// Waits until no element fits.
    pub(crate) async fn wait_none(&self, locator: Locator<'_>) {
        self.wait(&format!("{locator} is gone"), async || match self.all(locator).await?.len() {
            0 => Ok(()),
            count => Err(format!("there are {count} of it")),
        })
        .await;
    }

    /// Waits until the visible text of an element contains `part`, and returns it.
    pub(crate) async fn wait_text(&self, locator: Locator<'_>, part: &str) -> String {
        self.wait(&format!("{locator} says \"{part}\""), async || {
            let text = self.only(locator).await?.text().await.map_err(text_of)?;
            if text.contains(part) { Ok(text) } else { Err(format!("it says \"{text}\"")) }
        })
        .await
    }

    /// Runs the body of a function in the page and returns its result.
    pub(crate) async fn run(&self, script: &str) -> Value {
        self.client.execute(script, Vec::new()).await.expect("the script runs")
    }

    /// Writes `NAME.png` if `TETRARCH_SCREENSHOTS` names a directory.
    pub(crate) async fn screenshot(&self, name: &str) {
        let Some(dir) = std::env::var_os(SCREENSHOTS).map(PathBuf::from) else { return };
        let picture = self.client.screenshot().await.expect("the browser draws the page");
        let file = dir.join(format!("{name}.png"));
        std::fs::create_dir_all(dir).and_then(|()| std::fs::write(&file, picture)).unwrap();
        println!("screenshot: {}", file.display());
    }

    /// Returns the errors that the console has received since the last call: of scripts, and of
    /// what the browser has blocked. Responses with an error status are not among them, since a page
    /// that asks for a missing key gets one.
    pub(crate) async fn console_errors(&self) -> Vec<String> {
        let body = json!({ "type": "browser" });
        let entries = self.command(Method::POST, "se/log".to_owned(), Some(body)).await.unwrap();
        let entries = entries.as_array().expect("the log is a list").iter();
        entries
            .filter(|entry| entry["level"] == "SEVERE" && entry["source"] != "network")
            .map(|entry| entry["message"].as_str().unwrap_or_default().to_owned())
            .collect()
    }

    // --- looking for elements -----------------------------------------------------------------

    async fn only(&self, locator: Locator<'_>) -> Result<Element, String> {
        let mut found = self.all(locator).await?;
        match (found.pop(), found.len()) {
            (Some(element), 0) => Ok(element),
            (Some(_), others) => Err(format!("there are {} of it", others + 1)),
            (None, _) => Err("it is not there".to_owned()),
        }
    }

    async fn all(&self, locator: Locator<'_>) -> Result<Vec<Element>, String> {
        let (role, label) = match locator {
            Locator::Css(selector) => {
                let found = self.client.find_all(fantoccini::Locator::Css(selector)).await;
                return found.map_err(text_of);
            }
            Locator::Role(role, label) => (role, label),
        };
        let document = self.devtools("DOM.getDocument", json!({ "depth": 0 })).await?;
        let wanted = json!({
            "nodeId": document["root"]["nodeId"], "role": role, "accessibleName": label,
        });
        let found = self.devtools("Accessibility.queryAXTree", wanted).await?;
        let mut elements = Vec::new();
        for node in found["nodes"].as_array().into_iter().flatten() {
            if node["ignored"] != true {
                elements.push(self.element(&node["backendDOMNodeId"]).await?);
            }
        }
        Ok(elements)
    }

    /// Returns an element that the accessibility tree has named.
    async fn element(&self, node: &Value) -> Result<Element, String> {
        let found = self.devtools("DOM.resolveNode", json!({ "backendNodeId": node })).await?;
        let keep = json!({
            "objectId": found["object"]["objectId"],
            "functionDeclaration": "function () { window.foundByTest = this; }",
        });
        self.devtools("Runtime.callFunctionOn", keep).await?;
        let found = self.client.execute("return window.foundByTest", Vec::new()).await;
        let found = found.map_err(text_of)?;
        let id = found[ELEMENT].as_str().ok_or_else(|| format!("{found} is no element"))?;
        Ok(Element::from_element_id(self.client.clone(), id.to_owned().into()))
    }

    /// Sends a command of the DevTools protocol.
    async fn devtools(&self, method: &str, params: Value) -> Result<Value, String> {
        let body = json!({ "cmd": method, "params": params });
        self.command(Method::POST, "goog/cdp/execute".to_owned(), Some(body)).await
    }

    async fn command(
        &self,
        method: Method,
        path: String,
        body: Option<Value>,
    ) -> Result<Value, String> {
        self.client.issue_cmd(Command { method, path, body }).await.map_err(text_of)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is the argument of map_err")]
fn text_of(error: CmdError) -> String {
    let text = error.to_string();
    // The driver appends its stack.
    text.lines().next().unwrap_or_default().to_owned()
}

/// A command of the driver that the client does not know.
#[derive(Debug)]
struct Command {
    method: Method,
    path: String,
    body: Option<Value>,
}

impl WebDriverCompatibleCommand for Command {
    fn endpoint(
        &self,
        base: &Url,
        session: Option<&str>,
    ) -> Result<Url, <Url as std::str::FromStr>::Err> {
        base.join(&format!("session/{}/{}", session.unwrap_or_default(), self.path))
    }

    fn method_and_body(&self, _url: &Url) -> (Method, Option<String>) {
        (self.method.clone(), self.body.as_ref().map(Value::to_string))
    }
}
