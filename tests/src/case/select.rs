//! Selects cases by the command line, with libtest's flags. Slow cases count as ignored tests.
//!
//! | Argument | Selects |
//! |---|---|
//! | None | All cases but the slow ones |
//! | `WORD` | The cases whose names contain it, slow or not |
//! | `--main`, `--skip-main` | Only the main cases; none of them |
//! | `--ignored`, `--include-ignored` | Only the slow cases; all cases |
//! | `--skip=WORD` | No case whose name contains it. `--skip=e2e::` skips all |

use super::{Case, Tier};

pub fn is_selected(case: &Case, arguments: &[String]) -> bool {
    let has = |flag: &str| arguments.iter().any(|word| word == flag);
    let words: Vec<&String> = arguments.iter().filter(|word| !word.starts_with('-')).collect();
    let is_in_tier = match case.tier {
        Tier::Main => !has("--ignored") && !has("--skip-main"),
        _ if has("--main") => false,
        Tier::Ci => !has("--ignored"),
        Tier::Slow => has("--ignored") || has("--include-ignored") || !words.is_empty(),
    };
    let mut skipped = arguments.iter().filter_map(|word| word.strip_prefix("--skip="));
    is_in_tier
        && (words.is_empty() || words.iter().any(|word| case.name.contains(word.as_str())))
        && !skipped.any(|word| format!("e2e::{}", case.name).contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::case::Schedule;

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
    fn main_cases_and_the_others_add_up() {
        let cases = crate::cases![area::quick: main, area::timed: early, area::long: slow];
        let chosen = |flag: &str| cases.map(|case| is_selected(&case, &[flag.to_owned()]));
        assert_eq!(chosen("--main"), [true, false, false]);
        assert_eq!(chosen("--skip-main"), [false, true, false]);
        assert_eq!(chosen("--quiet"), [true, true, false]);
    }

    #[test]
    fn words_select_from_both_tiers() {
        assert_eq!(selected(&["area::", "--skip=timed"]), ["area::quick", "area::long"]);
        assert!(selected(&["--skip=e2e::"]).is_empty());
    }
}
