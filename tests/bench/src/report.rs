//! Formats results as text, Markdown or JSON: the medians of the runs, and the ratio of the
//! medians.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::measure::{Sample, Spread};

/// The metrics that are reported and that targets refer to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Metric {
    Throughput,
    Mean,
    P50,
    P99,
    Cpu,
    Peak,
    Resident,
    Anonymous,
    Generator,
    PutsKept,
    /// The p99 of the longest gaps between responses without a state machine switch; `P99` is the
    /// same with a switch. Printed below the table, not as a column.
    QuietPause,
    /// The mean duration of a filter. Also printed below the table.
    Filter,
    /// A figure of a scenario.
    Named(&'static str),
}

/// Columns of the tables, in order.
const COLUMNS: [Metric; 10] = [
    Metric::Throughput,
    Metric::Mean,
    Metric::P50,
    Metric::P99,
    Metric::Cpu,
    Metric::Peak,
    Metric::Resident,
    Metric::Anonymous,
    Metric::Generator,
    Metric::PutsKept,
];

impl Metric {
    /// The column's heading, unit included.
    pub fn name(self) -> &'static str {
        match self {
            Self::Throughput => "req/s",
            Self::Mean => "mean ms",
            Self::P50 => "p50 ms",
            Self::P99 => "p99 ms",
            Self::Cpu => "CPU µs/req",
            Self::Peak => "peak MiB",
            Self::Resident => "RSS MiB",
            Self::Anonymous => "anon MiB",
            Self::Generator => "gen µs/req",
            Self::PutsKept => "puts kept",
            Self::QuietPause => "p99 ms without a switch",
            Self::Filter => "ms per filter",
            Self::Named(name) => name,
        }
    }

    /// Whether the ratio between two servers is meaningful for this metric.
    fn is_comparable(self) -> bool {
        !matches!(self, Self::Generator | Self::PutsKept | Self::QuietPause | Self::Filter)
    }

    /// The metric's value in one run, or `None` if the workload does not have it.
    pub fn of(self, sample: &Sample) -> Option<f64> {
        let mib = |kib: u64| kib as f64 / 1024.0;
        Some(match self {
            Self::Throughput => sample.requests_per_s,
            Self::Mean => sample.mean_ms,
            Self::P50 => sample.p50_ms,
            Self::P99 => sample.p99_ms,
            Self::Cpu => sample.cpu_us,
            Self::Peak => mib(sample.memory.peak_kib),
            Self::Resident => mib(sample.memory.resident_kib),
            Self::Anonymous => mib(sample.memory.anonymous_kib),
            Self::Generator => sample.generator_us,
            Self::PutsKept => return sample.puts_kept,
            Self::QuietPause => sample.pauses?.quiet.p99_ms,
            Self::Filter => return sample.filter_ms,
            Self::Named(name) => sample.figures.iter().find(|figure| figure.0 == name)?.1,
        })
    }
}

/// The results of all subjects for one workload and cluster size.
#[derive(Debug)]
pub struct Comparison {
    pub members: usize,
    pub workload: &'static str,
    pub subjects: Vec<SubjectRuns>,
}

/// One subject's runs of a workload.
#[derive(Debug)]
pub struct SubjectRuns {
    pub label: String,
    pub samples: Vec<Sample>,
    /// The error of each failed run.
    pub failed_runs: Vec<String>,
}

impl SubjectRuns {
    /// The median of a metric over the runs, or `None` if no run succeeded.
    pub fn median(&self, metric: Metric) -> Option<f64> {
        median(self.samples.iter().filter_map(|sample| metric.of(sample)).collect())
    }

    /// The number of error responses across all runs.
    pub fn failures(&self) -> u64 {
        self.samples.iter().map(|sample| sample.failures).sum()
    }
}

impl Comparison {
    /// The first subject's median divided by the second's, if both exist.
    pub fn ratio(&self, metric: Metric) -> Option<f64> {
        let [first, second] = &self.subjects[..] else { return None };
        let (first, second) = (first.median(metric)?, second.median(metric)?);
        (second > 0.0).then_some(first / second)
    }

