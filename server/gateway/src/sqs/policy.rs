//! `AddPermission` and `RemovePermission`. They edit the attribute `Policy`, which has no effect.

use super::Call;
use super::attributes::{Defined, POLICY};
use super::fault::Fault;
use super::input::is_plain_name;
use serde_json::{Value as Json, json};

impl Call<'_> {
    pub(super) async fn add_permission(&self) -> Result<(), Fault> {
        let label = self.input.required("Label")?;
        if !is_plain_name(label) {
            return Err(Fault::value("Label", label, "Use 1 to 80 letters, digits, - or _"));
        }
        let list = |json, query, spell: fn(&str) -> String| match self.input.texts(json, query)?[..]
        {
            [] => Err(Fault::missing(json)),
            [one] => Ok(json!(spell(one))),
            ref many => Ok(many.iter().copied().map(spell).collect()),
        };
        let accounts =
            list("AWSAccountIds", "AWSAccountId", |id| format!("arn:aws:iam::{id}:root"))?;
        let actions = list("Actions", "ActionName", |action| format!("SQS:{action}"))?;
        self.change(|queue| {
            let (policy, mut statements) = self.policy(queue);
            if statements.iter().any(|statement| statement["Sid"] == label) {
                return Err(Fault::value("Label", label, "Already exists"));
            }
            statements.push(json!({
                "Sid": label,
                "Effect": "Allow",
                "Principal": { "AWS": accounts },
                "Action": actions,
                "Resource": self.arn(queue.name),
            }));
            store(queue, policy, statements)
        })
        .await
    }

    pub(super) async fn remove_permission(&self) -> Result<(), Fault> {
        let label = self.input.required("Label")?;
        self.change(|queue| {
            let (policy, mut statements) = self.policy(queue);
            match statements.extract_if(.., |statement| statement["Sid"] == label).count() {
                0 => Err(Fault::value("Label", label, "can't find label")),
                _ => store(queue, policy, statements),
            }
        })
        .await
    }

    /// Returns the policy of a queue, which is an object, and its statements.
    fn policy(&self, queue: &Defined<'_>) -> (Json, Vec<Json>) {
        let stored = queue.label(POLICY).and_then(|text| serde_json::from_str(text).ok());
        let id = format!("{}/SQSDefaultPolicy", self.arn(queue.name));
        let mut policy =
            stored.filter(Json::is_object).unwrap_or(json!({ "Version": "2008-10-17", "Id": id }));
        let statements = match policy["Statement"].take() {
            Json::Array(statements) => statements,
            Json::Null => Vec::new(),
            one => vec![one],
        };
        (policy, statements)
    }
}

fn store(queue: &mut Defined<'_>, mut policy: Json, statements: Vec<Json>) -> Result<(), Fault> {
    if statements.is_empty() {
        return queue.set(POLICY, "");
    }
    policy["Statement"] = statements.into();
    queue.set(POLICY, &policy.to_string())
}
