//! The versions of `guest-kv` as a library on which users build their own state machines. The library has the
//! same version as the built-in state machine.

/// Stands for the version of a library that did not record it yet.
pub const UNRECORDED: &str = "1.0.5 or older";

/// Each version after the first that a project could have, and what it brings.
const CHANGES: [(&str, &str); 6] = [
    ("1.0.3", "requests that delete over 4 million keys"),
    ("1.0.4", "much faster compactions"),
    ("1.0.5", "tenants and faster permission checks"),
    ("1.0.6", "compactions that cost only what they remove and fair shares for costly writes"),
    ("1.0.7", "leases that stay with their holders when modules attach keys"),
    ("1.0.8", "right results for a sort without an order, and for a read at a skipped revision"),
];

pub const NEWEST: &str = CHANGES[CHANGES.len() - 1].0;

/// What an author does about an old library.
pub const UPDATE_ADVICE: &str =
    "run `instarctl machine update` and `instarctl machine deploy` in its project";

/// False unless both are versions.
pub fn is_older(version: &str, other: &str) -> bool {
    let numbers = |text: &str| text.split('.').map(str::parse).collect::<Result<Vec<u64>, _>>();
    matches!((numbers(version), numbers(other)), (Ok(one), Ok(other)) if one < other)
}

/// Says what a library lacks. `None` if it is not older than this release's.
pub fn outdated(version: &str) -> Option<String> {
    let later = CHANGES.iter().filter(|(of, _)| version == UNRECORDED || is_older(version, of));
    let changes = Vec::from_iter(later.rev().map(|(of, change)| format!("{change} ({of})")));
    if changes.is_empty() {
        return None;
    }
    Some(format!("built on the library {version}; newer ones bring {}", changes.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_later_changes_are_named() {
        let has_tenants = |version| outdated(version).map(|text| text.contains("tenants"));
        assert_eq!([UNRECORDED, "1.0.4", "1.0.5"].map(has_tenants), [true, true, false].map(Some));
        assert_eq!([NEWEST, "1.0.10", "fork"].map(outdated), [None, None, None]);
    }
}
