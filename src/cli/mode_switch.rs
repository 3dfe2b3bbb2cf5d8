//! `tetrarch ns switch`: checks, starts, shows and cancels the switch of a namespace's mode.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::import::progress;
use super::key::NameArgs;
use super::namespaces::ClusterArgs;
use super::{CommandError, confirm, print, quote};
use tetrarch_client::{Client, from_text};
use tetrarch_runtime::Env;
use tetrarch_wire::{SwitchRequest, SwitchView, Topology};

/// The polling interval while waiting for a switch.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct SwitchArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    name: NameArgs,
    /// Starts a switch to this mode, linearizable or eventual; without it, shows the state of the
    /// newest switch. Settings that are not given are those that the namespace last had in that mode.
    #[arg(long, value_name = "MODE")]
    to: Option<String>,
    /// To eventual: the CRDT of the values: lww, mv, counter, set or map.
    #[arg(long = "type", value_name = "TYPE", requires = "to")]
    data_type: Option<String>,
    /// To eventual: the links between the nodes: mesh, ring, zones, or JSON such as `{"hub":1}`.
    #[arg(long, value_parser = super::namespaces::topology, requires = "to")]
    topology: Option<Topology>,
    /// To linearizable: one order for all keys, in one group.
    #[arg(long, requires = "to")]
    ordered: bool,
    /// To linearizable: keys in all groups, although the namespace was ordered before.
    #[arg(long, requires = "to", conflicts_with = "ordered")]
    spread: bool,
    /// Keeps the latest of several concurrent values; without it such keys prevent the switch.
    #[arg(long, requires = "to")]
    latest: bool,
    /// Only lists what would block the switch; exits with 1 if anything does.
    #[arg(long, requires = "to")]
    check: bool,
    /// Cancels a switch that is not done yet.
    #[arg(long, conflicts_with = "to")]
    cancel: bool,
    /// Waits until the switch has finished.
    #[arg(long, conflicts_with_all = ["cancel", "check"])]
    wait: bool,
}

pub(super) async fn run(args: SwitchArgs, env: &Env) -> Result<(), CommandError> {
    let client = args.cluster.connection.client(env)?;
    let (name, as_json) = (args.name.get(), args.cluster.json);
    let (ordered, spread) = (args.ordered.then_some("ordered"), args.spread.then_some("spread"));
    let request = args.to.clone().map(|to| SwitchRequest {
        to,
        data_type: args.data_type.clone(),
        topology: args.topology.clone(),
        layout: ordered.or(spread).map(str::to_owned),
        siblings: args.latest.then(|| "latest".to_owned()),
        ..SwitchRequest::default()
    });
    if let (true, Some(request)) = (args.check, &request) {
        return check(&client, name, request, as_json).await;
    }
    let view = match &request {
        Some(request) => {
            confirm::ask(&format!(
                "this switches {name} to {}: writes fail meanwhile, and its past versions, ETags, locks and list of \
                 conflicts are lost",
                request.to
            ))?;
            client.begin_switch(name, request).await.map_err(|error| CommandError::write(&error))?
        }
        None if args.cancel => {
            client.cancel_switch(name).await.map_err(|error| CommandError::write(&error))?
        }
        None => client.switch(name).await.map_err(|error| CommandError::read(&error))?,
    };
    let view = if args.wait { wait(&client, view).await? } else { view };
    let stopped = args.wait && view.phase == "stopped";
    show(&view, as_json);
    if stopped {
        Err(CommandError::failed("the switch was stopped before it was done"))
    } else {
        Ok(())
    }
}

async fn check(
    client: &Client,
    name: &str,
    request: &SwitchRequest,
    as_json: bool,
) -> Result<(), CommandError> {
    let found =
        client.check_switch(name, request).await.map_err(|error| CommandError::read(&error))?;
    if as_json {
        print::json(&json!(found));
    } else {
        for obstacle in &found.named {
            let key = from_text(obstacle.key.as_deref(), obstacle.key64.as_deref());
            let key = key.map_or_else(String::new, |key| quote::key(&key));
            print::line(format!("{key}: {}", obstacle.why));
        }
        let all = if found.complete { "all" } else { "the first" };
        print::line(format!("{} of {all} {} keys prevent the switch", found.obstacles, found.keys));
    }
    match found.obstacles {
        0 => Ok(()),
        _ => Err(CommandError::failed("the switch would be refused; resolve the obstacles first")),
    }
}

async fn wait(client: &Client, mut view: SwitchView) -> Result<SwitchView, CommandError> {
    let bar = progress(view.keys);
    while !matches!(view.phase.as_str(), "done" | "stopped") {
        bar.set_position(view.copied.unwrap_or_default());
        let waits = view.waits_for.as_ref().map(|reason| format!(": {reason}"));
        bar.set_message(format!("{}{}", view.phase, waits.unwrap_or_default()));
        tokio::time::sleep(POLL_INTERVAL).await;
        view = client.switch(&view.namespace).await.map_err(|error| CommandError::read(&error))?;
    }
    bar.finish_and_clear();
    Ok(view)
}

fn show(view: &SwitchView, as_json: bool) {
    if as_json {
        return print::json(&json!(view));
    }
    let SwitchView { namespace, phase, to, data_type, copied, .. } = view;
    let kind = data_type.as_ref().map_or_else(|| to.clone(), |kind| format!("{to} {kind}"));
    let copied = copied.map_or_else(|| "?".to_owned(), |keys| keys.to_string());
    print::line(format!("{namespace} to {kind}: {phase}, {copied} keys copied"));
    for reason in view.waits_for.iter().chain(&view.reason) {
        print::line(reason);
    }
}
