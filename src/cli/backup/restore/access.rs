//! The part of `tetrarch backup restore` about access: users, roles, and who can read the result.
//!
//! Promises: the command says whether the cluster is open to everybody. It writes nothing to an open cluster unless the
//! cluster of the backup is known to have been open too, or the user allows it.

use clap::Args;
use serde_json::{Value, json};

use crate::backup::failed;
use crate::other_cluster::open_target::{OpenTargetArgs, REQUIRE_TOKENS};
use crate::{CommandError, print};
use tetrarch_backup::{AccessPlan, BackupError, SavedAccess, Selection};
use tetrarch_client::Client;
use tetrarch_runtime::causes;

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct AccessArgs {
    /// Also creates the users and roles of the backup that the cluster lacks. Tokens are not in a backup.
    #[arg(long)]
    users: bool,
    /// Creates these users and roles, and restores no namespace.
    #[arg(long, conflicts_with = "users")]
    pub(super) users_only: bool,
    #[command(flatten)]
    open_target: OpenTargetArgs,
}

/// The access to the cluster of a restore, and what the restore does about it.
#[derive(Debug)]
pub(super) struct AccessRestore {
    /// Whether the cluster serves requests without a token.
    is_open: bool,
    /// Whether the cluster of the backup required tokens; `None` if the backup does not say.
    was_required: Option<bool>,
    /// The number of users in the backup.
    saved_users: usize,
    /// `None` unless users are restored.
    plan: Option<AccessPlan>,
    /// What the plan is made from.
    wanted: Option<(SavedAccess, Selection)>,
}

impl AccessRestore {
    /// Looks at the cluster, and fails if protected data would become readable. Writes nothing. `sources` has the
    /// access in each backup that the restore uses, the lead first.
    pub(super) async fn prepare(
        args: AccessArgs,
        sources: &[Option<&SavedAccess>],
        selection: &Selection,
        client: &Client,
    ) -> Result<Self, CommandError> {
        let saved = sources.first().copied().flatten();
        let wants_users = args.users || args.users_only;
        let present = match SavedAccess::read(client).await {
            // The administrator of a namespace may restore it, and may not list users.
            Err(BackupError::Cluster { source, .. })
                if source.code() == Some("forbidden") && !wants_users =>
            {
                SavedAccess { required: true, ..SavedAccess::default() }
            }
            read => read.map_err(failed)?,
        };
        let plan = match (wants_users, saved) {
            (false, _) => None,
            (true, Some(saved)) => Some(
                AccessPlan::new(saved, &present, selection)
                    .map_err(|error| CommandError::failed(causes(&error)))?,
            ),
            (true, None) => {
                return Err(CommandError::failed(
                    "the backup has no users and roles, since an older release created it: restore it \
                     without --users, and create them with `tetrarch auth`"
                        .to_owned(),
                ));
            }
        };
        let restore = Self {
            is_open: !present.required,
            was_required: was_required(sources),
            saved_users: saved.map_or(0, |saved| saved.users.len()),
            plan,
            wanted: saved.filter(|_| wants_users).map(|saved| (saved.clone(), selection.clone())),
        };
        if restore.is_open && restore.was_required != Some(false) && !args.users_only {
            let source = match restore.was_required {
                Some(_) => "the cluster of the backup required tokens",
                None => "the backup is too old to say whether its cluster required tokens",
            };
            args.open_target.permit(
                &format!("{source}, and this cluster is open to everybody"),
                &format!(
                    "{REQUIRE_TOKENS}, and run the command again with --token-file admin.token"
                ),
            )?;
        }
        Ok(restore)
    }

    /// Creates the users and roles, if the command asks for them. Call it after the namespaces are restored: a
    /// restore that is refused must give nobody a right.
    pub(super) async fn finish(&mut self, client: &Client) -> Result<(), CommandError> {
        if let Some((saved, selection)) = &self.wanted {
            // The first plan would replace the users and roles that were created during the restore.
            let present = SavedAccess::read(client).await.map_err(|error| missing(&error))?;
            let plan = AccessPlan::new(saved, &present, selection);
            let plan = self.plan.insert(plan.map_err(|error| missing(&error))?);
            plan.apply(client).await.map_err(|error| missing(&error))?;
            for left in &plan.left_out {
                let (kind, name, reason) = (left.kind, &left.name, &left.reason);
                print::note(format!("warning: {kind} {name} is not restored: {reason}"));
            }
        }
        // A restore can take hours. If the cluster does not answer, the earlier answer is the best one.
        if let Ok(present) = client.auth_self().await {
            self.is_open = present.user.is_none();
        }
        Ok(())
    }

    /// Creates the users and roles of the backup with this id, and prints that as the command's only result.
    pub(super) async fn finish_alone(
        mut self,
        client: &Client,
        id: &str,
        as_json: bool,
    ) -> Result<(), CommandError> {
        self.finish(client).await?;
        if as_json {
            print::json(&self.added_to(json!({ "id": id })));
        } else {
            self.print();
        }
        Ok(())
    }

