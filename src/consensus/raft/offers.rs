//! Makes the checkpoint smaller that another node has refused as too large for its disk.
//!
//! Why it exists: the files of a sender with a larger disk can be half garbage, and have a long history. The receiver
//! needs neither to vote again.
//!
//! Promises: the history is left out only directly after a refusal of the whole checkpoint. That takes several
//! refusals, unless a voter is missing, so that writes may be waiting for the receiver.

use parking_lot::Mutex;

use super::followers::Followers;
use super::limits::REFUSALS_WITH_HISTORY;
use super::receive;
use tetrarch_peer::PeerError;
use tetrarch_storage::Checkpoint;
use tetrarch_storage::state::State;

/// How often in a row one node has refused the checkpoint of one group as too large.
#[derive(Debug, Default)]
pub(super) struct Offers(Mutex<u32>);

impl Offers {
    /// Returns what to offer next. The whole checkpoint keeps its turn, since the disk may have been enlarged.
    pub(super) fn next(&self, checkpoint: Checkpoint, followers: &Followers) -> Checkpoint {
        let refusals = *self.0.lock();
        let has_waited = refusals >= REFUSALS_WITH_HISTORY || followers.has_unconnected_voter();
        if has_waited && refusals % 2 == 1 {
            return checkpoint.with_history_given_up();
        }
        checkpoint
    }

    /// Records how an offer has ended, and has the garbage of a refused one removed.
    pub(super) fn record(&self, state: &State, offered: &Checkpoint, error: Option<&PeerError>) {
        let mut refusals = self.0.lock();
        match error {
            None => *refusals = 0,
            Some(error) if receive::is_too_large(&error.to_string()) => {
                *refusals = refusals.wrapping_add(1);
                state.compact_for_copy(offered.group());
            }
            Some(_) => {}
        }
    }
}
