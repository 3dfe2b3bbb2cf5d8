//! Runs `placement/` scripts: one catalog of today's format, or else of format 1.
//!
//! Every command goes through its bytes, and so does the catalog after it; what the catalog must keep
//! is checked each time.
//!
//! * `found NODE... groups=N replicas=N [cluster=N]`, `add NODE`, `address NODE HOST:PORT`: a node is
//!   written `ID` or `ID@DIRECTORY`, its directory being its id where none is named
//! * `replace OLD NEW`, `removed NODE`: the start and the end of a replacement
//! * `begin GROUP [add=N] [remove=N]`, `count GROUP NODE index=N`, `cancel GROUP`,
//!   `finish GROUP [add=N] [remove=N] [cancelled=true]`: a change of a group's replicas
//! * for format 1: `moved GROUP FROM TO`; `plan`: the next move; `follow [COUNT]`: does the next moves, all of
//!   them without a count
//! * `transfers GROUP:TO:FACTS... in_flight=N`: which of the groups led here are handed back; facts are
//!   `m` (matched), `c` (connected) and the milliseconds for which the target was fit
//! * `slot KEY... [ns=N] [layout=ordered]`: slots and groups of keys
//! * `create NAME [layout=ordered] [mode=eventual] [quota=N] [history=MS] [key=N] [value=N]`,
//!   `change NAME [if=EPOCH] [quota=N|none] [history=MS] [key=N value=N]`, `delete NAME`, `purged ID`
//! * `nodes`, `groups`, `namespaces`: the catalog

use std::fmt::Write as _;

use goldenscript::{ArgumentConsumer, Context, Runner};
use tetrarch::model::{ClusterId, GroupId, Incarnation, NamespaceId, NodeId};
use tetrarch::placement::{
    CATALOG_FORMAT, Catalog, CatalogCommand, CatalogReply, Layout, MisplacedLeader, Mode,
    NamespaceLimits, NodeState, PlacementCommand, ReplicaChange, Topology, TransferLimits, slot_of,
    transfers,
};

use super::{ScriptError, named, next, optional, positionals};

#[derive(Debug, Default)]
pub(crate) struct CatalogRunner {
    catalog: Catalog,
    /// Whether the cluster is founded as by release 0.1.0.
    is_format_1: bool,
}

/// The move of one replica from a replaced node to its replacement, in format 1.
struct ReplicaMove {
    group: GroupId,
    from: NodeId,
    to: NodeId,
}

const LIMITS: TransferLimits = TransferLimits { stable_ms: 3000, in_flight_max: 2 };

impl CatalogRunner {
    /// Creates a runner that replays a log of release 0.1.0.
    pub(crate) fn in_format_1() -> Self {
        Self { is_format_1: true, ..Self::default() }
    }

    fn found(&self, args: &mut ArgumentConsumer<'_>) -> Result<CatalogCommand, ScriptError> {
        let groups = named(args, "groups")?;
        let replicas = named(args, "replicas")?;
        let cluster = ClusterId(optional(args, "cluster")?.unwrap_or(1));
        let nodes = positionals(args).map(node).collect::<Result<_, _>>()?;
        Ok(if self.is_format_1 {
            CatalogCommand::Found { cluster, nodes, groups, replicas }
        } else {
            CatalogCommand::FoundInFormat {
                format: CATALOG_FORMAT,
                cluster,
                nodes,
                groups,
                replicas,
            }
        })
    }

    /// Returns the move that release 0.1.0 has made next.
    fn next_move(&self) -> Option<ReplicaMove> {
        for (&group, entry) in &self.catalog.groups {
            for &from in &entry.replicas {
                if let NodeState::Replaced { by: to } = self.catalog.nodes.get(&from)?.state {
                    return Some(ReplicaMove { group, from, to });
                }
            }
        }
        None
    }

    fn propose(&mut self, command: &CatalogCommand) -> Result<String, ScriptError> {
        let command = CatalogCommand::decode(&command.encode())?;
        let reply = self.catalog.apply(&command);
        self.catalog.check()?;
        self.catalog = Catalog::decode(&self.catalog.encode())?;
        match CatalogReply::decode(&reply.encode())? {
            CatalogReply::Done { epoch } | CatalogReply::Namespace { epoch, .. } => {
                Ok(format!("done, epoch {epoch}\n"))
            }
            CatalogReply::Refused { code, reason } => Ok(format!("refused, {code:?}: {reason}\n")),
        }
    }