    /// The figures that any run has. Only scenarios have some.
    fn figures(&self) -> Vec<Metric> {
        let samples = self.subjects.iter().flat_map(|subject| &subject.samples);
        let mut figures = Vec::new();
        for &(name, _) in samples.flat_map(|sample| &sample.figures) {
            if !figures.contains(&Metric::Named(name)) {
                figures.push(Metric::Named(name));
            }
        }
        figures
    }
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => None,
        odd if odd % 2 == 1 => Some(values[middle]),
        _ => Some((values[middle - 1] + values[middle]) / 2.0),
    }
}

/// The table rows of a workload: one per subject, then their ratio.
fn rows(comparison: &Comparison) -> Vec<Vec<String>> {
    let line = |label: &str, values: Vec<Option<String>>| {
        let mut row = vec![comparison.workload.to_owned(), label.to_owned()];
        row.extend(values.into_iter().map(|text| text.unwrap_or_else(|| "-".into())));
        row
    };
    let mut rows = Vec::new();
    for subject in &comparison.subjects {
        let values = COLUMNS.iter().map(|&metric| subject.median(metric).map(format_value));
        rows.push(line(&subject.label, values.collect()));
    }
    if comparison.subjects.len() == 2 {
        let ratios = COLUMNS.iter().map(|&metric| {
            let ratio = comparison.ratio(metric).filter(|_| metric.is_comparable());
            ratio.map(|ratio| format!("{ratio:.2}"))
        });
        rows.push(line("ratio", ratios.collect()));
    }
    rows
}

/// Formats a number with about three significant digits and thousands separators.
fn format_value(value: f64) -> String {
    match value {
        value if value < 1.0 => format!("{value:.3}"),
        value if value < 10.0 => format!("{value:.2}"),
        value if value < 100.0 => format!("{value:.1}"),
        value => {
            let digits = format!("{value:.0}");
            let mut text = String::new();
            for (at, digit) in digits.chars().enumerate() {
                if at > 0 && (digits.len() - at) % 3 == 0 {
                    text.push(',');
                }
                text.push(digit);
            }
            text
        }
    }
}

/// A table whose first `names` columns are text, and whose other columns are numbers.
struct Table {
    names: usize,
    headings: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// The standard columns of several workloads.
    fn of_workloads(comparisons: &[Comparison]) -> Self {
        let headings = ["workload", "program"].into_iter().chain(COLUMNS.map(Metric::name));
        let rows = comparisons.iter().flat_map(rows).collect();
        Self { names: 2, headings: headings.map(str::to_owned).collect(), rows }
    }

    /// One row for each figure of a scenario, and one column for each subject.
    fn of_scenario(comparison: &Comparison) -> Self {
        let subjects = &comparison.subjects;
        let ratio = (subjects.len() == 2).then_some("ratio");
        let labels = subjects.iter().map(|subject| subject.label.as_str()).chain(ratio);
        let row = |metric: Metric| {
            let medians = subjects.iter().map(|it| it.median(metric).map(format_value));
            let ratio = ratio.map(|_| comparison.ratio(metric).map(|it| format!("{it:.2}")));
            let values = medians.chain(ratio).map(|text| text.unwrap_or_else(|| "-".into()));
            [metric.name().to_owned()].into_iter().chain(values).collect()
        };
        Self {
            names: 1,
            headings: [comparison.workload].into_iter().chain(labels).map(str::to_owned).collect(),
            rows: comparison.figures().into_iter().map(row).collect(),
        }
    }
}

/// Tables for a terminal.
pub fn text(comparisons: &[Comparison]) -> String {
    tables(comparisons, |text, Table { names, headings, rows }| {
        let width = |at: usize| {
            let cells = rows.iter().map(|row| &row[at]).chain([&headings[at]]);
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..headings.len()).map(width).collect();
        let mut print = |row: &[String]| {
            for (at, (cell, width)) in row.iter().zip(&widths).enumerate() {
                let gap = if at == 0 { "" } else { "  " };
                let padding = " ".repeat(width - cell.chars().count());
                // Left-align names and right-align numbers.
                *text += &if at < names {
                    format!("{gap}{cell}{padding}")
                } else {
                    format!("{gap}{padding}{cell}")
                };
            }
            text.truncate(text.trim_end().len());
            text.push('\n');
        };
        print(&headings);
        rows.iter().for_each(|row| print(row));
    })
}

