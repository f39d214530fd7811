//! Formats the changes that `odgm watch` and `odgm history` print.

use odgm_node_daemon::json::previous_json;
use odgm_shard_client::{ClientError, Event, GridClient, Previous, PreviousValues, Seen};
use serde_json::{Value, json};

use super::arguments::PatternArgument;
use super::messages;
use crate::output::{self, Failure, Format};

pub(super) struct Printer<'a> {
    client: &'a GridClient,
    pattern: &'a PatternArgument,
    format: Format,
    is_timed: bool,
    previous: Option<PreviousValues>,
}

impl<'a> Printer<'a> {
    pub(super) fn new(client: &'a GridClient, pattern: &'a PatternArgument, format: Format) -> Self {
        Printer { client, pattern, format, is_timed: false, previous: None }
    }

    /// Adds the commit times.
    pub(super) fn timed(self) -> Self {
        Printer { is_timed: true, ..self }
    }

    /// Adds the replaced values. `chunks` is the requested pattern.
    pub(super) fn add_previous(&mut self, chunks: &str) -> Result<(), Failure> {
        self.previous =
            Some(self.client.collection(self.pattern.collection.as_str())?.previous_values(chunks));
        Ok(())
    }

    /// Returns a change without the final newline. The JSON includes `seen` if it is given.
    pub(super) async fn text(
        &mut self,
        mut event: Event,
        seen: Option<Seen>,
    ) -> Result<Vec<u8>, ClientError> {
        let (PatternArgument { collection, names, .. }, format) = (self.pattern, self.format);
        let previous = match self.previous.as_mut().filter(|_| seen != Some(Seen::Listed)) {
            Some(values) => Some(Box::pin(values.of(&event)).await?),
            None => None,
        };
        let decoded = messages::decode_event(names, format, &mut event);
        if format == Format::Text {
            let time =
                self.is_timed.then(|| output::event_time(&event).unwrap_or_else(|| "-".to_owned()) + "\t");
            let line =
                [time.unwrap_or_default().into_bytes(), output::event_line(collection, &event)].concat();
            let mut text = self.pattern.renamed(&event.key, "", line);
            match previous {
                Some(Previous::Value(mut found)) => {
                    messages::decode(names, format, &event.key, &mut found);
                    text.extend([b"\n\twas\t", &found.value[..]].concat());
                }
                Some(Previous::Absent) => text.extend(b"\n\thad no value"),
                Some(Previous::Unknown) => text.extend(b"\n\tthe previous value is not retained"),
                None => {}
            }
            return Ok(text);
        }
        let mut shown = self.pattern.named(&event.key, output::event_json(collection, &event));
        if let Some(seen) = seen {
            shown["seen"] = json!(match seen {
                Seen::Live => "live",
                Seen::Replayed => "replayed",
                Seen::Listed => "listed",
            });
        }
        if self.is_timed {
            shown["time"] = json!(output::event_time(&event));
        }
        match previous {
            Some(Previous::Value(mut found)) => {
                let decoded = messages::decode(names, format, &event.key, &mut found);
                shown["previous"] = decoded.annotate(previous_json(&found));
            }
            Some(Previous::Absent) => shown["previous"] = Value::Null,
            Some(Previous::Unknown) | None => {}
        }
        Ok(decoded.annotate(shown).to_string().into_bytes())
    }
}