    fn follow(&mut self, count: Option<usize>) -> Result<String, ScriptError> {
        let mut trace = String::new();
        for _ in 0..count.unwrap_or(usize::MAX) {
            let Some(ReplicaMove { group, from, to }) = self.next_move() else { break };
            let reply = self.propose(&CatalogCommand::Moved { group, from, to })?;
            write!(trace, "group {group}: {from} -> {to}: {reply}")?;
        }
        Ok(trace)
    }

    fn plan(&self) -> String {
        self.next_move().map_or_else(
            || "nothing moves\n".to_owned(),
            |ReplicaMove { group, from, to }| format!("group {group}: {from} -> {to}\n"),
        )
    }

    fn slots(&self, args: &mut ArgumentConsumer<'_>) -> Result<String, ScriptError> {
        let namespace = NamespaceId(optional(args, "ns")?.unwrap_or(1));
        let layout = layout(args)?;
        let mut trace = String::new();
        for key in positionals(args) {
            let slot = slot_of(namespace, layout, key.as_bytes());
            let group = self.catalog.group_of(slot).map_or("none".to_owned(), |g| g.to_string());
            writeln!(trace, "{:?} slot {} group {group}", key, slot.get())?;
        }
        Ok(trace)
    }

    fn nodes(&self) -> Result<String, ScriptError> {
        let mut trace = String::new();
        for (node, entry) in &self.catalog.nodes {
            let led = self.catalog.groups.values().filter(|group| group.preferred == *node).count();
            let held = self.catalog.groups_on(*node).count();
            writeln!(
                trace,
                "{node} at {} {:?}: holds {held}, prefers to lead {led}",
                entry.address, entry.state
            )?;
        }
        Ok(trace)
    }

    fn groups(&self) -> Result<String, ScriptError> {
        let mut trace = String::new();
        for (group, entry) in &self.catalog.groups {
            let ids = |nodes: &[NodeId]| -> String {
                nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
            };
            let slots: Vec<_> = entry
                .ranges
                .iter()
                .map(|range| format!(" slots {}..{}", range.first.get(), range.last.get()))
                .collect();
            writeln!(
                trace,
                "{group}: replicas {} preferred {} founders {}{}",
                ids(&entry.replicas),
                entry.preferred,
                ids(&entry.founders),
                slots.concat(),
            )?;
        }
        Ok(trace)
    }
}

impl CatalogRunner {
    fn namespaces(&self) -> Result<String, ScriptError> {
        let mut trace = String::new();
        for (name, entry) in &self.catalog.namespaces {
            let NamespaceLimits { key_bytes_max: key, value_bytes_max: value } = entry.limits;
            let quota = entry.quota.map_or("none".to_owned(), |quota| quota.to_string());
            writeln!(
                trace,
                "{name}: id {} {:?} {:?} key {key} value {value} quota {quota} history {} since {}",
                entry.id, entry.mode, entry.layout, entry.history_ms, entry.epoch
            )?;
        }
        for (id, epoch) in &self.catalog.deleted_namespaces {
            writeln!(trace, "deleted: id {id} since {epoch}")?;
        }
        Ok(trace)
    }
}

impl Runner for CatalogRunner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &Self::Command, _context: &Context) -> Result<String, ScriptError> {
        let mut args = command.consume_args();
        let proposal = match command.name.as_str() {
            "found" => self.found(&mut args)?,
            "begin" | "count" | "cancel" | "finish" | "removed" => {
                CatalogCommand::Placement(placement(&command.name, &mut args)?)
            }
            "add" => {
                let (node, address, incarnation) = node(&next::<String>(&mut args, "a node")?)?;
                CatalogCommand::AddNode { node, address, incarnation }
            }
            "address" => {
                let (node, _, incarnation) = node(&next::<String>(&mut args, "a node")?)?;
                let address = next(&mut args, "an address")?;
                CatalogCommand::SetAddress { node, incarnation, address }
            }
            "replace" => CatalogCommand::Replace {
                old: NodeId(next(&mut args, "a node")?),
                new: NodeId(next(&mut args, "a node")?),
            },
            "moved" => CatalogCommand::Moved {
                group: GroupId(next(&mut args, "a group")?),
                from: NodeId(next(&mut args, "a node")?),
                to: NodeId(next(&mut args, "a node")?),
            },
            "create" => create(&mut args)?,
            "change" => change(&mut args)?,
            "delete" => CatalogCommand::DeleteNamespace { name: next(&mut args, "a name")? },
            "purged" => {
                CatalogCommand::Purged { namespace: NamespaceId(next(&mut args, "an id")?) }
            }
            "plan" => return Ok(self.plan()),
            "follow" => {
                let count = args.next_pos().map(str::parse).transpose()?;
                return self.follow(count);
            }
            "transfers" => return handed_back(&mut args),
            "slot" => return self.slots(&mut args),
            "nodes" => return self.nodes(),
            "groups" => return self.groups(),
            "namespaces" => return self.namespaces(),
            other => return Err(format!("there is no command {other}").into()),
        };
        args.reject_next()?;
        self.propose(&proposal)
    }
}