/// Tables for `docs/benchmark.md`.
pub fn markdown(comparisons: &[Comparison]) -> String {
    tables(comparisons, |text, Table { names, headings, rows }| {
        let alignment = "---|".repeat(names) + &"--:|".repeat(headings.len() - names);
        *text += &format!("| {} |\n|{alignment}\n", headings.join(" | "));
        for row in &rows {
            let bold = row[1] == "ratio";
            let cells =
                row.iter().map(|cell| if bold { format!("**{cell}**") } else { cell.clone() });
            *text += &format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "));
        }
    })
}

/// One table per scenario, and one per cluster size for the other workloads. Each is followed by
/// notes on pauses and problems.
fn tables(comparisons: &[Comparison], print: impl Fn(&mut String, Table)) -> String {
    let mut text = String::new();
    let share_a_table = |left: &Comparison, right: &Comparison| {
        left.members == right.members && left.figures().is_empty() && right.figures().is_empty()
    };
    for group in comparisons.chunk_by(share_a_table) {
        let members = group[0].members;
        let title = if members == 1 { "One member".into() } else { format!("{members} members") };
        text += &format!("{title}\n\n");
        match group {
            [one] if !one.figures().is_empty() => print(&mut text, Table::of_scenario(one)),
            _ => print(&mut text, Table::of_workloads(group)),
        }
        text.push('\n');
        for (comparison, subject) in group
            .iter()
            .flat_map(|group| group.subjects.iter().map(move |subject| (group, subject)))
        {
            pauses(&mut text, comparison.workload, subject);
            if let Some(ms) = subject.median(Metric::Filter) {
                let (workload, label) = (comparison.workload, &subject.label);
                text += &format!("{workload}, {label}: a filter took {} ms\n", format_value(ms));
            }
            warnings(&mut text, comparison.workload, subject);
        }
    }
    text
}

/// Reports the gaps between responses for each run with state machine switches.
fn pauses(text: &mut String, workload: &str, subject: &SubjectRuns) {
    let words = |Spread { p50_ms, p99_ms, max_ms }: Spread| {
        format!("p50 {p50_ms:.1}, p99 {p99_ms:.1}, maximum {max_ms:.1} ms")
    };
    for pauses in subject.samples.iter().filter_map(|sample| sample.pauses) {
        let (switched, quiet) = (words(pauses.switched), words(pauses.quiet));
        // Writing to a String does not fail.
        let _ = writeln!(
            text,
            "{workload}, {}: longest gap between responses with a switch: {switched}; without: \
             {quiet}",
            subject.label
        );
    }
}

/// Reports the problems that make a subject's results less reliable.
fn warnings(text: &mut String, workload: &str, subject: &SubjectRuns) {
    /// A run is reported as noisy if other processes used more than this fraction of the host's
    /// CPU.
    const OTHERS_SHARE_MAX: f64 = 0.1;
    let label = &subject.label;
    for why in &subject.failed_runs {
        // Writing to a String does not fail.
        let _ = writeln!(text, "{workload}, {label}: a run failed: {why}");
    }
    if subject.failures() > 0 {
        let first = subject.samples.iter().find_map(|sample| sample.first_failure.as_deref());
        let (count, first) = (subject.failures(), first.unwrap_or_default());
        let _ = writeln!(text, "{workload}, {label}: {count} requests failed, first: {first}");
    }
    let others = subject.samples.iter().map(|sample| sample.others_share).fold(0.0, f64::max);
    if others > OTHERS_SHARE_MAX {
        let percent = others * 100.0;
        let _ = writeln!(text, "{workload}, {label}: noisy, {percent:.0} % other CPU use");
    }
}

