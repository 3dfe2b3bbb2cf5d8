//! Executes the final tasks of a workload, after all faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Clients, Crashed, Shared, home_node};
use crate::checker::coverage::FinalReads;
use crate::completion::OperationOutcome;
use crate::workload::{ClientId, Task};

/// How often a final task is tried, and the pause between tries.
const FINAL_TRIES: u32 = 8;
const FINAL_PAUSE: Duration = Duration::from_millis(500);

impl Clients {
    /// Runs the workload's final tasks, each thread at its own node, until each was `ok` once or
    /// has used up its tries.
    ///
    /// # Errors
    ///
    /// When a client panicked.
    pub async fn final_reads(&mut self) -> Result<FinalReads, Crashed> {
        let mut queues: BTreeMap<u64, Vec<Task>> = BTreeMap::new();
        for (thread, task) in self.shared.workload.final_tasks(self.options.concurrency) {
            queues.entry(thread).or_default().push(task);
        }
        let nodes = self.shared.api.nodes();
        let mut reads = FinalReads::default();
        let mut threads = JoinSet::new();
        for (thread, tasks) in queues {
            reads.wanted += u64::try_from(tasks.len()).unwrap_or(u64::MAX);
            let process = self.shared.new_process();
            let node = nodes.get(home_node(thread, nodes.len())).copied().unwrap_or(1);
            let shared = Arc::clone(&self.shared);
            let mut client = ClientId { thread, process };
            threads.spawn(async move {
                let mut ok = 0;
                for task in tasks {
                    ok += u64::from(shared.until_ok(&mut client, node, &task).await);
                }
                ok
            });
        }
        while let Some(done) = threads.join_next().await {
            reads.ok += done.map_err(|error| Crashed(error.to_string()))?;
        }
        Ok(reads)
    }
}

impl Shared {
    async fn until_ok(&self, client: &mut ClientId, node: u32, task: &Task) -> bool {
        for turn in 0..FINAL_TRIES {
            if turn > 0 {
                sleep(FINAL_PAUSE).await;
            }
            match self.perform(*client, node, task, true).await {
                OperationOutcome::Ok => return true,
                OperationOutcome::Fail(_) => {}
                OperationOutcome::Info(_) => client.process = self.new_process(),
            }
        }
        false
    }
}