fn placement(name: &str, args: &mut ArgumentConsumer<'_>) -> Result<PlacementCommand, ScriptError> {
    if name == "removed" {
        return Ok(PlacementCommand::FinishRemoval { node: NodeId(next(args, "a node")?) });
    }
    let change = ReplicaChange {
        add: optional(args, "add")?.map(NodeId),
        remove: optional(args, "remove")?.map(NodeId),
        is_cancelled: optional(args, "cancelled")?.unwrap_or(false),
    };
    let group = GroupId(next(args, "a group")?);
    Ok(match name {
        "begin" => PlacementCommand::PlanChange { group, change },
        "cancel" => PlacementCommand::CancelChange { group },
        "finish" => PlacementCommand::FinishChange { group, change },
        _ => {
            let index = named(args, "index")?;
            PlacementCommand::CountReplica { group, node: NodeId(next(args, "a node")?), index }
        }
    })
}

fn node(text: &str) -> Result<(NodeId, String, Incarnation), ScriptError> {
    let (id, directory) = text.split_once('@').unwrap_or((text, text));
    Ok((NodeId(id.parse()?), format!("node{id}:7101"), Incarnation(directory.parse()?)))
}

fn layout(args: &mut ArgumentConsumer<'_>) -> Result<Layout, ScriptError> {
    match args.take_key("layout") {
        None | Some("spread") => Ok(Layout::Spread),
        Some("ordered") => Ok(Layout::Ordered),
        Some(other) => Err(format!("there is no layout {other}").into()),
    }
}

fn create(args: &mut ArgumentConsumer<'_>) -> Result<CatalogCommand, ScriptError> {
    let usual = NamespaceLimits::default();
    let mode = match args.take_key("mode") {
        None | Some("linearizable") => Mode::Linearizable,
        Some("eventual") => Mode::Eventual,
        Some(other) => return Err(format!("there is no mode {other}").into()),
    };
    Ok(CatalogCommand::CreateNamespace {
        mode,
        layout: layout(args)?,
        limits: NamespaceLimits {
            key_bytes_max: optional(args, "key")?.unwrap_or(usual.key_bytes_max),
            value_bytes_max: optional(args, "value")?.unwrap_or(usual.value_bytes_max),
        },
        quota: optional(args, "quota")?,
        history_ms: optional(args, "history")?.unwrap_or(300_000),
        data_type: None,
        topology: Topology::Mesh,
        name: next(args, "a name")?,
    })
}

fn change(args: &mut ArgumentConsumer<'_>) -> Result<CatalogCommand, ScriptError> {
    let quota = match args.take_key("quota") {
        None => None,
        Some("none") => Some(None),
        Some(bytes) => Some(Some(bytes.parse()?)),
    };
    Ok(CatalogCommand::ChangeNamespace {
        if_epoch: optional(args, "if")?,
        key_bytes_max: optional(args, "key")?,
        value_bytes_max: optional(args, "value")?,
        quota,
        history_ms: optional(args, "history")?,
        topology: None,
        name: next(args, "a name")?,
    })
}

fn handed_back(args: &mut ArgumentConsumer<'_>) -> Result<String, ScriptError> {
    let in_flight = named(args, "in_flight")?;
    let led = positionals(args).map(led).collect::<Result<Vec<_>, _>>()?;
    let mut trace = String::new();
    for (group, to) in transfers(&led, in_flight, &LIMITS) {
        writeln!(trace, "group {group} -> {to}")?;
    }
    Ok(if trace.is_empty() { "none\n".to_owned() } else { trace })
}

fn led(text: &str) -> Result<MisplacedLeader, ScriptError> {
    let mut parts = text.split(':');
    let mut part = || parts.next().ok_or("written GROUP:TO:FACTS");
    let (group, preferred, facts) = (part()?, part()?, part()?);
    Ok(MisplacedLeader {
        group: GroupId(group.parse()?),
        preferred: NodeId(preferred.parse()?),
        target_matched: facts.contains('m'),
        target_connected: facts.contains('c'),
        target_stable_ms: facts.trim_matches(['m', 'c']).parse()?,
    })
}
