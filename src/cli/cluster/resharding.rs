//! Describes the number of groups and its changes.

use tetrarch_wire::ReshardingView;

/// Returns the lines about a change of the groups; nothing at rest.
pub(super) fn draw(view: &ReshardingView) -> String {
    let step = match view.state.as_str() {
        "done" => return String::new(),
        "copying" => {
            let percent = (view.copied_bytes * 100).checked_div(view.total_bytes).unwrap_or(0);
            format!(
                "{percent} % copied (parents: {}, children: {})",
                view.parents.len(),
                view.children.len()
            )
        }
        "undoing" => "going back to the old groups".to_owned(),
        "waiting" => view
            .waits_for
            .as_ref()
            .map_or("waiting".to_owned(), |why| format!("waiting, since {why}")),
        _ => "the progress is not known".to_owned(),
    };
    let failed =
        view.last_abort.as_ref().map(|why| format!("  the last attempt was given up: {why}\n"));
    format!(
        "resharding from {} to {} groups: {step}\n{}",
        view.groups,
        view.wanted,
        failed.unwrap_or_default()
    )
}

/// Returns what an automatic number of groups would gain, or that there is nothing to gain. During an upgrade
/// the cluster would refuse the change.
pub(super) fn advice(view: &ReshardingView, is_upgrading: bool) -> String {
    let ReshardingView { wanted, leaders, .. } = *view;
    let order = "`tetrarch cluster set --groups auto` changes that while the cluster serves";
    if is_upgrading {
        format!(
            "{} for {leaders} nodes that may lead; their number cannot change until the upgrade is finalized",
            view.groups
        )
    } else if view.groups != wanted {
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
    fn auto_is_recommended_only_after_an_upgrade() {
        let view =
            ReshardingView { groups: 12, wanted: 12, leaders: 3, ..ReshardingView::default() };
        assert!(advice(&view, false).contains("--groups auto"));
        assert!(!advice(&view, true).contains("--groups auto"));
    }

    #[test]
    fn a_change_shows_its_progress_and_its_last_failure() {
        let mut view = ReshardingView {
            groups: 3,
            wanted: 4,
            state: "done".into(),
            ..ReshardingView::default()
        };
        assert_eq!(draw(&view), "");
        (view.state, view.parents, view.children) = ("copying".into(), vec![1, 2], vec![5]);
        (view.copied_bytes, view.total_bytes, view.last_abort) = (1, 4, Some("why".into()));
        let text = "resharding from 3 to 4 groups: 25 % copied (parents: 2, children: 1)\n  the last attempt was given up: why\n";
        assert_eq!(draw(&view), text);
    }
}
