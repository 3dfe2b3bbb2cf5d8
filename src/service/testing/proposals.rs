//! Applies proposals: at once, or late, repeated and lost, and not for nodes that were killed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::machine::Group;
use super::{FakeLocalGroups, State, World};
use tetrarch_consensus::ProposeError;
use tetrarch_model::{Action, Command, GroupId, NodeId};
use tetrarch_placement::Catalog;
use tetrarch_runtime::Rng;

impl World {
    /// Delays, repeats and loses commands and their replies from now on; `None` ends that.
    pub fn disturb(&self, seed: Option<u64>) {
        self.state.lock().disturbance = seed.map(|seed| Arc::new(Rng::seeded(seed)));
    }

    /// Makes the service of a node unable to send or propose anything. A new one can take its place.
    pub fn kill(&self, node: u64) {
        let mut state = self.state.lock();
        *state.kills.entry(NodeId(node)).or_default() += 1;
        state.services.remove(&NodeId(node));
    }

    pub(super) fn life(&self, node: NodeId) -> u64 {
        self.state.lock().kills.get(&node).copied().unwrap_or(0)
    }

    /// Returns the row of each group that has one with this key.
    pub fn rows_at(&self, key: &[u8]) -> Vec<Bytes> {
        let state = self.state.lock();
        state.rows.iter().filter(|((_, at), _)| at == key).map(|(_, row)| row.clone()).collect()
    }

    /// Stores a row in a group, without a command.
    pub fn put_row(&self, group: GroupId, key: Bytes, row: Bytes) {
        self.state.lock().rows.insert((group, key), row);
    }
}

impl FakeLocalGroups {
    /// Applies the command at once.
    pub(super) fn propose_now(
        &self,
        group: GroupId,
        command: &Bytes,
    ) -> Result<(Bytes, u64), ProposeError> {
        if !self.hosts {
            return Err(ProposeError::NotHere);
        }
        self.leads().map_err(|leader| ProposeError::NotLeader { leader })?;
        self.commit(group, command)
    }

    /// Applies a command that a leader has accepted.
    fn commit(&self, group: GroupId, command: &Bytes) -> Result<(Bytes, u64), ProposeError> {
        let mut state = self.world.state.lock();
        if state.silent == Some(group) {
            return Err(ProposeError::Overloaded);
        }
        if let Some(error) = state.refuse_next.pop() {
            return Err(error);
        }
        state.proposals += 1;
        state.index += 1;
        let index = state.index;
        let command = Command::decode(command).unwrap();
        // Without a catalog there is no node from which one could be requested.
        let known = self.world.catalog.borrow().clone();
        let mut catalog = known.as_deref().cloned().unwrap_or_else(Catalog::unfounded);
        let State { rows, history, .. } = &mut *state;
        let reply = Group { rows, history, id: group, index }.apply(&command, &mut catalog);
        if known.is_some_and(|known| known.epoch != catalog.epoch) {
            self.world.catalog.send_replace(Some(Arc::new(catalog)));
        }
        drop(state);
        self.world.newest.send_replace(index);
        self.world.applied.send_modify(|times| *times += 1);
        {
            let mut state = self.world.state.lock();
            if state.lose_next > 0 {
                state.lose_next -= 1;
                return Err(ProposeError::Unknown { reason: "the leader was deposed".into() });
            }
        }
        Ok((reply.encode(), index))
    }

    /// Proposes a command, which may take effect long after its caller has gone.
    #[allow(clippy::disallowed_methods, reason = "the log outlives the node that proposed")]
    pub(super) async fn propose_disturbed(
        &self,
        rng: &Rng,
        group: GroupId,
        command: Bytes,
    ) -> Result<(Bytes, u64), ProposeError> {
        self.leads().map_err(|leader| ProposeError::NotLeader { leader })?;
        let commit_after = |ms| {
            let (groups, command) = (self.clone(), command.clone());
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                groups.commit(group, &command)
            })
        };
        let decoded = Command::decode(&command).unwrap();
        let action = decoded.request().map(|request| &request.action);
        let prepares = matches!(action, Some(Action::Batch(_, asked)) if asked.decide.is_none());
        if (prepares || matches!(action, None | Some(Action::Prepare(..)))) && rng.below(4) == 0 {
            drop(commit_after(rng.below(300)));
        }
        let unknown = Err(ProposeError::Unknown { reason: "the leader was deposed".into() });
        match rng.below(40) {
            0 => unknown,
            1 | 2 => {
                drop(commit_after(rng.below(1_500)));
                unknown
            }
            3 | 4 => commit_after(rng.below(1_500)).await.unwrap(),
            _ => commit_after(rng.below(20)).await.unwrap(),
        }
    }
}
