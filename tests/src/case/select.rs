//! Selects cases by the command line, with libtest's flags. Slow cases count as ignored tests.
//!
//! | Argument | Selects |
//! |---|---|
//! | None | All cases but the slow ones |
//! | `WORD` | The cases whose names contain it, slow or not |
//! | `--main`, `--ci`, `--long`, `--ignored` | Only the cases of these tiers; the last is the slow one |
//! | `--alone`, `--skip-alone` | Only the cases that need an idle host; none of them |
//! | `--include-ignored` | All cases |
//! | `--skip=WORD` | No case whose name contains it. `--skip=e2e::` skips all |
//! | `--under=NAME,NAME`, `--under=all` | Each selected case under each of these conditions |
//! | `--under=preloaded`, `--under=external` | The same for the conditions that need `preload.c`, and for the others |
//! | `--sample=SEED` | Only one of the selected cases for each condition |

use anyhow::{Context, Result};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::{Case, Schedule, Tier};
use crate::condition::{self, Named};

const TIERS: [(&str, Tier); 4] =
    [("--main", Tier::Main), ("--ci", Tier::Ci), ("--long", Tier::Long), ("--ignored", Tier::Slow)];

/// A case, and the condition under which it runs.
pub type Pair<'c> = (&'c Case, Option<Named>);

pub fn with_conditions<'c>(cases: &[&'c Case], arguments: &[String]) -> Result<Vec<Pair<'c>>> {
    let value = |flag: &str| arguments.iter().find_map(|word| word.strip_prefix(flag));
    let with_preload = |wanted: bool| {
        let found = condition::ALL.into_iter().filter(move |(_, it)| it.needs_preload() == wanted);
        found.map(Some).collect()
    };
    let conditions = match value("--under=") {
        None => vec![None],
        Some("all") => condition::ALL.map(Some).to_vec(),
        Some("preloaded") => with_preload(true),
        Some("external") => with_preload(false),
        Some(names) => names.split(',').map(|name| named(name).map(Some)).collect::<Result<_>>()?,
    };
    let seed = value("--sample=").map(str::parse).transpose().context("--sample needs a number")?;
    let (mut random, mut pairs) = (seed.map(StdRng::seed_from_u64), Vec::new());
    for condition in conditions {
        match &mut random {
            Some(random) => pairs.extend(cases.choose(random).map(|case| (*case, condition))),
            None => pairs.extend(cases.iter().map(|case| (*case, condition))),
        }
    }
    Ok(pairs)
}

fn named(name: &str) -> Result<Named> {
    let known = condition::ALL.map(|(name, _)| name).join(", ");
    let found = condition::ALL.into_iter().find(|(each, _)| *each == name);
    found.with_context(|| format!("unknown condition {name}; use all, or some of {known}"))
}

pub fn is_selected(case: &Case, arguments: &[String]) -> bool {
    let has = |flag: &str| arguments.iter().any(|word| word == flag);
    let words: Vec<&String> = arguments.iter().filter(|word| !word.starts_with('-')).collect();
    let named = Vec::from_iter(TIERS.iter().filter(|(flag, _)| has(flag)).map(|(_, tier)| *tier));
    let is_in_tier = if named.is_empty() {
        case.tier != Tier::Slow || has("--include-ignored") || !words.is_empty()
    } else {
        named.contains(&case.tier)
    };
    let mut skipped = arguments.iter().filter_map(|word| word.strip_prefix("--skip="));
    let is_alone = case.schedule == Schedule::Alone;
    is_in_tier
        && !has(if is_alone { "--skip-alone" } else { "--alone" })
        && (words.is_empty() || words.iter().any(|word| case.name.contains(word.as_str())))
        && !skipped.any(|word| format!("e2e::{}", case.name).contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    mod area {
        use crate::case::{TestContext, Verdict};

        pub async fn quick(_: TestContext) -> anyhow::Result<Verdict> {
            Ok(Verdict::Passed)
        }
        pub use self::{quick as long, quick as timed};
    }

    const CASES: [Case; 3] = crate::cases![area::quick, area::long: slow, area::timed: alone slow];

    fn selected(arguments: &[&str]) -> Vec<&'static str> {
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        CASES.iter().filter(|case| is_selected(case, &arguments)).map(|case| case.name).collect()
    }

    #[test]
    fn tiers_divide_the_cases() {
        assert_eq!(selected(&[]), ["area::quick"]);
        assert_eq!(selected(&["--ignored"]), ["area::long", "area::timed"]);
        assert_eq!(selected(&["--include-ignored"]).len(), 3);
        assert_eq!(CASES.map(|it| it.schedule), [Schedule::Any, Schedule::Any, Schedule::Alone]);
    }

    #[test]
    fn flag_of_a_tier_selects_only_that_tier() {
        let cases = crate::cases![
            area::quick: main,
            area::timed: early,
            area::long: early long,
            area::long: slow,
        ];
        let chosen = |flag: &str| cases.map(|case| is_selected(&case, &[flag.to_owned()]));
        assert_eq!(chosen("--main"), [true, false, false, false]);
        assert_eq!(chosen("--ci"), [false, true, false, false]);
        assert_eq!(chosen("--long"), [false, false, true, false]);
        assert_eq!(chosen("--ignored"), [false, false, false, true]);
        assert_eq!(chosen("--quiet"), [true, true, true, false]);
    }

    #[test]
    fn cases_that_run_alone_and_the_others_add_up() {
        assert_eq!(selected(&["area::", "--alone"]), ["area::timed"]);
        assert_eq!(selected(&["area::", "--skip-alone"]), ["area::quick", "area::long"]);
    }

    #[test]
    fn words_select_from_both_tiers() {
        assert_eq!(selected(&["area::", "--skip=timed"]), ["area::quick", "area::long"]);
        assert!(selected(&["--skip=e2e::"]).is_empty());
    }

    #[test]
    fn conditions_multiply_the_cases_unless_they_are_sampled() {
        let count = |line: &str| {
            let arguments = Vec::from_iter(line.split(' ').map(str::to_owned));
            with_conditions(&CASES.each_ref(), &arguments).ok().map(|pairs| pairs.len())
        };
        assert_eq!(count("--quiet"), Some(3));
        assert_eq!(count("--under=1-cpu,distant"), Some(6));
        assert_eq!(count("--under=all --sample=7"), Some(condition::ALL.len()));
        assert_eq!(count("--under=external --sample=7"), Some(7));
        assert_eq!(count("--under=preloaded --sample=7"), Some(condition::ALL.len() - 7));
        assert_eq!(count("--under=water"), None);
    }
}
