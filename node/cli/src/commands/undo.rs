//! `odgm undo`.

use std::io::IsTerminal;
use std::time::Duration;

use odgm_shard_client::{GridClient, UndoAction};
use odgm_shard_protocol::object::ObjectKey;
use serde_json::json;

use super::arguments::{PatternArgument, Undo};
use crate::output::{self, Failure, Format};

/// How long a user at a terminal has to cancel a command after a warning.
const TIME_TO_CANCEL: Duration = Duration::from_secs(5);

/// The numbers of keys, by what becomes of them.
#[derive(Default, serde::Serialize)]
struct Counts {
    restored: u64,
    reverted: u64,
    deleted: u64,
    left: u64,
}

pub(super) async fn run(client: &GridClient, format: Format, arguments: Undo) -> Result<(), Failure> {
    let Undo { pattern, to, until, yes } = arguments;
    let Some(chunks) = pattern.pattern.clone() else {
        return Err(Failure::Usage("expected collection/object, or 'collection/*' for all objects".into()));
    };
    let collection = client.collection(pattern.collection.as_str())?;
    let mut undo = collection.undo(&pattern.requested(chunks), to, until).await?;
    let times = undo.period().map(|(to, until)| (to.to_string(), until.to_string()));
    // The same age would mean a later time in the next run.
    let again = times.as_ref().map(|(to, until)| format!("--to {to} --until {until} ")).unwrap_or_default();
    undo.warnings().for_each(|warning| output::say(&format!("warning: {warning}")));
    if yes && undo.warnings().next().is_some() {
        offer_to_cancel(format).await;
    }
    if yes && format == Format::Text {
        output::say(&format!("if this is interrupted, complete it with {again}--yes"));
    }
    let (mut counts, selects) = (Counts::default(), |key: &ObjectKey| pattern.selects(key));
    while let Some(keys) =
        if yes { undo.apply_next(selects).await? } else { undo.preview_next(selects).await? }
    {
        let mut lines = Vec::new();
        for (key, action) in keys {
            counts.add(action);
            lines.extend(line(&pattern, format, &key, action));
            lines.push(b'\n');
        }
        let printed = output::raw(&lines).map_err(Failure::from);
        // A reader that stops early, such as `head`, must not leave the undo half done.
        if yes { output::read_or_not(printed) } else { printed }?;
    }
    let Counts { restored, reverted, deleted, left } = counts;
    let text = match (restored + reverted + deleted, yes) {
        (0, _) if left == 0 => "nothing to undo".to_owned(),
        (0, _) => format!("nothing to undo, left {left}"),
        (_, true) => format!("restored {restored}, reverted {reverted}, deleted {deleted}, left {left}"),
        (_, false) => format!(
            "would restore {restored}, revert {reverted}, delete {deleted}, leave {left}; do it with {again}--yes"
        ),
    };
    let (to, until) = times.unzip();
    let mut summary = json!(counts);
    summary["applied"] = yes.into();
    summary["to"] = to.into();
    summary["until"] = until.into();
    Ok(output::line(format.select(text, &summary))?)
}

/// Does not ask, because a script may have the terminal.
pub(super) async fn offer_to_cancel(format: Format) {
    if format == Format::Text && std::io::stderr().is_terminal() {
        output::say(&format!("continuing in {TIME_TO_CANCEL:?}; press Ctrl-C to cancel"));
        tokio::time::sleep(TIME_TO_CANCEL).await;
    }
}

impl Counts {
    fn add(&mut self, action: UndoAction) {
        match action {
            UndoAction::Restore => self.restored += 1,
            UndoAction::Revert => self.reverted += 1,
            UndoAction::Delete => self.deleted += 1,
            _ => self.left += 1,
        }
    }
}

fn line(pattern: &PatternArgument, format: Format, key: &ObjectKey, action: UndoAction) -> Vec<u8> {
    let collection = pattern.collection.as_str();
    if format == Format::Json {
        let mut shown = json!({"action": action, "collection": collection, "object": key.object.as_str()});
        if let Some(entry) = &key.entry {
            shown["entry"] = entry.as_str().into();
        }
        return pattern.named(key, shown).to_string().into_bytes();
    }
    let (verb, reason) = match action {
        UndoAction::Restore => ("restore", ""),
        UndoAction::Revert => ("revert", ""),
        UndoAction::Delete => ("delete", ""),
        UndoAction::Changed => ("leave", "\tit has changed since"),
        UndoAction::Expired => ("leave", "\tthe earlier value has expired"),
        UndoAction::Held => ("leave", "\tit is a lock, or claimed"),
        UndoAction::HasEntries => ("leave", "\tdeleting it would also delete its entries"),
        _ => ("leave", ""),
    };
    pattern.renamed(key, "", format!("{verb}\t{collection}/{key}{reason}").into_bytes())
}
