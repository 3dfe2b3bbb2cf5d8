//! The beginning and the end of `tetrarch --help`, and the examples at the end of each command's `--help`.
//!
//! Promises: every command has an example, and every example parses; the tests of `syntax` check both.

use clap::builder::Styles;

pub(super) const INTRODUCTION: &str = "\
A replicated key-value store over HTTP in which every node leads part of the writes.

New here? Run `tetrarch dev`, then `tetrarch kv put hello world` in a second terminal.
Each command has examples in its --help.
Connection options such as --endpoint may come before or after the command.";

pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  failure, and a write was not applied
  2  invalid usage or settings
  3  the outcome of a write is unknown
  4  not found
  5  the write took effect, but on fewer nodes than --ack requires, or its result was not printed
  6  the inspected directory is damaged
  7  a condition of `kv txn` failed, and it has no `else` or has --exit-code
  `cluster health`: 10 for a warning, 11 for a critical problem, 12 if the health is unknown
  `lock`: the code of its command, 70 if the lock was lost, 75 if another client holds it";

/// Returns each example as a comment and a command line.
pub(super) fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    EXAMPLES.lines().zip(EXAMPLES.lines().skip(1)).step_by(2)
}

/// Returns the section of the help for a command such as `tetrarch kv get`.
pub(super) fn help(path: &str) -> String {
    let is_end = |rest: &str| rest.is_empty() || rest.starts_with(' ');
    let own = all().filter(|(_, line)| line.strip_prefix(path).is_some_and(is_end));
    let own: Vec<_> = own.map(|(comment, line)| format!("  {comment}\n  {line}")).collect();
    let style = *Styles::default().get_header();
    format!("{style}Examples:{style:#}\n{}", own.join("\n\n"))
}

