//! What both forms of `tetrarch kv watch` do in an outage: they read a token file again, and report on standard error.

use super::connection::print_warning;
use super::{CommandError, ConnectionArgs, print};
use tetrarch_client::{Client, WatchStatus};
use tetrarch_runtime::Env;

const RECOVERED: &str = "the watch follows changes again";

/// Returns a client that outlasts the rotation of its token.
pub(super) fn watch_client(connection: &ConnectionArgs, env: &Env) -> Result<Client, CommandError> {
    let client = connection.client(env)?;
    // A pipe can be read only once.
    let Some(file) = connection.credentials.token_file.as_ref().filter(|file| file.is_file())
    else {
        return Ok(client);
    };
    client.with_token_file(file).map_err(|error| CommandError::file("read", file, &error))
}

/// Prints when a watch is out of date and why, and when it is current again. It never returns.
pub(super) async fn report_outages(mut status: WatchStatus, as_json: bool) -> ! {
    let mut has_warned = false;
    while status.changed().await {
        if let Some(error) = status.error() {
            print_warning(&format!("the watch is out of date: {error}"));
            has_warned = true;
        } else if let Some(view) = status.stale_view() {
            let age = view.age.map_or_else(
                || "of unknown age".to_owned(),
                |age| format!("that is up to {:.1} s old", age.as_secs_f64()),
            );
            print_warning(&format!("the watch shows a stale view {age}"));
            has_warned = true;
        } else if has_warned && !status.is_stale() {
            match as_json {
                true => print::note(serde_json::json!({"note": RECOVERED})),
                false => print::note(RECOVERED),
            }
            has_warned = false;
        }
    }
    std::future::pending().await
}
