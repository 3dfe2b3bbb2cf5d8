//! The programs of docs/guides/recipes.md: `cargo run --example programs -- COMMAND`.
//!
//! They need only the packages `tetrarch-client` and `tokio`.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the programs print their results")]

mod election;
mod registry;
mod transfer;

use std::env;
use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use tetrarch_client::{Client, ClientError, ClientOptions, Env};

const USAGE: &str = "the commands are `register SERVICE ADDRESS`, `lookup SERVICE`, `elect NAME` \
    and `transfer ID FROM TO AMOUNT`, where AMOUNT is 1 or more";

/// The nodes of `tetrarch dev`.
const ENDPOINTS: &str = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";

#[tokio::main]
async fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match run(&arguments).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a command.
pub(crate) async fn run(arguments: &[&str]) -> Result<(), Box<dyn Error>> {
    let client = connect()?;
    match *arguments {
        ["register", service, address] => {
            repeat(async || registry::register(&client, service, address).await).await;
        }
        ["lookup", service] => {
            for address in registry::lookup(&client, service).await? {
                println!("{address}");
            }
        }
        ["elect", name] => repeat(async || election::lead(&client, name).await).await,
        ["transfer", id, source, target, amount] => {
            let amount = amount.parse().map_err(|error| format!("{error}; {USAGE}"))?;
            let result = transfer::transfer(&client, id, source, target, amount).await;
            let advice = "a run with the same ID moves no money twice";
            println!("{}", result.map_err(|error| format!("{error}; {advice}"))?);
        }
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

fn connect() -> Result<Client, Box<dyn Error>> {
    let endpoints = env::var("TETRARCH_ENDPOINTS").unwrap_or_else(|_unset| ENDPOINTS.to_owned());
    let endpoints = endpoints.split(',').map(str::to_owned).collect();
    let options = ClientOptions { endpoints, timeout: Duration::from_secs(10), pinned: false };
    let client = Client::new(options, &Env::system())?;
    match env::var("TETRARCH_TOKEN") {
        Ok(token) if !token.is_empty() => Ok(client.with_token(&token)?),
        _ => Ok(client),
    }
}

/// Begins the work again whenever it ends.
async fn repeat(work: impl AsyncFn() -> Result<(), ClientError>) {
    loop {
        if let Err(error) = work().await {
            eprintln!("{error}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}
