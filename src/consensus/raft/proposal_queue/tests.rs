//! Tests which commands are admitted.

use super::*;
use crate::testing::{test_env, test_node};
use tetrarch_model::NodeId;

#[tokio::test(start_paused = true)]
async fn command_that_does_not_fit_into_the_log_is_refused() {
    let (config, _server) = test_node(&tetrarch_peer::MemoryNetwork::new(1), NodeId(1), test_env());
    let log = &config.log;
    let admit = |bytes| admit(log, &config.state, DiskPressure::None, &vec![0; bytes].into());
    let max = log.entry_bytes_max() - limits::ENTRY_HEAD_BYTES_MAX;
    assert_eq!(admit(max), Ok(()));
    assert_eq!(admit(max + 1), Err(ProposeError::TooLarge { bytes: max + 1, max }));
}