    /// Returns who can use the cluster, and what the operator has to do.
    fn advice(&self) -> String {
        let state = match (self.is_open, self.was_required) {
            (false, _) => "the cluster requires tokens".to_owned(),
            (true, Some(true)) => format!(
                "the cluster is OPEN TO EVERYBODY, although that of the backup required tokens: {REQUIRE_TOKENS}"
            ),
            (true, Some(false)) => format!(
                "the cluster is open to everybody, as that of the backup was; to protect it, {REQUIRE_TOKENS}"
            ),
            (true, None) => format!(
                "the cluster is open to everybody, and the backup does not say whether its cluster was; \
                 to protect it, {REQUIRE_TOKENS}"
            ),
        };
        let users = match (&self.plan, self.saved_users) {
            (Some(_), _) => {
                ". Users are as of the backup, without tokens: delete those who have left, because \
                 their certificates may be valid (`tetrarch auth show`), and run `tetrarch auth \
                 create-token USER` for the others"
            }
            (None, 0) => "",
            (None, _) => {
                ". The users and roles of the backup were not restored: to create those that are \
                 missing, run the command again with --users-only"
            }
        };
        format!("{state}{users}")
    }

    /// Prints the result as text.
    pub(super) fn print(&self) {
        if let Some(AccessPlan { users, roles, left_out }) = &self.plan {
            let (users, roles, left_out) = (users.len(), roles.len(), left_out.len());
            print::line(format!("{users} users and {roles} roles created, {left_out} left out"));
        }
        print::line(self.advice());
    }

    /// Adds the result to a JSON object, as its member `access`.
    pub(super) fn added_to(&self, mut report: Value) -> Value {
        let plan = self.plan.as_ref().map(|AccessPlan { users, roles, left_out }| {
            let users: Vec<_> = users.iter().map(|user| &user.user).collect();
            let roles: Vec<_> = roles.iter().map(|role| &role.role).collect();
            json!({ "users": users, "roles": roles, "left_out": left_out })
        });
        let access = json!({
            "open": self.is_open, "backup_required_tokens": self.was_required, "restored": plan,
            "advice": self.advice(),
        });
        if let Some(members) = report.as_object_mut() {
            members.insert("access".to_owned(), access);
        }
        report
    }
}

/// Returns whether the cluster required tokens at the time of any of these backups; `None` if they do not say.
fn was_required(sources: &[Option<&SavedAccess>]) -> Option<bool> {
    if sources.iter().flatten().any(|saved| saved.required) {
        return Some(true);
    }
    sources.iter().all(Option::is_some).then_some(false)
}

/// Returns the error of a command that has restored its namespaces, but not all users and roles.
fn missing(error: &(dyn std::error::Error + 'static)) -> CommandError {
    CommandError::failed(format!(
        "{}; only users and roles are missing: run the command again with --users-only instead of --users",
        causes(error)
    ))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;
    use tetrarch_client::ClientOptions;
    use tetrarch_runtime::Env;
    use tetrarch_wire::{AuthUser, AuthView};

    /// Returns a client of a server that has these users, and refuses every other request.
    #[expect(clippy::disallowed_methods, reason = "a blocking test server on a real socket")]
    fn cluster_with(users: Vec<AuthUser>) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoints = vec![format!("http://{}", listener.local_addr().unwrap())];
        let view = json!(AuthView { required: true, users, ..AuthView::default() }).to_string();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let is_list = head.first().is_some_and(|line| line.starts_with("GET /v1/auth "));
                let (status, body) = if is_list { (200, &*view) } else { (400, "") };
                let length = body.len();
                let head =
                    format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}");
                drop(write!(&stream, "{head}\r\n\r\n{body}"));
            }
        });
        let options = ClientOptions { endpoints, timeout: Duration::from_secs(30), pinned: true };
        Client::new(options, &Env::system()).unwrap()
    }

    #[test]
    fn source_is_open_only_if_each_backup_says_so() {
        let open = SavedAccess::default();
        let protected = SavedAccess { required: true, ..SavedAccess::default() };
        assert_eq!(was_required(&[Some(&open), Some(&open)]), Some(false));
        assert_eq!(was_required(&[Some(&open), Some(&protected)]), Some(true));
        assert_eq!(was_required(&[Some(&open), None]), None);
    }

    #[tokio::test]
    async fn a_user_who_was_created_during_the_restore_keeps_the_roles() {
        let ann = |role: &str| AuthUser { user: "ann".to_owned(), roles: vec![role.to_owned()] };
        let saved =
            SavedAccess { required: true, users: vec![ann("admin")], ..SavedAccess::default() };
        let (before, after) = (cluster_with(Vec::new()), cluster_with(vec![ann("reader")]));
        let open_target = OpenTargetArgs::default();
        let args = AccessArgs { users: true, users_only: false, open_target };
        let (sources, all) = ([Some(&saved)], Selection::new());
        let mut restore = AccessRestore::prepare(args, &sources, &all, &before).await.unwrap();
        assert_eq!(restore.plan.as_ref().unwrap().users, saved.users);
        restore.finish(&after).await.unwrap();
        let plan = restore.plan.unwrap();
        assert!(plan.users.is_empty());
        assert_eq!(plan.left_out.iter().map(|left| &*left.name).collect::<Vec<_>>(), ["ann"]);
    }
}
