//! The part of `tetrarch backup restore` about homes: their zones, and those that no backup has.
//!
//! A *home* is a namespace with a Raft group of its own, whose voters are in one zone. A backup goes on without a home
//! that is down.

use clap::Args;

use crate::CommandError;
use crate::backup::failed;
use tetrarch_backup::{Choice, HomePlacement, Selection};

#[derive(Clone, Debug, Args)]
pub(super) struct HomeArgs {
    /// Puts the homes into this zone [default: the zone that each had]. Namespaces that --ns names get a home there
    /// also if they had none.
    #[arg(long, value_name = "ZONE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    home: Option<String>,
    /// Restores homes as namespaces without one, with the layout ordered or etcd.
    #[arg(long, conflicts_with = "home")]
    no_home: bool,
    /// Restores the other namespaces also if a home is in no backup.
    #[arg(long)]
    skip_missing_homes: bool,
}

impl HomeArgs {
    /// Says where the chosen namespaces go. Fails if the user would not get what the flags ask for.
    pub(super) fn apply(
        self,
        choice: &mut Choice,
        selection: &Selection,
    ) -> Result<(), CommandError> {
        if !self.skip_missing_homes {
            choice.check_homes().map_err(failed)?;
        }
        let has_homes = choice.namespaces.iter().any(|source| source.is_home);
        let placement = match self.home {
            Some(zone) if !selection.is_empty() => HomePlacement::AllIn(zone),
            Some(zone) if has_homes => HomePlacement::MoveTo(zone),
            Some(_) => {
                return Err(CommandError::usage(
                    "the backup has no home to move: name the namespaces that get one with --ns",
                ));
            }
            None if self.no_home => HomePlacement::Shared,
            None => HomePlacement::AsSaved,
        };
        choice.place_homes(&placement);
        Ok(())
    }
}
