//! Describes the number of groups and its changes.

use crate::cluster_grid::count_of_groups;
use tetrarch_wire::ReshardingView;

/// Returns the lines about a change of the groups, with its total progress if that is known; nothing at rest.
pub(super) fn draw(view: &ReshardingView, percent: Option<u64>) -> String {
    let step = match view.state.as_str() {
        "done" => return String::new(),
        "copying" => "copying keys".to_owned(),
        "undoing" => "rolling back to the old groups".to_owned(),
        "waiting" => view
            .waits_for
            .as_ref()
            .map_or("waiting".to_owned(), |why| format!("waiting, because {why}")),
        _ => "the progress is not known".to_owned(),
    };
    let failed =
        view.last_abort.as_ref().map(|why| format!("  the last attempt was aborted: {why}\n"));
    let done = percent.map(|percent| format!("{percent} % done, ")).unwrap_or_default();
    format!(
        "resharding to {} ({} now): {done}{step}\n{}",
        count_of_groups(view.wanted),
        view.groups,
        failed.unwrap_or_default()
    )
}

/// Returns what an automatic number of groups would gain, or that there is nothing to gain.
pub(super) fn advice(view: &ReshardingView) -> String {
    let ReshardingView { wanted, leaders, .. } = *view;
    let order = "`tetrarch cluster set --groups auto` changes that without downtime";
    if view.groups != wanted {
        format!("{} now, and {wanted} are wanted: see `tetrarch cluster status`", view.groups)
    } else if view.auto {
        format!("their number follows the nodes that may lead: {wanted} for {leaders}")
    } else if wanted > leaders {
        format!(
            "{wanted} for {leaders} nodes that may lead. With one for each node more writes share a round of \
             consensus, and a busy cluster takes more writes a second: {order}"
        )
    } else if wanted < leaders {
        format!(
            "{wanted}, so {} of the {leaders} nodes that may lead take no share of that work: {order}",
            leaders - wanted
        )
    } else {
        "one for each node that may lead. With `tetrarch cluster set --groups auto` that also holds when nodes come and go"
            .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_is_recommended_for_more_groups_than_leaders() {
        let view =
            ReshardingView { groups: 12, wanted: 12, leaders: 3, ..ReshardingView::default() };
        assert!(advice(&view).contains("--groups auto"));
    }

    #[test]
    fn a_change_shows_its_progress_and_its_last_failure() {
        let mut view = ReshardingView {
            groups: 3,
            wanted: 4,
            state: "done".into(),
            ..ReshardingView::default()
        };
        assert_eq!(draw(&view, None), "");
        (view.state, view.last_abort) = ("copying".into(), Some("why".into()));
        let text = "resharding to 4 groups (3 now): 25 % done, copying keys\n  the last attempt was aborted: why\n";
        assert_eq!(draw(&view, Some(25)), text);
    }
}
