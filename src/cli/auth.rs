//! `tetrarch auth`: who may do what.
//!
//! Promises: a token is written to standard output, or to a new file, by the command that creates it,
//! and to no other place. The command chooses the token, so that it can be repeated when its response
//! is lost. `require` writes its token before it sends the request, so no failure and no signal leaves
//! a cluster that requires a token which its administrator lacks.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use comfy_table::Table;
use serde_json::json;

use super::namespaces::ClusterArgs;
use super::{CommandError, confirm, print};
use tetrarch_client::{Client, ClientError};
use tetrarch_placement::{BuiltInRole, token_hash};
use tetrarch_runtime::durable_files::sync_parent;
use tetrarch_runtime::{Env, random_token};
use tetrarch_wire::{
    AuthRule, AuthView, Outcome, RoleChange, TokenCreated, TokenRequest, UserChange,
    ZERO_TTL_WARNING, name_warning,
};

/// The rights, in the order of the documentation.
const RIGHTS: [&str; 6] = ["read", "write", "delete", "watch", "lock", "admin"];

#[derive(Debug, Subcommand)]
pub(super) enum AuthCommand {
    /// Requires a token for every request from now on, and prints that of an administrator.
    Require {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The administrator, who is created if there is no such user.
        #[arg(long, default_value = "admin")]
        user: String,
        #[command(flatten)]
        out: TokenOut,
    },
    /// Serves requests without a token again; users, roles and tokens stay.
    Open {
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Lists users, roles and tokens.
    Show {
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Shows the user of the token in use, and what the user may do.
    Whoami {
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Creates a role, or replaces its rules.
    SetRole(SetRoleArgs),
    /// Deletes a role that no user has.
    DeleteRole {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The role.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        role: String,
    },
    /// Creates a user, or replaces the user's roles.
    SetUser {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// A role of the user; `admin`, `backup` and `monitor` are built in. Can be repeated.
        #[arg(long = "role", required_unless_present = "no_roles")]
        roles: Vec<String>,
        /// Leaves the user without any permission.
        #[arg(long, conflicts_with = "roles")]
        no_roles: bool,
        /// The user.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        user: String,
    },
    /// Deletes a user, and revokes the user's tokens.
    DeleteUser {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The user.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        user: String,
    },
    /// Creates a token and prints it.
    CreateToken {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// How long it is valid, such as `720h` [default: until it is revoked].
        #[arg(long)]
        ttl: Option<String>,
        /// What it is for.
        #[arg(long)]
        label: Option<String>,
        #[command(flatten)]
        out: TokenOut,
        /// The user whom it authenticates.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        user: String,
    },
    /// Revokes a token.
    RevokeToken {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Its id, as `show` lists it, or the token itself.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
    },
}

/// Where a new token goes.
#[derive(Debug, Args)]
pub(super) struct TokenOut {
    /// Writes the token to this new file, which only you can read, instead of printing it.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct SetRoleArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// NAMESPACE[/PREFIX]:PERMISSION,…, such as `orders/eu/:read,write` or `team-*:all`; the permissions are
    /// read, write, delete, watch, lock and admin. Can be repeated.
    #[arg(long = "rule", required = true, value_parser = rule)]
    rules: Vec<AuthRule>,
    /// The role.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    role: String,
}

/// Parses a rule. The prefix may have colons and slashes.
fn rule(text: &str) -> Result<AuthRule, String> {
    let form = "write NAMESPACE:PERMISSION,… or NAMESPACE/PREFIX:PERMISSION,…";
    let (keys, rights) = text.rsplit_once(':').ok_or(form)?;
    let (namespace, prefix) = match keys.split_once('/') {
        Some((namespace, prefix)) => (namespace, Some(prefix).filter(|prefix| !prefix.is_empty())),
        None => (keys, None),
    };
    if namespace.is_empty() {
        return Err(form.to_owned());
    }
    let rights: Vec<String> = match rights {
        "all" => RIGHTS.map(str::to_owned).into(),
        some => some.split(',').map(|right| right.trim().to_owned()).collect(),
    };
    if let Some(unknown) = rights.iter().find(|right| !RIGHTS.contains(&right.as_str())) {
        return Err(format!(
            "there is no permission {unknown:?}; known: all, {}",
            RIGHTS.join(", ")
        ));
    }
    let (namespace, prefix) = (namespace.to_owned(), prefix.map(str::to_owned));
    Ok(AuthRule { namespace, prefix, prefix64: None, rights })
}

fn rule_text(rule: &AuthRule) -> String {
    let prefix = match (&rule.prefix, &rule.prefix64) {
        (Some(prefix), _) => format!("/{prefix}"),
        (None, Some(encoded)) => format!("/base64:{encoded}"),
        (None, None) => String::new(),
    };
    let rights = match rule.rights.len() {
        0 => "none",
        count if count == RIGHTS.len() => "all",
        _ => &rule.rights.join(","),
    };
    format!("{}{prefix}:{rights}", rule.namespace)
}

pub(super) async fn run(command: AuthCommand, env: &Env) -> Result<(), CommandError> {
    let write = |error: ClientError| CommandError::write(&error);
    let read = |error: ClientError| CommandError::read(&error);
    match command {
        AuthCommand::Require { cluster, user, out } => require(&cluster, user, &out, env).await?,
        AuthCommand::Open { cluster } => {
            confirm::ask("this lets everybody who reaches the cluster read and change all data")?;
            let reply = cluster.connection.client(env)?.open_auth().await.map_err(write)?;
            done(&cluster, reply.epoch, "no request needs a token now");
        }
        AuthCommand::Show { cluster } => {
            let view = cluster.connection.client(env)?.auth().await.map_err(read)?;
            if cluster.json {
                print::json(&json!(view));
            } else {
                show(&view);
            }
        }
        AuthCommand::Whoami { cluster } => whoami(&cluster, env).await?,
        AuthCommand::SetRole(SetRoleArgs { cluster, rules, role }) => {
            let client: Client = cluster.connection.client(env)?;
            let change = RoleChange { rules };
            let reply = client.put_role(in_path(&role)?, &change).await.map_err(write)?;
            warn(change.warnings());
            warn(BuiltInRole::named(&role).map(|_| "this replaces the built-in role of that name"));
            done(&cluster, reply.epoch, &format!("role {role} is set"));
        }
        AuthCommand::DeleteRole { cluster, role } => {
            let client = cluster.connection.client(env)?;
            let reply = client.delete_role(in_path(&role)?).await.map_err(write)?;
            done(&cluster, reply.epoch, &format!("role {role} is deleted"));
        }
        AuthCommand::SetUser { cluster, roles, user, .. } => {
            let client = cluster.connection.client(env)?;
            let change = UserChange { roles };
            let reply = client.put_user(in_path(&user)?, &change).await.map_err(write)?;
            done(&cluster, reply.epoch, &format!("user {user} is set"));
        }
        AuthCommand::DeleteUser { cluster, user } => {
            confirm::ask(&format!("this deletes the user {user}, and revokes the user's tokens"))?;
            let client = cluster.connection.client(env)?;
            let reply = client.delete_user(in_path(&user)?).await.map_err(write)?;
            done(&cluster, reply.epoch, &format!("user {user} is deleted"));
        }
        AuthCommand::CreateToken { cluster, ttl, label, out, user } => {
            let request = TokenRequest { user, label, ttl, token: Some(token()?) };
            let client = cluster.connection.client(env)?;
            let file = out.open(&request)?;
            hand_over(client.create_token(&request).await, &request, file, cluster.json)?;
            warn(request.ttl.filter(|ttl| is_zero(ttl)).map(|_| ZERO_TTL_WARNING));
        }
        AuthCommand::RevokeToken { cluster, id } => revoke(&cluster, &token_id(&id), env).await?,
    }
    Ok(())
}

/// Returns the name of a user or role, unless the HTTP client would remove it from the path.
fn in_path(name: &str) -> Result<&str, CommandError> {
    match name_warning(name) {
        None => Ok(name),
        Some(_) => Err(CommandError::failed(format!(
            "the name `{name}` cannot be sent in a path; choose another one, or delete an existing one with \
             `curl --path-as-is -X DELETE`"
        ))),
    }
}

fn warn(warnings: impl IntoIterator<Item = impl std::fmt::Display>) {
    warnings.into_iter().for_each(|warning| print::note(format!("warning: {warning}")));
}

/// Returns whether a duration, as it is sent to a node, is zero.
fn is_zero(duration: &str) -> bool {
    !duration.bytes().any(|byte| matches!(byte, b'1'..=b'9'))
}

/// Returns the id of a token that is given by its id or by itself. The token must not be sent in a path.
fn token_id(given: &str) -> String {
    const SHORTEST_TOKEN: usize = 32;
    if given.len() < SHORTEST_TOKEN {
        return given.to_owned();
    }
    token_hash(given.trim().as_bytes()).id()
}

async fn revoke(cluster: &ClusterArgs, id: &str, env: &Env) -> Result<(), CommandError> {
    let client = cluster.connection.client(env)?;
    let known = client.auth().await.map_err(|error| CommandError::read(&error))?;
    let reply = client.revoke_token(id).await.map_err(|error| CommandError::write(&error))?;
    if known.tokens.iter().any(|token| token.id == id && token.label == "admin-token-file") {
        print::note(
            "a node that still has this token from its settings or its cluster secret adds it again: restart such \
             nodes with another one",
        );
    } else {
        warn(known.revocation_warning(id));
    }
    done(cluster, reply.epoch, &format!("token {id} is revoked"));
    Ok(())
}

async fn require(
    cluster: &ClusterArgs,
    user: String,
    out: &TokenOut,
    env: &Env,
) -> Result<(), CommandError> {
    let request = TokenRequest { user, token: Some(token()?), ..TokenRequest::default() };
    let client = cluster.connection.client(env)?;
    let file = out.open(&request)?;
    if file.is_none() {
        print_token(&request, None, cluster.json);
        if !print::is_complete() {
            let text = "the token cannot be printed: use --out FILE\nnothing was changed";
            return Err(CommandError::failed(text));
        }
    }
    let mut created = client.require_auth(&request).await;
    if let (Err(error), Some(token)) = (&created, &request.token)
        && error.outcome() == Outcome::Unknown
        && let Ok(known) = client.with_token(token)
        && known.auth_self().await.is_ok_and(|own| own.user.as_ref() == Some(&request.user))
    {
        // The cluster requires the token. The repetition tells whether all groups enforce that; if it
        // fails, the outcome stays unknown.
        created = known.require_auth(&request).await.or(created);
    }
    let outcome = created.as_ref().err().map(ClientError::outcome);
    let result = match file {
        Some(_) => hand_over(created, &request, file, cluster.json),
        None => created.map(drop).map_err(|error| CommandError::write(&error)),
    };
    result.map_err(|error| {
        let advice = match outcome {
            Some(Outcome::NotApplied) => "the new token is not valid",
            _ => "keep the new token: it may be the only one that works; `tetrarch auth show` with it \
                  tells whether tokens are required",
        };
        CommandError { text: format!("{}\n{advice}", error.text), ..error }
    })?;
    print::note(match &out.out {
        None => {
            "every request needs a token now: put this one into a file that only you can read, \
             and give --token-file FILE"
                .to_owned()
        }
        Some(file) => format!(
            "every request needs a token now: give --token-file {0}, or set \
             TETRARCH_TOKEN_FILE={0}",
            file.display()
        ),
    });
    Ok(())
}

async fn whoami(cluster: &ClusterArgs, env: &Env) -> Result<(), CommandError> {
    let own = cluster
        .connection
        .client(env)?
        .auth_self()
        .await
        .map_err(|error| CommandError::read(&error))?;
    if cluster.json {
        print::json(&json!(own));
        return Ok(());
    }
    match &own.user {
        Some(user) => print::line(user),
        None => print::line("anybody: the cluster requires no token"),
    }
    own.rules.iter().for_each(|rule| print::line(format!("  {}", rule_text(rule))));
    Ok(())
}

pub(super) fn token() -> Result<String, CommandError> {
    random_token().map_err(|error| {
        CommandError::failed(format!("the system gives no random numbers: {error}"))
    })
}

/// A new file that has a token.
struct TokenFile(PathBuf);

impl TokenOut {
    /// Writes the token to the file, before the cluster knows it: a token that no file can take must
    /// not be created.
    fn open(&self, request: &TokenRequest) -> Result<Option<TokenFile>, CommandError> {
        let Some(path) = &self.out else { return Ok(None) };
        let mut options = OpenOptions::new();
        let opened = options.write(true).create_new(true).mode(0o600).open(path);
        let written = opened.and_then(|mut file| {
            let written = writeln!(file, "{}", request.token.as_deref().unwrap_or_default());
            let synced = written.and_then(|()| file.sync_all()).and_then(|()| sync_parent(path));
            synced.inspect_err(|_error| remove(path))
        });
        match written {
            Ok(()) => Ok(Some(TokenFile(path.clone()))),
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
                Err(CommandError::usage(format!(
                    "{} exists, and may have a token that is in use: name a new file",
                    path.display()
                )))
            }
            Err(error) => Err(CommandError::file("written", path, &error)),
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "the file is the user's, and no simulation makes it")]
fn remove(path: &Path) {
    drop(std::fs::remove_file(path));
}

/// Prints a token, or the name of its file. Unless the cluster surely lacks the token, the user gets it
/// after a failure too: it may be the only one that works.
fn hand_over(
    created: Result<TokenCreated, ClientError>,
    request: &TokenRequest,
    file: Option<TokenFile>,
    json: bool,
) -> Result<(), CommandError> {
    let path = file.map(|TokenFile(path)| path);
    if !created.as_ref().is_err_and(|error| error.outcome() == Outcome::NotApplied) {
        print_token(request, path.as_deref(), json);
    } else if let Some(path) = &path {
        remove(path);
    }
    created.map(drop).map_err(|error| CommandError::write(&error))
}

/// Prints the token of a request, or the name of the file that has it.
fn print_token(request: &TokenRequest, file: Option<&Path>, json: bool) {
    let (user, token) = (request.user.clone(), request.token.clone().unwrap_or_default());
    let id = token_hash(token.as_bytes()).id();
    match (file, json) {
        (None, true) => print::json(&json!(TokenCreated { id, user, token })),
        (None, false) => print::line(token),
        (Some(path), true) => print::json(&json!({"id": id, "user": user, "file": path})),
        (Some(path), false) => print::line(path.display()),
    }
}

fn done(cluster: &ClusterArgs, epoch: u64, text: &str) {
    if cluster.json {
        print::json(&json!({ "epoch": epoch }));
    } else {
        print::line(text);
    }
}

fn show(view: &AuthView) {
    print::line(if view.required { "a token is required" } else { "no token is required" });
    let table = |header: &[&str], rows: Vec<Vec<String>>| {
        if rows.is_empty() {
            return;
        }
        let mut table = Table::new();
        table.load_style(comfy_table::presets::NOTHING).set_header(header).add_rows(rows);
        print::line("");
        print::lines(table);
    };
    let users = view.users.iter().map(|user| vec![user.user.clone(), user.roles.join(", ")]);
    table(&["USER", "ROLES"], users.collect());
    let rules = |rules: &[AuthRule]| rules.iter().map(rule_text).collect::<Vec<_>>().join("  ");
    let roles = view.roles.iter().map(|role| vec![role.role.clone(), rules(&role.rules)]);
    let is_in_effect = |it: &&BuiltInRole| view.roles.iter().all(|role| role.role != it.name());
    let row = |it: &BuiltInRole| vec![it.name().to_owned(), format!("{} (built in)", it.summary())];
    let built_in = BuiltInRole::ALL.iter().filter(is_in_effect).map(row);
    table(&["ROLE", "RULES"], built_in.chain(roles).collect());
    let tokens = view.tokens.iter().map(|token| {
        let expires = token.expires.clone().unwrap_or_else(|| "never".to_owned());
        let (id, created) = (token.id.clone(), token.created.clone());
        vec![id, token.user.clone(), created, expires, token.label.clone()]
    });
    table(&["TOKEN", "USER", "CREATED", "EXPIRES", "LABEL"], tokens.collect());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_in_place_of_an_id_is_replaced_by_its_id() {
        for given in ["a-token-of-at-least-32-characters", "cefafa934415"] {
            assert_eq!(token_id(given), "cefafa934415");
        }
    }

    #[test]
    fn rules_round_trip_through_text() {
        for (text, namespace, prefix) in [
            ("orders:read", "orders", None),
            ("orders/eu/:read,write", "orders", Some("eu/")),
            ("team-*/a:b:lock", "team-*", Some("a:b")),
            ("*:all", "*", None),
        ] {
            let parsed = rule(text).unwrap();
            assert_eq!((parsed.namespace.as_str(), parsed.prefix.as_deref()), (namespace, prefix));
            assert_eq!(rule_text(&parsed), text);
        }
        for text in ["orders", ":read", "orders:", "orders:fly", "/a:read"] {
            rule(text).unwrap_err();
        }
    }
}
