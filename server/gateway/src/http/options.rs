//! The options of a queue as JSON: what is left out has its default, or stays as it is.

use super::fields::{Field, Object, Wrong};
use super::problem::Problem;
use super::text;
use crate::queues::Paused;
use ringway_protocol::request::{GroupFlags, GroupOperation, Start};
use ringway_requests::definition::{OPTIONS, Patch, QueueOption, Type, Value};

/// Reads the name of a group, and where it starts.
pub fn read_group(body: &[u8]) -> Result<(String, GroupOperation), Problem> {
    let text = text::decode(body)?;
    let object = Object::of(&text, r#"{"name": "...", "start": "latest"}"#)?;
    let (mut name, mut start) = (None, Start::Earliest);
    let read = object.each(&["name", "start"], |field_name, field| {
        match field_name {
            "name" => name = Some(field.text()?.into_owned()),
            _ => {
                start = field.word(&[Start::Earliest, Start::Latest], |start| match start {
                    Start::Latest => "latest",
                    _ => "earliest",
                })?;
            }
        }
        Ok(())
    });
    let name = read.and_then(|()| name.ok_or_else(|| object.missing("a name")));
    let flags = GroupFlags::default();
    let name = name.map_err(|wrong| wrong.within(&text))?;
    Ok((name, GroupOperation::Create { start, flags }))
}

const EXAMPLE: &str = r#"{"lease_ms": 60000}"#;

/// Reads the options of a declaration, which may have no body.
pub fn read(body: &[u8]) -> Result<Patch, Problem> {
    let text = text::decode(body)?;
    if text.trim().is_empty() { Ok(Patch::new()) } else { patch(&text, |_| true, None) }
}

/// Reads the options that have a property, and the pauses if there is a place for them.
pub fn patch(
    text: &str,
    is_known: fn(&QueueOption) -> bool,
    mut paused: Option<&mut Paused>,
) -> Result<Patch, Problem> {
    let mut names = Vec::from_iter(OPTIONS.iter().filter(|it| is_known(it)).map(|it| it.name));
    names.extend(["puts_paused", "takes_paused"].iter().filter(|_| paused.is_some()));
    let mut values = Vec::new();
    let read = Object::of(text, EXAMPLE)?.each(&names, |name, field| {
        match (QueueOption::named(name), &mut paused) {
            (Some(option), _) => values.push((name, value(option.kind, field)?)),
            (None, Some(paused)) if name == "puts_paused" => paused.puts = field.flag()?,
            (None, Some(paused)) => paused.takes = field.flag()?,
            (None, None) => unreachable!("only options are known"),
        }
        Ok(())
    });
    read.map(|()| Patch::from_iter(values)).map_err(|wrong| wrong.within(text))
}

fn value(kind: Type, field: &Field<'_>) -> Result<Value, Wrong> {
    Ok(match kind {
        Type::Count(..) | Type::Size(..) | Type::Duration(..) => Value::Number(field.number()?),
        Type::Switch => field.flag()?.into(),
        Type::Choice(words) => field.word(words, |word| word.0)?.0.into(),
        Type::Rate | Type::Queue => Value::Text(field.text()?.into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_options_that_are_given_are_read() {
        assert_eq!(read(b" \n").ok(), Some(Patch::new()));
        let options = read(br#"{"lease_ms": 5, "full_policy": "Hold", "ttl_ms": null}"#);
        assert_eq!(
            options.ok(),
            Some(Patch::new().with("lease_ms", 5).with("full_policy", "hold"))
        );
        let mut paused = Paused::default();
        let options = patch(r#"{"ttl_ms": 9, "puts_paused": true}"#, |_| true, Some(&mut paused));
        assert_eq!(options.ok(), Some(Patch::new().with("ttl_ms", 9)));
        assert_eq!(paused, Paused { puts: true, takes: false });
    }

    #[test]
    fn what_is_not_understood_is_refused() {
        for wrong in ["[]", "{", r#"{"leese_ms": 5}"#, r#"{"priority": "odd"}"#] {
            assert!(read(wrong.as_bytes()).is_err(), "{wrong}");
        }
        assert!(read(br#"{"puts_paused": true}"#).is_err(), "a queue is declared before that");
    }
}