const EXAMPLES: &str = r#"# Run a node from a settings file
tetrarch serve --config /etc/tetrarch/tetrarch.toml
# Check a settings file without starting the node
tetrarch serve --check --config /etc/tetrarch/tetrarch.toml
# Start three nodes on this machine
tetrarch dev
# Also serve the etcd API
tetrarch dev --etcd 2379
# Start nine nodes in three regions that are 80 ms apart
tetrarch dev --regions eu,us,ap --rtt-ms 80
# In another terminal, cut one of them off
tetrarch dev --cut-off eu
# Connect it again
tetrarch dev --heal
# Prepare three nodes with TLS, tokens and scheduled backups
tetrarch init --backup-to s3://backups/tetrarch 10.0.0.1 10.0.0.2 10.0.0.3
# Prepare a fourth node later
tetrarch init --add 10.0.0.4
# Print a value
tetrarch kv get users/ada
# Print it with its ETag and other metadata
tetrarch kv get --json users/ada
# Print all keys with a prefix, and their values
tetrarch kv get --prefix users/
# Print the value of two minutes ago
tetrarch kv get --at 2m users/ada
# List the versions of a key
tetrarch kv history users/ada
# Restore a version from `kv history`
tetrarch kv rollback --version 77 users/ada
# See what undoing the last two minutes would change
tetrarch kv rollback --prefix users/ --to 2m --dry-run
# See when a session expires
tetrarch kv ttl sessions/42
# Extend a session
tetrarch kv expire sessions/42 30m
# Make a key permanent, unless it has changed
tetrarch kv expire --if-match 3-4 sessions/42 none
# Write a key
tetrarch kv put users/ada admin
# Write a key that expires
tetrarch kv put --ttl 30m sessions/42 ada
# Compare-and-swap, with the ETag from `kv get --json`
tetrarch kv put --if-match 3-4 users/ada guest
# Delete one key
tetrarch kv delete users/ada
# Delete all keys with a prefix
tetrarch kv delete --prefix sessions/
# Increment a number atomically
tetrarch kv patch --add 1 visits
# Change one field of a JSON value
tetrarch kv patch --merge '{"theme":"dark"}' settings/ada
# Count a visit
tetrarch kv add --ns visits home 1
# Add two elements
tetrarch kv set-add --ns teams blue ada bob
# Remove one element
tetrarch kv set-remove --ns teams blue bob
# List the keys with a prefix
tetrarch kv scan users/
# List only the top level, like a directory
tetrarch kv scan --keys-only --delimiter /
# Count the keys with a prefix
tetrarch kv count users/
# Watch one key
tetrarch kv watch config/limit
# Watch whole transactions
tetrarch kv watch --units --prefix db/
# Print the existing keys with a prefix, then their changes
tetrarch kv watch --initial --prefix config/
# Run a command now, and whenever a key with a prefix has changed
tetrarch kv watch config/ -- ./reload.sh
# Run a transaction, and exit with 7 if a condition fails
tetrarch kv txn --exit-code transfer.json
# Run a transaction only if a lock is still held with a fencing token
tetrarch kv txn --if-lock report --lock-lease 80c0a403e08a1571 --lock-token 42 transfer.json
# Run a file of operations, and print only failures
tetrarch kv batch --quiet operations.ndjson
# Find the hot keys of a namespace
tetrarch kv top --ns orders --duration 30s
# Import the output of `kv export`
tetrarch kv import keys.ndjson
# Import the output of `consul kv export`
tetrarch kv import --format consul consul.json
# Save the keys with a prefix
tetrarch kv export --prefix users/ > keys.ndjson
# Check an import
tetrarch kv verify keys.ndjson
# List the namespaces
tetrarch ns list
# Show the settings of a namespace
tetrarch ns get orders
# Create a linearizable namespace with a quota
tetrarch ns create --quota 1GiB orders
# Create a multi-master namespace of CRDT counters
tetrarch ns create --mode eventual --type counter visits
# Create a namespace that is fast in the zone eu, and works while that is cut off
tetrarch ns create --home eu orders
# Do the same for the etcd API, with copies on the read replicas in two other zones
tetrarch ns create --home eu --layout etcd --read-zones us,ap patroni
# Move a home while it serves
tetrarch ns set --home us orders
# Keep an hour of history for watches
tetrarch ns set --history 1h orders
# List lost writes
tetrarch ns conflicts carts
# Check that all nodes have the same data
tetrarch ns convergence carts
# Look up a write by the receipt from `kv put --json`
tetrarch ns receipt carts ada 1-00000001-7.9
# Restore a write that `ns conflicts` lists
tetrarch ns restore carts ada 1-00000001-7.9
# Save an eventual namespace to a file
tetrarch ns export carts carts.copy
# Merge an export into a namespace
tetrarch ns import carts carts.copy
# Keep a namespace in sync with another cluster
tetrarch ns bridge carts --to http://10.1.0.1:7101
# Check whether a switch is possible
tetrarch ns switch carts --to linearizable --check
# Switch, and wait until it is done
tetrarch ns switch carts --to linearizable --wait
# Discard an interrupted restore
tetrarch ns abort-restore orders
# Delete a namespace without being asked
tetrarch ns delete --yes orders
# Create a lease with a TTL of 60 seconds
tetrarch lease grant 60
# Create a lease for a namespace with a home
tetrarch lease grant --ns orders 60
# List the leases
tetrarch lease list
# See what is attached to a lease
tetrarch lease keys 000200000000001a
# See when a lease expires
tetrarch lease get 000200000000001a
# Renew a lease once
tetrarch lease renew 000200000000001a
# Keep renewing until Ctrl-C
tetrarch lease keep-alive 000200000000001a
# Revoke a lease and delete its keys
tetrarch lease revoke 000200000000001a
# Wait up to five minutes for a lock, then run a script
tetrarch lock nightly-report --wait 5m -- ./report.sh
# See who holds it
tetrarch lock --get nightly-report
# List the locks with a prefix
tetrarch locks --prefix jobs/
# Create the one file that all nodes of a cluster need for TLS and tokens
tetrarch secret create cluster.secret
# Write admin/admin.env, which connects your shell to these nodes, and admin/ca.pem for clients
tetrarch secret credentials cluster.secret --out admin 10.0.0.1 10.0.0.2 10.0.0.3
# Create a CA in the directory certs
tetrarch cert ca certs
# Issue the certificate of node 1
tetrarch cert node 1 --host db1.example.com,10.0.0.1 certs
# Issue a client certificate for mutual TLS
tetrarch cert client ada certs --days 90
# Show the limits of a node
tetrarch limits --endpoint 10.0.0.1:7101
# Install completion for bash
tetrarch completions bash > ~/.local/share/bash-completion/completions/tetrarch
# Show nodes, groups and leaders
tetrarch cluster status
# Keep the view up to date
tetrarch cluster status --watch
# Check the cluster from a monitoring script
tetrarch cluster health --json
# Check that all replicas have the same data
tetrarch cluster verify
# Replace node 3 with node 4, which has joined
tetrarch cluster replace 3 --with 4
# Move the replicas off node 4, and remove it
tetrarch cluster remove 4
# Keep node 4 after all
tetrarch cluster cancel-removal 4
# Move leadership off node 2 before maintenance
tetrarch cluster drain 2
# Let node 2 lead again
tetrarch cluster undrain 2
# Limit all namespaces of a team together, also those that it creates later
tetrarch cluster ceiling 'team-*' 10GiB
# Check that the StatefulSet tetrarch may shrink to three pods
tetrarch cluster check-scale tetrarch 3
# Move a replica of group 2 from node 1 to node 4
tetrarch cluster move 2 --from 1 --to 4
# Explain the placement of group 2
tetrarch cluster explain 2
# Finish an upgrade once all nodes run the new release
tetrarch cluster finalize
# Set the replication factor
tetrarch cluster set --replicas 5
# Reshard to six groups
tetrarch cluster set --groups 6
# Back up to a directory
tetrarch backup create /mnt/backups
# Back up to S3, at up to 20 MiB per second
tetrarch backup create --limit 20 s3://backups/tetrarch
# Save a restore point every minute
tetrarch backup archive --every 1m s3://backups/tetrarch
# List backups and their restore points
tetrarch backup list s3://backups/tetrarch
# Check the backups that a restore would use
tetrarch backup verify s3://backups/tetrarch
# See what keeping seven backups would delete
tetrarch backup prune --keep 7 --dry-run s3://backups/tetrarch
# Restore the latest data into a new cluster
tetrarch backup restore s3://backups/tetrarch
# Point-in-time recovery of one namespace, under a new name
tetrarch backup restore --at 2026-12-24T06:15:00Z --ns orders=orders-old /mnt/backups
# Copy an etcd cluster into the namespace etcd
tetrarch etcd copy --from http://10.0.0.9:2379 etcd
# Copy the namespace back into an empty etcd
tetrarch etcd copy --to http://10.0.0.9:2379 etcd
# Check a data directory
tetrarch inspect /var/lib/tetrarch
# Extract a namespace for `kv import`
tetrarch inspect --ns orders --json /var/lib/tetrarch > orders.ndjson
# Build a new cluster from the only surviving node
tetrarch recover --from /var/lib/tetrarch --data-dir /var/lib/tetrarch-new
# Undo a refusal that a copy of the cluster has caused
tetrarch readmit /var/lib/tetrarch
# Turn on authentication, and save the administrator's token
tetrarch auth require --out admin.token
# Turn off authentication
tetrarch auth open --token-file admin.token
# List users, roles and tokens
tetrarch auth show
# See the user and permissions of a token
tetrarch auth whoami --token-file ada.token
# Allow reads and writes of the key prefix eu/ in the namespace orders
tetrarch auth set-role clerk --rule orders/eu/:read,write
# Delete a role that no user has
tetrarch auth delete-role clerk
# Create a user with a role
tetrarch auth set-user ada --role clerk
# Delete a user with all tokens
tetrarch auth delete-user ada
# Create a token that expires in 30 days
tetrarch auth create-token ada --ttl 30d --out ada.token
# Revoke a token by the id from `auth show`
tetrarch auth revoke-token 5f3a9c0e7b1d2468
# Measure a running cluster
tetrarch bench kv --connections 64 --duration 10s
# Run a YCSB workload at a fixed rate
tetrarch bench load --mode linearizable --workload ycsb-a --rate 500
# Compare the consistency modes on local clusters
tetrarch bench compare --quick --out results
# Compare with etcd on this machine
tetrarch bench peer etcd --quick --etcd /usr/bin/etcd
# Compare with etcd through the etcd API
tetrarch bench peer etcd-api --etcd /usr/bin/etcd
# Measure three sites that are 40 ms apart
tetrarch bench sites --rtt-ms 40
# Count leader elections under load
tetrarch bench elections --duration 30s
# Measure a cluster as it grows
tetrarch bench growth --quick
# Measure keys with a TTL
tetrarch bench ttl --keys 10000
# Measure clusters of several sizes
tetrarch bench scale --no-etcd
# Measure the cost of TLS and tokens
tetrarch bench security --rounds 3
# Record a minute of requests
tetrarch bench record --ns orders --duration 1m --out orders.trace
# Replay a recording in two modes
tetrarch bench replay orders.trace --modes linearizable,lww
# Write the report of an earlier run again
tetrarch bench report results"#;
