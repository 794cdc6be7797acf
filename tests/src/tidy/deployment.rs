//! Checks that the flags, variables and metrics used in container files, systemd units, manifests
//! and dashboards exist.

/// The words in `text` that start with `prefix`.
fn words<'t>(text: &'t str, prefix: &'t str) -> impl Iterator<Item = &'t str> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    text.split(move |c| !is_part(c)).filter(move |word| word.starts_with(prefix))
}

/// The server variables and flags in `text` that are missing from the flag reference `flags`.
pub fn unknown_flags(text: &str, flags: &str) -> Vec<String> {
    let is_known = |word: &&str| flags.contains(&format!("`{word}`"));
    let flag_of = |variable: &str| variable.replacen("ETCD_", "--", 1).replace('_', "-");
    let variables =
        words(text, "ETCD_").filter(|word| !is_known(&flag_of(word).to_lowercase().as_str()));
    // Check only lines that pass flags to the server. Other lines may invoke other programs.
    let own = text.lines().filter(|line| line.contains("ETCD_NAME)") || line.contains("- --"));
    let given = own.flat_map(|line| words(line, "--")).filter(|word| !is_known(word));
    variables.chain(given).map(str::to_owned).collect()
}

/// The metrics that a dashboard queries and that are missing from the metric reference `metrics`.
pub fn unknown_metrics(dashboard: &str, metrics: &str) -> Vec<String> {
    let queried = ["etcd_", "instar_", "grpc_server", "process_"].into_iter();
    let queried = queried.flat_map(|prefix| words(dashboard, prefix));
    let unknown = queried.filter(|word| {
        let is_known = |suffix| metrics.contains(&format!("`{}`", word.trim_end_matches(suffix)));
        !word.contains("grpc_type") && !["_bucket", "_sum", "_count"].into_iter().any(is_known)
    });
    unknown.map(str::to_owned).collect()
}
