//! Formats results as Markdown tables or JSON: each figure's median and range over the runs, and
//! the ratio of the medians.

use serde_json::{Map, Value, json};

use crate::figure;
use crate::meter::{Failures, Sample};
use crate::workload::Workload;

/// A run is reported as noisy if other processes used more than this fraction of the host's CPU.
const OTHERS_SHARE_MAX: f64 = 0.1;
/// With fewer runs, a range says too little about the noise.
const RUNS_MIN: usize = 3;

/// The results of all subjects for one workload and cluster size.
#[derive(Debug)]
pub struct Comparison {
    pub members: usize,
    pub workload: &'static Workload,
    pub subjects: Vec<Runs>,
}

/// One subject's runs of a workload.
#[derive(Debug, Default)]
pub struct Runs {
    pub label: &'static str,
    pub samples: Vec<Sample>,
    /// The error of each failed run.
    pub errors: Vec<String>,
}

/// A figure over the runs that have it.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    runs: usize,
    pub least: f64,
    median: f64,
    pub most: f64,
}

impl Runs {
    pub fn spread(&self, figure: &str) -> Option<Spread> {
        let mut values: Vec<f64> = self.samples.iter().filter_map(|it| it.get(figure)).collect();
        values.sort_by(f64::total_cmp);
        let (runs, least, most) = (values.len(), *values.first()?, *values.last()?);
        let median = values[(runs - 1) / 2].midpoint(values[runs / 2]);
        Some(Spread { runs, least, median, most })
    }

    pub fn median(&self, figure: &str) -> Option<f64> {
        Some(self.spread(figure)?.median)
    }

    /// The error responses of all runs.
    pub fn failures(&self) -> Failures {
        let mut all = Failures::default();
        self.samples.iter().for_each(|sample| all.merge(sample.failures.clone()));
        all
    }

    /// The problems that make the results less reliable.
    fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<_> =
            self.errors.iter().map(|error| format!("a run failed: {error}")).collect();
        warnings.extend(self.samples.iter().flat_map(|sample| sample.notes.clone()));
        if let Failures { count, first: Some(first) } = self.failures() {
            warnings.push(format!("{count} requests failed, first: {first}"));
        }
        let others = self.samples.iter().map(|sample| sample.others_share).fold(0.0, f64::max);
        if others > OTHERS_SHARE_MAX {
            warnings.push(format!("noisy, {:.0} % other CPU use", others * 100.0));
        }
        warnings
    }
}

impl Comparison {
    /// The first subject's median divided by the second's, if both exist.
    pub fn ratio(&self, figure: &str) -> Option<f64> {
        let [first, second] = &self.subjects[..] else { return None };
        Some(first.median(figure)? / second.median(figure)?).filter(|ratio| ratio.is_finite())
    }

    /// The ratio, with a mark unless the runs show a difference.
    fn marked_ratio(&self, figure: &str) -> Option<String> {
        let ratio = self.ratio(figure).filter(|_| figure != figure::GENERATOR)?;
        let (first, second) = (self.subjects[0].spread(figure)?, self.subjects[1].spread(figure)?);
        let overlap = first.least <= second.most && second.least <= first.most;
        let mark = match first.runs.min(second.runs) {
            ..RUNS_MIN => " ?",
            _ if overlap => " ≈",
            _ => "",
        };
        Some(format!("{ratio:.2}{mark}"))
    }

    /// The figures that any run has.
    pub fn figures(&self) -> Vec<&'static str> {
        let samples = self.subjects.iter().flat_map(|subject| &subject.samples);
        let mut figures = Vec::new();
        for &(name, _) in samples.flat_map(|sample| &sample.figures) {
            if !figures.contains(&name) {
                figures.push(name);
            }
        }
        figures
    }

    fn headings(&self) -> Vec<String> {
        let labels = self.subjects.iter().map(|subject| subject.label);
        let ratio = (self.subjects.len() == 2).then_some("ratio");
        let names = ["workload", "members", "figure"].into_iter();
        names.chain(labels).chain(ratio).map(str::to_owned).collect()
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |figure: &str| {
            let names = [self.workload.name.to_owned(), self.members.to_string(), figure.into()];
            let spreads = self.subjects.iter().map(|it| it.spread(figure).map(format_spread));
            let ratio = (self.subjects.len() == 2).then(|| self.marked_ratio(figure));
            let cells = spreads.chain(ratio).map(|cell| cell.unwrap_or_else(|| "-".into()));
            names.into_iter().chain(cells).collect()
        };
        let is_shown = |it: &&str| !(self.workload.is_scenario() && figure::STANDARD.contains(it));
        self.figures().into_iter().filter(is_shown).map(row).collect()
    }
}

