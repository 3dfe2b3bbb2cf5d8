//! The model of patches, for the values that the workload writes: decimal numbers with at most two
//! places, objects whose members are integers, and texts that are neither.

use crate::workload::whole_api::call::{Patch, PatchStep};

/// The members of an object, in their order.
type Members = Vec<(String, i64)>;

/// Returns the patched value; `None` if the patch does not fit the value.
pub(super) fn apply(patch: &Patch, old: Option<&str>) -> Option<String> {
    match patch {
        Patch::Append(text) => Some(format!("{}{text}", old.unwrap_or_default())),
        Patch::Number(op, operand) => {
            let (old, operand) = (number(old.unwrap_or("0"))?, number(operand)?);
            let (hundredths, has_places) = match op.as_str() {
                "add" => (old.0 + operand.0, old.1 || operand.1),
                "max" if operand.0 > old.0 => operand,
                "min" if operand.0 < old.0 => operand,
                _ => old,
            };
            let (sign, size) = (if hundredths < 0 { "-" } else { "" }, hundredths.abs());
            let places = if has_places { format!(".{:02}", size % 100) } else { String::new() };
            Some(format!("{sign}{}{places}", size / 100))
        }
        Patch::Merge(changes) => {
            // An object replaces every document that is no object.
            let old = old.filter(|old| number(old).is_none());
            let mut members = old.map_or(Some(Vec::new()), object)?;
            for (name, value) in changes {
                match value {
                    Some(value) => set(&mut members, name, *value),
                    None => members.retain(|(known, _)| known != name),
                }
            }
            Some(written(&members))
        }
        Patch::Json(steps) => {
            let mut members = object(old?)?;
            steps.iter().try_for_each(|step| apply_step(&mut members, step))?;
            Some(written(&members))
        }
    }
}

fn apply_step(members: &mut Members, step: &PatchStep) -> Option<()> {
    let get = |name: &str| members.iter().find(|(known, _)| known == name).map(|found| found.1);
    let (new, removed) = match step.op.as_str() {
        "test" => return (get(&step.member)? == step.value).then_some(()),
        "add" => (Some(step.value), None),
        "replace" => (Some(get(&step.member).and(Some(step.value))?), None),
        "remove" => (None, Some(get(&step.member).and(Some(&step.member))?)),
        "copy" => (Some(get(&step.from)?), None),
        _ => (Some(get(&step.from)?), Some(&step.from)),
    };
    members.retain(|(known, _)| Some(known) != removed);
    new.into_iter().for_each(|value| set(members, &step.member, value));
    Some(())
}

fn set(members: &mut Members, name: &str, value: i64) {
    match members.iter_mut().find(|(known, _)| known == name) {
        Some(member) => member.1 = value,
        None => members.push((name.to_owned(), value)),
    }
}

/// Returns a number in hundredths, and whether it is written with decimal places.
fn number(text: &str) -> Option<(i64, bool)> {
    match text.split_once('.') {
        Some((whole, places)) => Some((format!("{whole}{places}").parse().ok()?, true)),
        None => Some((text.parse::<i64>().ok()? * 100, false)),
    }
}

fn object(text: &str) -> Option<Members> {
    let inner = text.strip_prefix('{')?.strip_suffix('}')?;
    let member = |member: &str| {
        let (name, value) = member.split_once(':')?;
        Some((name.trim_matches('"').to_owned(), value.parse().ok()?))
    };
    inner.split_terminator(',').map(member).collect()
}

fn written(members: &Members) -> String {
    let members: Vec<_> =
        members.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    format!("{{{}}}", members.join(","))
}
