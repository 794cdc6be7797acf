//! Finds key prefixes that plainly cannot match what their authors meant.

/// Describes the mistake, with the correction. A prefix is compared byte by byte, so a `*` or a
/// space in it is an ordinary character.
pub fn prefix_mistake(prefix: &str) -> Option<String> {
    let trimmed = prefix.trim();
    let (corrected, why) = match trimmed.find("/*") {
        Some(slash) => (&trimmed[..=slash], "has a *, which is no wildcard"),
        None if trimmed.ends_with('*') => {
            (trimmed.trim_end_matches('*'), "has a *, which is no wildcard")
        }
        None if trimmed != prefix => (trimmed, "begins or ends with a space"),
        None => return None,
    };
    let [prefix, corrected] = [prefix, corrected].map(|text| format!("{text:.100}"));
    Some(format!("the prefix {prefix:?} {why}: write {corrected:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_or_outer_space_is_corrected() {
        for wrong in ["/a/*", "/a/**", "/a/*/b", "/a/*.json", "/a/ ", " /a/", "/a/*\n"] {
            let mistake = prefix_mistake(wrong).expect(wrong);
            assert!(mistake.ends_with(r#"write "/a/""#), "{mistake}");
        }
        assert!(prefix_mistake("*").is_some_and(|it| it.ends_with(r#"write """#)));
        assert_eq!(["", "/a/", "/a b/", "/a*b/"].map(prefix_mistake), [None, None, None, None]);
    }
}