fn format_spread(Spread { runs, least, median, most }: Spread) -> String {
    let [least, median, most] = [least, median, most].map(format_value);
    if runs == 1 { median } else { format!("{median} ({least}–{most})") }
}

/// Formats a number with about three significant digits and thousands separators.
fn format_value(value: f64) -> String {
    match value {
        ..1.0 => format!("{value:.3}"),
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => {
            let mut text = format!("{value:.0}");
            (1..text.len()).rev().skip(2).step_by(3).for_each(|at| text.insert(at, ','));
            text
        }
    }
}

/// One table for each series of workloads that have the same subjects, followed by its warnings.
/// The columns are aligned, so it also suits a terminal.
pub fn tables(comparisons: &[Comparison]) -> String {
    let mut text = String::new();
    for group in comparisons.chunk_by(|left, right| left.headings() == right.headings()) {
        let mut rows = vec![group[0].headings()];
        rows.extend(group.iter().flat_map(Comparison::rows));
        let width = |at: usize| rows.iter().map(|row| row[at].chars().count()).fold(0, usize::max);
        let widths: Vec<usize> = (0..rows[0].len()).map(width).collect();
        let is_text = |at| at == 0 || at == 2;
        let rule = |(at, width)| "-".repeat(width - 1) + if is_text(at) { "-" } else { ":" };
        rows.insert(1, widths.iter().enumerate().map(rule).collect());
        for row in rows {
            for (at, (cell, &width)) in row.iter().zip(&widths).enumerate() {
                text += &if is_text(at) {
                    format!("| {cell:<width$} ")
                } else {
                    format!("| {cell:>width$} ")
                };
            }
            text += "|\n";
        }
        text += "\n";
        for Comparison { workload, members, subjects } in group {
            for subject in subjects {
                let place = format!("{members} member(s), {}, {}", workload.name, subject.label);
                text.extend(subject.warnings().iter().map(|it| format!("{place}: {it}\n\n")));
            }
        }
    }
    text + "A cell is the median of the runs, with their range. A ratio may be noise if it is \
            marked:\n≈ where the ranges overlap, and ? where there are fewer than three runs."
}

