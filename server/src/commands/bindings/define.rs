//! `kubemq bindings apply|delete`: defines bindings in a running broker.

use std::path::Path;

use kubemq_api::{Binding, BindingOrigin, NewBinding};
use kubemq_bindings::text::{list, to_json, unapplied_sections};
use kubemq_cli::definitions::{Mode, ONLY_SHADOWED};
use kubemq_cli::management::{Management, RequestError};
use kubemq_cli::output::{self, Failure, Progress, units};
use kubemq_schema::file;
use serde_json::json;

use super::named;
use crate::config::unquoted;

/// Reads a file, or standard input for `-`.
pub(in crate::commands) fn read_text(path: &Path) -> Result<String, String> {
    Ok(if path == Path::new("-") { file::read_from(std::io::stdin())? } else { file::read(path)? })
}

/// Reads the definitions in a bindings file, with their names. References are left for the broker to judge.
pub(super) fn read(path: &Path) -> Result<Vec<(String, NewBinding)>, Failure> {
    let invalid = |text: String| Failure::Failed(format!("{}: {text}", path.display()));
    let text = read_text(path).map_err(invalid)?;
    let tree = file::parse(&text, path).map_err(|error| invalid(error.to_string()))?;
    output::warn_of([unapplied_sections(&tree), unquoted::warnings(&path.display().to_string(), &text)].concat());

    let document = to_json(&tree).map_err(|error| invalid(error.to_string()))?;
    let list = list(&document).ok_or_else(|| invalid("it has no list under the key `bindings`".to_owned()))?;
    let mut all: Vec<(String, NewBinding)> = Vec::new();
    for (index, item) in list.iter().enumerate() {
        let name = item["name"].as_str().ok_or_else(|| invalid(format!("binding {} has no `name`", index + 1)))?;
        if all.iter().any(|(other, _)| other == name) {
            return Err(invalid(format!("it has two bindings with the name `{name}`")));
        }
        let spec = item.as_object().cloned().unwrap_or_default().into_iter().collect();
        all.push((name.to_owned(), NewBinding { spec, yaml: None }));
    }
    Ok(all)
}

/// Creates or replaces the bindings, once the broker has accepted all of them in a dry run.
pub(super) async fn apply(all: &[(String, NewBinding)], is_dry_run: bool, broker: &Management) -> Result<(), Failure> {
    let existing: Vec<Binding> = broker.list("/api/v1/bindings", usize::MAX).await?;
    let mut progress = Progress::default();
    let mut checked = Vec::new();
    let mut rejected = 0;
    for (index, (name, definition)) in all.iter().enumerate() {
        progress.show(format_args!("checking {name} ({} of {})", index + 1, all.len()));
        let result = named(name, broker).put::<Binding>(definition, Mode::DRY_RUN).await;
        progress.clear();
        match result {
            Ok(binding) => checked.push(binding),
            Err(RequestError::Rejected(problem)) if [409, 422].contains(&problem.status) => {
                output::note(format_args!("binding {name}: {}", RequestError::Rejected(problem)));
                rejected += 1;
            }
            Err(error) => return Err(error.into()),
        }
    }
    if rejected > 0 {
        let rejected = units::count(rejected, "binding");
        return Err(Failure::Failed(format!("the broker rejected {rejected}, so nothing was changed")));
    }
    for (index, ((name, definition), checked)) in all.iter().zip(checked).enumerate() {
        let change = match existing.iter().find(|binding| binding.name == *name) {
            None => "created",
            Some(before) if before.spec == checked.spec => "unchanged",
            Some(_) => "changed",
        };
        if let Some(warnings) =
            checked.status.error.as_ref().filter(|_| !is_dry_run && checked.status.state != "waiting")
        {
            output::note(format_args!("warning: {warnings}"));
        }
        progress.show(format_args!("applying {name} ({} of {})", index + 1, all.len()));
        let binding = if is_dry_run { checked } else { named(name, broker).put(definition, Mode::at(None)).await? };
        progress.clear();
        let state = if is_dry_run { "dry run" } else { &binding.status.state };
        let reason = binding.status.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        let view = json!({"change": change, "dryRun": is_dry_run, "binding": binding});
        output::result(broker.output(), &view, format_args!("{name} {change} ({state}{reason})"))?;
    }
    Ok(())
}

/// Deletes bindings, once the broker has accepted that for all of them in a dry run.
pub(super) async fn delete(names: &[String], is_confirmed: bool, broker: &Management) -> Result<(), Failure> {
    let mut plan = format!("This will delete {}:", units::count(names.len() as u64, "binding"));
    for name in names {
        let binding: Binding = named(name, broker).delete(Mode::DRY_RUN).await?;
        let status = binding.status;
        plan += &match binding.source {
            BindingOrigin::Api => {
                format!("\n  {name} ({} to {}, {})", status.source_kind, status.target_kind, status.state)
            }
            BindingOrigin::File => format!("\n  {name} ({ONLY_SHADOWED})"),
        };
    }
    output::announce(&plan, is_confirmed)?;
    for name in names {
        named(name, broker).delete::<Binding>(Mode::at(None)).await?;
        output::result(broker.output(), &json!({"deleted": name}), format_args!("{name} deleted"))?;
    }
    Ok(())
}
