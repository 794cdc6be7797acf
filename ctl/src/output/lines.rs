//! Formats and joins lines.

/// Joins lines, escaping control characters so that text from a state machine or module cannot add
/// lines.
pub fn joined(lines: &[String]) -> String {
    lines.iter().map(|line| instar_config::logging::one_line(line)).collect::<Vec<_>>().join("\n")
}

/// A number with its noun, as in "1 key" and "2 keys".
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