/// All results, including individual runs.
pub fn json(comparisons: &[Comparison], machine: &str) -> Value {
    let comparison = |comparison: &Comparison| {
        let named = |value_of: &dyn Fn(&str) -> Option<f64>| -> Map<String, Value> {
            let optional = [figure::PUTS_KEPT, figure::QUIET_PAUSE, figure::FILTER];
            let figures = figure::STANDARD.into_iter().chain(optional).chain(comparison.figures());
            figures.map(|name| (name.to_owned(), json!(value_of(name)))).collect()
        };
        let run = |sample: &Sample| {
            let mut run = named(&|figure| sample.get(figure));
            run.insert("requests".into(), json!(sample.requests));
            run.insert("failures".into(), json!(sample.failures.count));
            run.insert("first failure".into(), json!(sample.failures.first));
            run.insert("notes".into(), json!(sample.notes));
            run.insert("used by others".into(), json!(sample.others_share));
            run
        };
        let subject = |subject: &Runs| {
            json!({
                "program": subject.label,
                "median": named(&|figure| subject.median(figure)),
                "runs": subject.samples.iter().map(run).collect::<Vec<_>>(),
                "failed runs": subject.errors,
            })
        };
        json!({
            "members": comparison.members,
            "workload": comparison.workload.name,
            "programs": comparison.subjects.iter().map(subject).collect::<Vec<_>>(),
            "ratio": named(&|figure| comparison.ratio(figure)),
        })
    };
    let comparisons: Vec<Value> = comparisons.iter().map(comparison).collect();
    json!({ "machine": machine, "comparisons": comparisons })
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::workload::WORKLOADS;

    /// The runs of Instar and etcd, each with one figure.
    pub fn comparison(workload: &str, figure: &'static str, values: [&[f64]; 2]) -> Comparison {
        let sample = |value| Sample { figures: vec![(figure, value)], ..Sample::default() };
        let runs = |(label, values): (_, &[f64])| Runs {
            label,
            samples: values.iter().copied().map(sample).collect(),
            errors: Vec::new(),
        };
        let subjects = ["instar", "etcd"].into_iter().zip(values).map(runs).collect();
        let workload = WORKLOADS.iter().find(|it| it.name == workload).expect(workload);
        Comparison { members: 1, workload, subjects }
    }

    fn rates(values: [&[f64]; 2]) -> Comparison {
        comparison("put-1", figure::RATE, values)
    }

    #[test]
    fn computes_medians_and_their_ratio() {
        let comparison = rates([&[3000.0, 100.0, 2500.0], &[1000.0, 1500.0]]);
        assert_eq!(comparison.subjects[0].median(figure::RATE), Some(2500.0));
        assert_eq!(comparison.subjects[1].median(figure::RATE), Some(1250.0));
        assert_eq!(comparison.ratio(figure::RATE), Some(2.0));
        assert_eq!(comparison.ratio(figure::MEAN), None);
        assert_eq!(rates([&[1.0], &[0.0]]).ratio(figure::RATE), None);
    }

    #[test]
    fn a_ratio_is_marked_unless_three_runs_of_each_lie_apart() {
        let marked = |other| rates([&[4.0, 6.0, 8.0], other]).marked_ratio(figure::RATE).unwrap();
        assert_eq!(marked(&[2.0, 3.0, 3.9]), "2.00");
        assert_eq!(marked(&[2.0, 3.0, 4.0]), "2.00 ≈");
        assert_eq!(marked(&[7.0, 12.0, 13.0]), "0.50 ≈");
        assert_eq!(marked(&[3.0, 3.0]), "2.00 ?");
    }

    #[test]
    fn tables_show_both_results_and_the_ratio() {
        let mut comparisons = [rates([&[300.0, 100.0, 200.0], &[400.0]])];
        comparisons[0].subjects[0].errors.push("exited".into());
        comparisons[0].subjects[1].samples[0].notes.push("no room".into());
        let expected = "| workload | members | figure |        instar | etcd |  ratio |\n\
                        | -------- | ------: | ------ | ------------: | ---: | -----: |\n\
                        | put-1    |       1 | req/s  | 200 (100–300) |  400 | 0.50 ? |\n\n\
                        1 member(s), put-1, instar: a run failed: exited\n\n\
                        1 member(s), put-1, etcd: no room\n";
        assert!(tables(&comparisons).starts_with(expected), "{}", tables(&comparisons));
        let json = json(&comparisons, "a machine");
        assert_eq!(json["comparisons"][0]["ratio"]["req/s"], 0.5);
        assert_eq!(json["comparisons"][0]["programs"][0]["runs"].as_array().map(Vec::len), Some(3));
    }

    #[test]
    fn a_scenario_shows_only_its_own_figures() {
        let mut scenario = comparison("start", figure::FIRST_START, [&[100.0], &[400.0]]);
        scenario.subjects[0].samples[0].add(figure::RATE, 1.0);
        assert_eq!(scenario.rows(), [["start", "1", "first start, ms", "100", "400", "0.25 ?"]]);
        assert_eq!(json(&[scenario], "")["comparisons"][0]["ratio"]["first start, ms"], 0.25);
    }

    #[test]
    fn numbers_are_rounded_and_grouped() {
        let texts = [0.1234, 1.234, 12.34, 123.4, 1_234.0, 1_234_567.8].map(format_value);
        assert_eq!(texts, ["0.123", "1.23", "12.3", "123", "1,234", "1,234,568"]);
    }
}
