//! Regular expressions that are compiled before they are needed.
//!
//! `regex` builds its automaton while it matches. A call's memory is discarded, so every call would
//! build the same states again. Matching [`samples`] in `init` builds them once.

use std::cell::RefCell;
use std::collections::BTreeMap;

use cel::common::types::{CelBool, CelString};
use cel::{DeclarationError, Env, ExecutionError};
use regex::Regex;
use regex_syntax::hir::{Class, Hir, HirKind};

/// Samples per pattern.
const SAMPLES: usize = 48;
/// The steps that generate one sample, which also bound its length.
const SAMPLE_STEPS: usize = 128;
/// The most that a sample repeats a part of the pattern, beyond the minimum.
const REPETITIONS: u32 = 24;

thread_local! {
    /// The patterns of `matches` in all compiled expressions. A function of `cel` has no state.
    static PATTERNS: RefCell<BTreeMap<String, Regex>> = const { RefCell::new(BTreeMap::new()) };
}

pub(crate) fn register(pattern: &str) -> Result<(), String> {
    let regex = Regex::new(pattern).map_err(|error| error.to_string())?;
    PATTERNS.with_borrow_mut(|patterns| patterns.insert(pattern.to_owned(), regex));
    Ok(())
}

pub(crate) fn declare_matches(env: &mut Env) -> Result<(), DeclarationError> {
    cel::add_overload!(env, fn matches: (CelString, CelString) -> Result<CelBool>)?;
    cel::add_member_overload!(env, fn matches: (CelString, CelString) -> Result<CelBool>)
}

fn matches(text: &CelString<'_>, pattern: &CelString<'_>) -> Result<CelBool, ExecutionError> {
    PATTERNS.with_borrow(|patterns| match patterns.get(pattern.inner()) {
        Some(regex) => Ok(CelBool::from(regex.is_match(text.inner()))),
        None => Err(ExecutionError::function_error("matches", "the pattern is not a literal")),
    })
}

/// Matches samples against the patterns of all compiled expressions, while `proceed` returns true.
pub fn warm_expressions(proceed: impl Fn() -> bool) {
    PATTERNS.with_borrow(|patterns| {
        for (pattern, regex) in patterns {
            for sample in samples(pattern).take_while(|_| proceed()) {
                std::hint::black_box(regex.is_match(&sample));
            }
        }
    });
}

/// Typical texts that match `pattern`, always the same. There are none if it is invalid.
pub fn samples(pattern: &str) -> impl Iterator<Item = String> + use<> {
    let tree = regex_syntax::parse(pattern).ok();
    let mut sampler = Sampler { state: 1, steps: 0, text: String::new() };
    (0..SAMPLES).map_while(move |_| {
        sampler.steps = 0;
        sampler.append(tree.as_ref()?);
        Some(std::mem::take(&mut sampler.text))
    })
}

struct Sampler {
    /// Of a linear congruential generator.
    state: u32,
    steps: usize,
    text: String,
}

impl Sampler {
    fn below(&mut self, bound: usize) -> usize {
        self.state = self.state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (self.state >> 16) as usize % bound.max(1)
    }

    fn append(&mut self, node: &Hir) {
        self.steps += 1;
        if self.steps > SAMPLE_STEPS {
            return;
        }
        match node.kind() {
            HirKind::Empty | HirKind::Look(_) | HirKind::Class(Class::Bytes(_)) => {}
            HirKind::Literal(literal) => self.text += &String::from_utf8_lossy(&literal.0),
            HirKind::Class(Class::Unicode(class)) => {
                let printable = class.iter().take_while(|range| range.start() <= '~');
                let choices: Vec<char> =
                    printable.flat_map(|it| it.start().max(' ')..=it.end().min('~')).collect();
                let choice = self.below(choices.len());
                self.text.extend(choices.get(choice));
            }
            HirKind::Repetition(repetition) => {
                let optional = repetition.max.map_or(u32::MAX, |max| max - repetition.min);
                let more = self.below(optional.min(REPETITIONS) as usize + 1);
                for _ in 0..(repetition.min as usize).min(SAMPLE_STEPS) + more {
                    self.append(&repetition.sub);
                }
            }
            HirKind::Capture(capture) => self.append(&capture.sub),
            HirKind::Concat(parts) => parts.iter().for_each(|part| self.append(part)),
            HirKind::Alternation(choices) => {
                let choice = self.below(choices.len());
                choices.iter().skip(choice).take(1).for_each(|choice| self.append(choice));
            }
        }
    }
}
