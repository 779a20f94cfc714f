//! Draws workflows and their operations. A test fails if a row of their table has no arm here.

use std::fmt::Write;

use serde_json::{Value, json};

use super::Draw;

/// The names of steps, in the order in which they may follow each other.
const STEPS: [&str; 4] = ["s0", "s1", "s2", "s3"];
/// The queue of the workflow that the other one may use as a step.
pub(crate) const INNER: &str = "inner.flow";

impl Draw<'_> {
    pub(super) fn workflow(&mut self, name: &str) -> Value {
        let arguments = match name {
            "define" => json!(self.definition()),
            "definition" => json!({}),
            "start" => json!({
                "id": self.label(),
                "input": self.text(self.plan.payload_bytes_max),
                "tenant": self.rarely(Self::label),
                "priority": self.chance.pick(&[0, 0, 5]),
            }),
            "show" => json!(self.id()),
            "wait" => json!({ "id": self.id(), "wait_ms": self.short_ms() }),
            "list" => self.instance_list(),
            "list_in" => {
                let state = self.chance.pick(&["running", "done", "failed", "cancelled"]);
                json!([state, self.instance_list()])
            }
            "signal" | "complete" => {
                let result = self.result(false);
                let result = String::from_utf8_lossy(&result);
                json!({ "id": self.id(), "step": self.step(), "result": result })
            }
            "retry" => json!({ "id": self.id(), "step": self.maybe(Self::step) }),
            "cancel" => json!({ "id": self.id(), "stop": self.chance.once_in(2) }),
            _ => panic!("the operation {name} of workflows has no generator"),
        };
        json!({ name: arguments })
    }

    fn instance_list(&mut self) -> Value {
        let after = self.rarely(Self::label).unwrap_or_default();
        json!({ "after": after, "limit": self.count(), "stuck": self.chance.once_in(4) })
    }

    fn step(&mut self) -> String {
        let step = self.chance.pick(&STEPS);
        self.rarely(|it| format!("{step}.{}", it.count() - 1)).unwrap_or(step.into())
    }

    fn definition(&mut self) -> String {
        if let Some(fixed) = self.plan.definition {
            return fixed.into();
        }
        let keep = self.rarely(|it| format!("keep = '{}ms'\n", it.short_ms()));
        let finished = self.rarely(|_| "finished = 'c'\n".to_owned());
        let mut text = String::from_iter(keep.into_iter().chain(finished));
        let count = self.chance.between(1, STEPS.len() as u64) as usize;
        // One fan-out of a thousand items is enough, since nested ones would never end.
        let is_outer = self.queue.name != INNER;
        let fan_out = self.maybe(|it| it.chance.below(count)).filter(|it| *it > 0 && is_outer);
        for (number, step) in STEPS[..count].iter().enumerate() {
            let settings = self.settings(number, fan_out, is_outer);
            writeln!(text, "[{step}]\n{}", settings.join("\n")).expect("it is in memory");
        }
        text
    }

    fn settings(&mut self, number: usize, fan_out: Option<usize>, is_outer: bool) -> Vec<String> {
        let has_child = is_outer && self.plan.queues.contains(&INNER) && self.chance.once_in(4);
        let queue = if has_child { INNER } else { ["a", "b"][number % 2] };
        let (is_each, is_list) = (fan_out == Some(number), fan_out == Some(number + 1));
        let is_plain = !is_each && !is_list;
        let is_signal = is_plain && self.chance.once_in(10);
        let mut all =
            vec![if is_signal { "signal = true".into() } else { format!("queue = '{queue}'") }];
        if let Some(before) = number.checked_sub(1).map(|it| STEPS[it]) {
            let unusual = ["after_failure", "after_timeout"];
            let link = self.rarely(|it| it.chance.pick(&unusual)).filter(|_| !is_each);
            all.push(format!("{} = ['{before}']", link.unwrap_or("after")));
            let input = self.maybe(|_| "input").filter(|_| link.is_none() && !is_signal);
            all.extend(is_each.then_some("each").or(input).map(|it| format!("{it} = '{before}'")));
        }
        all.extend(is_list.then(|| "headers = { wants = 'list' }".into()));
        all.extend(self.maybe(|_| "tolerate = 2".to_owned()).filter(|_| is_each));
        let ms = 20 * self.short_ms();
        let rare = [
            format!("timeout = '{ms}ms'"),
            format!("delay = '{}ms'", self.short_ms()),
            "retries = 1\npause = '5ms'".into(),
            "stop = true".into(),
            "priority = 2".into(),
            "task = 't0'".into(),
            "choose = true".into(),
            "cancel = true".into(),
        ];
        all.extend(rare.into_iter().filter(|_| self.chance.once_in(12)));
        all
    }
}
