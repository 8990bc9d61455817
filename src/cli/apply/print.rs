//! Prints a plan as text or JSON.

use serde_json::json;

use super::plan::{Change, Kept, Plan, Request};
use crate::common::{failure::Failure, output::Out};

/// The text lists this many objects that `--prune` keeps.
const KEPT_MAX: usize = 20;

pub(super) fn json(plan: &Plan, status: &str, out: &mut Out) -> Result<(), Failure> {
    if !out.is_json() {
        return Ok(());
    }
    out.json(&json!({
        "status": status,
        "changes": plan.changes().collect::<Vec<_>>(),
        "kept": plan.kept,
        "unlisted": plan.unlisted,
        "warnings": plan.warnings,
        "problems": plan.problems,
    }))
}

pub(super) fn text(plan: &Plan, out: &mut Out) -> Result<(), Failure> {
    let mut heading = None;
    for change in plan.changes() {
        let Change { action, kind, name, key, from, to, .. } = change;
        if heading.replace((kind, name)) != Some((kind, name)) {
            let verb = if key.is_some() { "alter" } else { *action };
            out.note(format!("{verb} {kind} {name}").trim_end())?;
        }
        if let Some(key) = key {
            let from = from.as_ref().map(|from| format!("{from} -> ")).unwrap_or_default();
            out.note(&format!("  {key}: {from}{}", to.as_deref().unwrap_or("(unset)")))?;
        }
    }
    for Kept { object, reason } in plan.kept.iter().take(KEPT_MAX) {
        out.note(&format!("keep {object}: {reason}"))?;
    }
    if plan.kept.len() > KEPT_MAX {
        out.note(&format!("keep {} more; --output json lists all", plan.kept.len() - KEPT_MAX))?;
    }
    if !plan.unlisted.is_empty() {
        let counts =
            plan.unlisted.iter().map(|(kind, count)| format!("{count} {}(s)", kind.noun()));
        let counts = counts.collect::<Vec<_>>().join(", ");
        out.note(&format!("Not in the file, and kept without --prune: {counts}."))?;
    }
    Ok(())
}

pub(super) fn dry_run(plan: &Plan) -> String {
    let deleted = plan.steps.iter().filter(|step| matches!(step.request, Request::DeleteTopic(_)));
    let loss = match deleted.count() {
        0 => String::new(),
        count => format!(", and to permanently delete the records of {count} topic(s)"),
    };
    format!(
        "Dry run: nothing changed. Pass --execute to apply {} change(s){loss}.",
        plan.changes().count()
    )
}

pub(super) fn applied(plan: &Plan, is_throttled: bool) -> String {
    let mut text = format!("Applied {} change(s).", plan.changes().count());
    if plan.steps.iter().any(|step| matches!(step.request, Request::ChangeFactors(_))) {
        text +=
            " Replicas are being reassigned; 'ottla topic reassign --verify' shows the progress.";
        if is_throttled {
            text += " Add --remove-throttles to it once they have finished.";
        }
    }
    text
}
