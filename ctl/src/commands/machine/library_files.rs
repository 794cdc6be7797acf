//! The sources of the built-in state machine. A new project gets a copy, so that it builds without
//! Instar's repository.

/// Replaces the library's own manifest, which refers to the workspace.
const MANIFEST: &str = include_str!("../../../templates/machine/library.toml");

/// Embeds files with their paths under `guest-kv/src/`.
macro_rules! sources {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../../../guest-kv/src/", $path)))),*]
    };
}

const SOURCES: &[(&str, &str)] = sources![
    "admission.rs",
    "applied.rs",
    "arena.rs",
    "auth/by_key.rs",
    "auth/grants.rs",
    "auth/intervals.rs",
    "auth/mod.rs",
    "auth/permission.rs",
    "auth/permitted.rs",
    "component.rs",
    "component/bindings.rs",
    "component/buffer.rs",
    "component/custom.rs",
    "custom.rs",
    "custom/own_tables.rs",
    "export.rs",
    "lease.rs",
    "lib.rs",
    "maintenance/alarm.rs",
    "maintenance/backup.rs",
    "maintenance/check.rs",
    "maintenance/hash.rs",
    "maintenance/metrics.rs",
    "maintenance/mod.rs",
    "maintenance/rebuild.rs",
    "memory.rs",
    "module_writes.rs",
    "mvcc/attachments.rs",
    "mvcc/bookmark.rs",
    "mvcc/compaction.rs",
    "mvcc/compaction/by_revision.rs",
    "mvcc/compaction_hash.rs",
    "mvcc/counters.rs",
    "mvcc/deferred.rs",
    "mvcc/holders.rs",
    "mvcc/index.rs",
    "mvcc/key_value.rs",
    "mvcc/listing.rs",
    "mvcc/mod.rs",
    "mvcc/range.rs",
    "mvcc/range_stream.rs",
    "mvcc/revision.rs",
    "mvcc/skips.rs",
    "mvcc/state.rs",
    "mvcc/txn.rs",
    "mvcc/usage.rs",
    "mvcc/watch.rs",
    "mvcc/write.rs",
    "mvcc/write_cost.rs",
    "rejection.rs",
    "tables.rs",
    "tenant/access.rs",
    "tenant/limits.rs",
    "tenant/mod.rs",
    "tenant/owners.rs",
    "tenant/predecessors.rs",
    "tenant/recount.rs",
    "testing.rs",
    "types.rs",
    "wire/auth.rs",
    "wire/lease.rs",
    "wire/mod.rs",
    "wire/request.rs",
    "wire/tenant.rs",
];

/// Whether a path under `src/` belongs in a copy.
pub(super) fn is_source(path: &str) -> bool {
    path.ends_with(".rs") && !path.starts_with("model/") && !path.ends_with("/tests.rs")
}

/// The path in the copy, and the text, of each file.
pub(super) fn files() -> impl Iterator<Item = (String, String)> {
    let manifest = MANIFEST.replace("{rust-version}", env!("CARGO_PKG_RUST_VERSION"));
    let source = |(path, text): &(&str, &str)| (format!("src/{path}"), (*text).to_owned());
    SOURCES.iter().map(source).chain([("Cargo.toml".to_owned(), manifest)])
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn find(root: &Path, directory: &Path, found: &mut Vec<String>) {
        for entry in std::fs::read_dir(root.join(directory)).expect("a directory") {
            let path = directory.join(entry.expect("an entry").file_name());
            if root.join(&path).is_dir() {
                find(root, &path, found)
            } else {
                found.push(path.to_string_lossy().into_owned())
            }
        }
    }

    #[test]
    fn every_source_file_is_embedded() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../guest-kv/src");
        let mut found = Vec::new();
        find(&root, Path::new(""), &mut found);
        found.retain(|path| is_source(path));
        found.sort();
        assert_eq!(found, SOURCES.iter().map(|(path, _)| *path).collect::<Vec<_>>());
    }

    #[test]
    fn manifest_has_the_version_features_and_dependencies_of_the_library() {
        let library = include_str!("../../../../guest-kv/Cargo.toml");
        let version = |manifest: &'static str| {
            manifest.lines().find(|line| line.starts_with("version")).expect("a version")
        };
        assert_eq!(version(MANIFEST), version(library));
        let settings = |manifest: &'static str| {
            let (_, rest) = manifest.split_once("[features]\n").expect("features");
            let is_end = |line: &&str| line.starts_with("[dev-") || line.starts_with("[lints");
            let is_model = |line: &str| line.starts_with("model") || line.contains("optional");
            let lines = rest.lines().take_while(|line| !is_end(line));
            let is_setting = |line: &&str| !line.is_empty() && !line.starts_with('#');
            lines.filter(is_setting).filter(|line| !is_model(line)).collect::<Vec<_>>()
        };
        assert_eq!(settings(MANIFEST), settings(library));
    }
}
