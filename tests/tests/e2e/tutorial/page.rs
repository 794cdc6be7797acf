//! Parser for the pages that `manual` runs. CONTRIBUTING.md describes the format for authors.

use anyhow::{Context, Result, bail, ensure};

/// Code blocks in these languages would show commands that no test runs.
const UNTESTED_LANGUAGES: [&str; 4] = ["", "sh", "bash", "shell"];

/// How the commands of a `console` block are run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    Once,
    /// Repeated until the result matches the page.
    Retry,
    /// Started in a second terminal, while the following commands run.
    Background,
    /// Not run: it needs Docker, systemd, Kubernetes or a build.
    Skip,
}

#[derive(Clone, Debug)]
pub enum Action {
    /// A command behind `$ `, with the lines below it.
    Command { text: String, expected: String, mode: Mode },
    /// The text of a `<!-- test: … -->` comment.
    Directive(String),
}

#[derive(Clone, Debug)]
pub struct Step {
    /// The line of the page, from 1.
    pub line: usize,
    pub action: Action,
}

pub fn parse(page: &str) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut repeated_from = None;
    let mut lines = (1..).zip(page.lines());
    while let Some((line, text)) = lines.next() {
        if let Some(comment) = text.strip_prefix("<!-- test: ") {
            let directive = comment.strip_suffix(" -->");
            let directive = directive.with_context(|| format!("line {line}: missing -->"))?;
            match directive {
                "twice" => repeated_from = Some(steps.len()),
                "end twice" => {
                    let first = repeated_from.take();
                    steps.extend_from_within(
                        first.with_context(|| format!("line {line}: no `twice`"))?..,
                    );
                }
                _ => steps.push(Step { line, action: Action::Directive(directive.to_owned()) }),
            }
        } else if let Some(info) = text.trim_start().strip_prefix("```") {
            let block = lines.by_ref().take_while(|(_, text)| text.trim_start() != "```");
            let block: Vec<(usize, &str)> = block.collect();
            if let Some(mode) = mode(info).with_context(|| format!("line {line}"))? {
                steps.extend(commands(&block, mode)?);
            }
        }
    }
    Ok(steps)
}

/// The mode that a block's info string selects, or `None` if the block holds no commands.
fn mode(info: &str) -> Result<Option<Mode>> {
    let (language, word) = info.split_once(' ').unwrap_or((info, ""));
    ensure!(!UNTESTED_LANGUAGES.contains(&language), "use `console` for commands, or `text`");
    if language != "console" {
        return Ok(None);
    }
    Ok(Some(match word {
        "" => Mode::Once,
        "retry" => Mode::Retry,
        "background" => Mode::Background,
        "skip" => Mode::Skip,
        other => bail!("unknown block mode {other:?}"),
    }))
}

fn commands(block: &[(usize, &str)], mode: Mode) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    for &(line, content) in block {
        if let Some(text) = content.strip_prefix("$ ") {
            let action = Action::Command { text: text.to_owned(), expected: String::new(), mode };
            steps.push(Step { line, action });
            continue;
        }
        let Some(Step { action: Action::Command { text, expected, .. }, .. }) = steps.last_mut()
        else {
            bail!("line {line}: a console block must start with `$ `");
        };
        if text.ends_with('\\') {
            text.pop();
            text.push_str(content.trim_start());
        } else {
            expected.push_str(content);
            expected.push('\n');
        }
    }
    Ok(steps)
}

/// Compares a command's output with the page's. Returns the value of each placeholder on a match.
///
/// `…` matches any text, and `<NAME>` one word. All runs of white space are equal, because IDs
/// are padded.
pub fn match_output(expected: &str, output: &str) -> Option<Vec<(String, String)>> {
    let normalize = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    match_from(&normalize(expected), &normalize(output))
}

fn match_from(pattern: &str, text: &str) -> Option<Vec<(String, String)>> {
    let Some(at) = pattern.find(['…', '<']) else {
        return (pattern == text).then(Vec::new);
    };
    let (literal, pattern) = pattern.split_at(at);
    if let Some(pattern) = pattern.strip_prefix('…') {
        let text = text.strip_prefix(literal.trim_end())?;
        let mut ends = (0..=text.len()).filter(|&end| text.is_char_boundary(end));
        return ends.find_map(|end| match_from(pattern.trim_start(), &text[end..]));
    }
    let text = text.strip_prefix(literal)?;
    let (placeholder, pattern) = pattern.split_at(pattern.find('>')? + 1);
    let delimiters = [' ', pattern.chars().next().unwrap_or(' ')];
    let (word, text) = text.split_at(text.find(delimiters).unwrap_or(text.len()));
    let mut values = match_from(pattern, text).filter(|_| !word.is_empty())?;
    values.push((placeholder.to_owned(), word.to_owned()));
    Some(values)
}
