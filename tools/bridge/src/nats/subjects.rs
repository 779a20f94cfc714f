//! Subjects with wildcards: what two of them have in common.

/// The pattern of the subjects that match both patterns; `None` if there are none.
pub fn common(one: &str, other: &str) -> Option<String> {
    let (mut one, mut other) = (one.split('.'), other.split('.'));
    let mut tokens = Vec::new();
    loop {
        match (one.next(), other.next()) {
            (None, None) => break,
            (Some(">"), Some(token)) => tokens.extend([token].into_iter().chain(&mut other)),
            (Some(token), Some(">")) => tokens.extend([token].into_iter().chain(&mut one)),
            (Some("*"), Some(token)) | (Some(token), Some("*")) => tokens.push(token),
            (Some(token), Some(same)) if token == same => tokens.push(token),
            _ => return None,
        }
    }
    Some(tokens.join("."))
}

#[cfg(test)]
mod tests {
    use super::common;

    #[test]
    fn patterns_have_their_narrower_tokens_in_common() {
        for (one, other, both) in [
            ("a.*.c", "a.b.*", Some("a.b.c")),
            ("*.b.>", "a.>", Some("a.b.>")),
            ("a.>", "a.*", Some("a.*")),
            ("a.>", "a", None),
            ("a.*", "a.b.c", None),
            ("a.b", "a.c", None),
        ] {
            assert_eq!(common(one, other).as_deref(), both);
            assert_eq!(common(other, one).as_deref(), both);
        }
    }
}
