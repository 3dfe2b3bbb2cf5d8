//! The code by which a node recognizes a refusal that is stored in the file `identity`.
//!
//! A node stores a *refusal* when another node rejects its data directory, for example as an old copy, so that a
//! restart does not undo the rejection.
//!
//! The file has one text for a refusal, and all releases show it to the operator. The code is appended to that text.
//!
//! Promises: a code never changes, so the messages may be reworded.

/// How releases up to 0.5.0, which store no code, begin the refusal of an old copy.
const OLD_COPY_WITHOUT_CODE: &str = "the node's data directory is an old copy";

/// Why a data directory was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RefusalCode {
    /// It lacks data that its node had made durable. It may not take part.
    OldCopy,
    /// It has no cluster, and has met a member of one. It may join, but creates no cluster.
    ClusterExists,
}

impl RefusalCode {
    const ALL: [Self; 2] = [Self::OldCopy, Self::ClusterExists];

    /// Returns the code of a stored text; `None` if the text is no refusal by a peer.
    pub(super) fn of(stored: &str) -> Option<Self> {
        let code = Self::ALL.into_iter().find(|code| stored.ends_with(code.suffix()));
        code.or_else(|| stored.starts_with(OLD_COPY_WITHOUT_CODE).then_some(Self::OldCopy))
    }

    /// Returns the text to store for a reason.
    pub(super) fn append_to(self, reason: &str) -> String {
        format!("{reason}{}", self.suffix())
    }

    const fn suffix(self) -> &'static str {
        match self {
            Self::OldCopy => " [old_copy]",
            Self::ClusterExists => " [cluster_exists]",
        }
    }

    /// Returns how to undo the refusal, as the end of a message.
    pub(super) const fn advice(self) -> &'static str {
        match self {
            Self::OldCopy => {
                ". If it was a copy of the cluster that refused it, stop that copy, run `tetrarch \
                 readmit DIR`, and start the node again"
            }
            Self::ClusterExists => {
                ". This directory creates no cluster. To give up the existing cluster and create a new \
                 one, stop all its nodes, and then empty this directory or run `tetrarch readmit DIR`"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_is_found_whatever_the_wording() {
        assert_eq!(RefusalCode::of("other words [old_copy]"), Some(RefusalCode::OldCopy));
        assert_eq!(RefusalCode::of("any [cluster_exists]"), Some(RefusalCode::ClusterExists));
        for code in RefusalCode::ALL {
            assert_eq!(RefusalCode::of(&code.append_to("other words")), Some(code));
        }
        assert_eq!(RefusalCode::of("it is an incomplete recovery"), None);
    }

    #[test]
    fn old_copy_is_recognized_across_releases() {
        let released = "the node's data directory is an old copy (the node has written batch 9 in";
        assert_eq!(RefusalCode::of(released), Some(RefusalCode::OldCopy));
    }
}