/// All results, including individual runs.
pub fn json(comparisons: &[Comparison], machine: &str) -> Value {
    let run = |sample: &Sample| {
        let values =
            COLUMNS.iter().map(|&metric| (metric.name().to_owned(), json!(metric.of(sample))));
        let mut run: serde_json::Map<String, Value> = values.collect();
        for metric in [Metric::QuietPause, Metric::Filter] {
            run.insert(metric.name().into(), json!(metric.of(sample)));
        }
        run.extend(sample.figures.iter().map(|&(name, value)| (name.to_owned(), json!(value))));
        run.insert("requests".into(), json!(sample.requests));
        run.insert("failures".into(), json!(sample.failures));
        run.insert("first failure".into(), json!(sample.first_failure));
        run.insert("used by others".into(), json!(sample.others_share));
        Value::Object(run)
    };
    let comparison = |comparison: &Comparison| {
        let named = |value_of: &dyn Fn(Metric) -> Option<f64>| {
            let metrics = COLUMNS.into_iter().chain(comparison.figures());
            Value::Object(metrics.map(|it| (it.name().to_owned(), json!(value_of(it)))).collect())
        };
        let subject = |subject: &SubjectRuns| {
            json!({
                "program": subject.label,
                "median": named(&|metric| subject.median(metric)),
                "runs": subject.samples.iter().map(run).collect::<Vec<_>>(),
                "failed runs": subject.failed_runs,
            })
        };
        json!({
            "members": comparison.members,
            "workload": comparison.workload,
            "programs": comparison.subjects.iter().map(subject).collect::<Vec<_>>(),
            "ratio": named(&|metric| comparison.ratio(metric)),
        })
    };
    let comparisons: Vec<Value> = comparisons.iter().map(comparison).collect();
    json!({ "machine": machine, "comparisons": comparisons })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn comparison() -> Comparison {
        let runs = |label: &str, values: &[f64]| SubjectRuns {
            label: label.into(),
            samples: values
                .iter()
                .map(|&rate| Sample { requests_per_s: rate, ..Default::default() })
                .collect(),
            failed_runs: vec![],
        };
        let subjects =
            vec![runs("instar", &[3000.0, 100.0, 2500.0]), runs("etcd", &[1000.0, 1500.0])];
        Comparison { members: 1, workload: "put-1", subjects }
    }

    #[test]
    fn computes_medians_and_their_ratio() {
        let comparison = comparison();
        assert_eq!(comparison.subjects[0].median(Metric::Throughput), Some(2500.0));
        assert_eq!(comparison.subjects[1].median(Metric::Throughput), Some(1250.0));
        assert_eq!(comparison.ratio(Metric::Throughput), Some(2.0));
        assert_eq!(comparison.ratio(Metric::Mean), None);
        assert_eq!(median(vec![]), None);
    }

    #[test]
    fn tables_show_both_results_and_the_ratio() {
        let mut comparisons = vec![comparison()];
        let text = text(&comparisons);
        assert!(text.contains("put-1     instar   2,500"), "{text}");
        let markdown = markdown(&comparisons);
        assert!(markdown.contains("| **put-1** | **ratio** | **2.00** |"), "{markdown}");
        comparisons[0].subjects[0].failed_runs.push("exited".into());
        assert!(super::text(&comparisons).contains("put-1, instar: a run failed: exited"));
        let json = json(&comparisons, "a machine");
        assert_eq!(json["comparisons"][0]["ratio"]["req/s"], 2.0);
        assert_eq!(json["comparisons"][0]["programs"][0]["runs"].as_array().map(Vec::len), Some(3));
    }

    #[test]
    fn a_scenario_has_its_own_table_with_a_row_per_figure() {
        let mut scenario = Comparison { workload: "start", ..comparison() };
        scenario.subjects[0].samples[0].add("first start, ms", 100.0);
        scenario.subjects[1].samples[0].add("first start, ms", 400.0);
        let comparisons = [scenario, comparison()];
        let markdown = markdown(&comparisons);
        let table = "| start | instar | etcd | ratio |\n|---|--:|--:|--:|\n\
                     | first start, ms | 100 | 400 | 0.25 |\n\n";
        assert!(markdown.contains(table) && markdown.contains("| put-1 | etcd |"), "{markdown}");
        assert_eq!(json(&comparisons, "")["comparisons"][0]["ratio"]["first start, ms"], 0.25);
    }

    #[test]
    fn numbers_are_rounded_and_grouped() {
        let texts = [0.1234, 1.234, 12.34, 123.4, 1_234_567.8].map(format_value);
        assert_eq!(texts, ["0.123", "1.23", "12.3", "123", "1,234,568"]);
    }
}
