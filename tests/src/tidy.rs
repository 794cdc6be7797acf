//! Source rules that the compiler does not check: import cycles, lengths, and generated files.
//! Every exception is listed with its reason.

mod bindings;
mod deployment;
mod features;
mod functions;
mod imports;
mod picture;
mod source;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use source::Source;

/// The length limit of a Rust file.
const FILE_LINES_MAX: usize = 800;
const LONG_FILES: [(&str, &str); 0] = [];
/// A function must fit a screen.
const FUNCTION_LINES_MAX: usize = 70;
const LONG_FUNCTIONS: [(&str, &str); 1] = [(
    "host/api/src/tests/grpc.rs::invalid_grpc_errors_match_grpc_go",
    "one table of requests and responses",
)];
/// ARCHITECTURE.md is a map, and must stay quick to read.
const ARCHITECTURE_LINES_MAX: usize = 200;
/// The files that may use `unsafe`.
const UNSAFE_FILES: [(&str, &str); 15] = [
    ("guest-kv/src/arena.rs", "an allocator"),
    ("guest-kv/src/export.rs", "it names a custom section"),
    ("sdk/src/module.rs", "it names a custom section"),
    ("host/musl/src/lib.rs", "it replaces functions of libc"),
    ("host/net/src/socket/accepted.rs", "it reads the kernel's counters of a TCP connection"),
    (
        "host/runtime/src/engine/cache.rs",
        "wasmtime cannot check a compiled artefact; its digest is checked",
    ),
    ("host/runtime/src/engine/mod.rs", "added code accesses the fuel counter in the host"),
    ("host/runtime/src/module/v2/memory.rs", "it protects the pages beyond `memory.size`"),
    ("modules/common/src/heap.rs", "an allocator"),
    ("sdk/src/component/getrandom.rs", "the getrandom crate passes its backend a raw pointer"),
    ("tests/fuzz/src/libfuzzer.rs", "it calls a C interface, and wraps the allocator"),
    ("tests/hostile/kv/src/lib.rs", "it violates the WIT interface on purpose"),
    ("tests/sim/src/world/heap.rs", "an allocator"),
    ("tests/sim/src/world/libc_calls.rs", "it replaces functions of libc"),
    ("tests/sim/src/world/threads.rs", "a thread reaches its coroutine through a pointer"),
];
/// Ways to start or block a thread that a simulator cannot schedule. `instar-env` has each of them.
const UNSCHEDULED: [&str; 9] = [
    "std::thread",
    "std::sync::mpsc",
    "Condvar",
    "task::spawn_blocking",
    "block_in_place",
    "blocking_recv",
    "blocking_send",
    "runtime::Builder",
    "thread::scope",
];
/// The folders of `host` whose threads the simulator schedules.
const SIMULATED: [&str; 9] =
    ["api", "apply", "metrics", "node", "offline", "raft", "runtime", "src", "storage"];
/// Their files that may use those ways.
const UNSCHEDULED_FILES: [(&str, &str); 3] = [
    (
        "host/runtime/src/engine/cache.rs",
        "it waits for another process, and only if it has to compile",
    ),
    ("host/storage/src/restore/file.rs", "a restore runs outside a server"),
    ("host/storage/src/state/file/catch_panic.rs", "it only names a result type"),
];
/// Ways to read the wall clock, in `std` and in the crate `jiff`.
const WALL_CLOCKS: [&str; 3] = ["SystemTime", "Timestamp::now", "ZonedDateTime::now"];
/// The server's files that may read it.
const WALL_CLOCK_FILES: [(&str, &str); 11] = [
    ("host/env/src/tick.rs", "only the phase of periodic work, so that timers expire together"),
    ("host/archive/src/clock.rs", "a time in an archive that is in the future is wrong"),
    ("console/src/backup.rs", "the name of a downloaded backup"),
    ("host/raft/src/clock.rs", "the leader stamps entries with it, for modules and for skips"),
    ("host/node/src/backup/last_backup.rs", "the age of the last backup outlasts a restart"),
    ("host/api/src/services/cluster.rs", "etcd derives a new member's ID from the time"),
    ("host/api/src/grpc/otel.rs", "span timestamps"),
    ("host/api/src/auth/tokens/jwt.rs", "a JWT has an absolute expiry time"),
    ("host/config/src/logging/mod.rs", "log timestamps"),
    ("host/config/src/logging/rotation.rs", "the names of rotated log files"),
    ("host/net/src/tls/self_signed.rs", "a certificate's validity period"),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

/// The files that git tracks, relative to the root. Without git, all that no tool wrote.
fn tracked() -> Vec<PathBuf> {
    let mut git = Command::new("git");
    let listed = git.current_dir(root()).args(["ls-files", "-z"]).output();
    match listed {
        Ok(output) if output.status.success() => {
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            let names = text.split('\0').filter(|name| !name.is_empty()).map(PathBuf::from);
            names.filter(|name| root().join(name).is_file()).collect()
        }
        _ => walked(),
    }
}

fn walked() -> Vec<PathBuf> {
    let (mut files, mut open) = (Vec::new(), vec![root()]);
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(directory).expect("a directory").flatten() {
            let (path, name) = (entry.path(), entry.file_name());
            let is_generated = name == "target" || name == "node_modules";
            if path.is_dir() && !is_generated && !name.to_string_lossy().starts_with('.') {
                open.push(path);
            } else if path.is_file() {
                files.push(path.strip_prefix(root()).expect("below the root").to_owned());
            }
        }
    }
    files.sort();
    files
}

/// All Rust files that are not generated. The tests share them, because parsing takes seconds.
fn sources() -> &'static [Source] {
    static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(read_sources);
    &SOURCES
}

fn read_sources() -> Vec<Source> {
    let is_source =
        |path: &PathBuf| !bindings::FILES.iter().any(|file| path == Path::new(file.path));
    let rust = tracked().into_iter().filter(|path| path.extension().is_some_and(|e| e == "rs"));
    let rust = rust.filter(is_source);
    let sources: Vec<Source> = rust
        .map(|path| {
            let text = fs::read_to_string(root().join(&path)).expect("a source file");
            Source::new(path.to_string_lossy().into_owned(), text)
        })
        .collect();
    assert!(sources.len() > 50, "the sources were not found");
    sources
}

/// Fails with the list of violations, if there are any.
fn expect_none(rule: &str, broken: &[String]) {
    assert!(broken.is_empty(), "{rule}:\n  {}", broken.join("\n  "));
}

/// docs/contributing/testing.md names the test that would catch each of etcd's known bugs here.
#[test]
fn track_record_names_existing_tests() {
    let record =
        fs::read_to_string(root().join("docs/contributing/testing.md")).expect("the record");
    let table = record.lines().skip_while(|line| !line.starts_with("| etcd issue"));
    let rows = table.skip(2).take_while(|line| line.starts_with("| "));
    let sources = sources();
    let mut missing = Vec::new();
    let mut count = 0;
    for row in rows {
        let found_by = row.trim_end_matches('|').rsplit('|').next().expect("a column");
        let names: Vec<&str> = found_by.split('`').skip(1).step_by(2).collect();
        count += 1;
        if names.is_empty() && !found_by.contains("it cannot occur") {
            missing.push(row.to_owned());
        }
        for name in names {
            let definition = format!("fn {name}(");
            if !sources.iter().any(|source| source.text.contains(&definition)) {
                missing.push(name.to_owned());
            }
        }
    }
    assert_eq!(count, 17, "rows");
    expect_none("the track record names tests that do not exist", &missing);
}

#[test]
fn guarantees_name_existing_tests() {
    let page = fs::read_to_string(root().join("docs/guarantees.md")).expect("the page");
    let cells = page.lines().filter_map(|row| row.strip_suffix(" |")?.rsplit('|').next());
    let names = Vec::from_iter(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
    assert!(names.len() > 20, "{names:?}");
    let sources = sources();
    let exists = |name: &&str| {
        let definition = format!("fn {}(", name.rsplit("::").next().unwrap_or(name));
        sources.iter().any(|source| source.text.contains(&definition))
    };
    let missing = Vec::from_iter(names.into_iter().filter(|name| !exists(name)).map(str::to_owned));
    expect_none("docs/guarantees.md names tests that do not exist", &missing);
}

/// Operators search the index for the text that they see. A quote must fit one line of the source.
#[test]
fn troubleshooting_quotes_existing_messages() {
    let page = fs::read_to_string(root().join("docs/troubleshooting.md")).expect("the page");
    let index = page.split("\n## ").find(|it| it.starts_with("Error messages")).expect("the index");
    let cells = index.lines().filter_map(|row| row.split('|').nth(1));
    let quotes = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let mut missing: Vec<String> = quotes.map(str::to_owned).collect();
    assert!(!missing.is_empty(), "the index has no messages");
    for source in sources() {
        let is_server = source.path.starts_with("host/") || source.path.starts_with("guest-kv/");
        if !is_server || source.is_test() {
            continue;
        }
        let lines = source.text.lines().take(source.product_code().lines().count());
        for line in lines.filter(|line| !line.trim_start().starts_with("//")) {
            missing.retain(|quote| !line.contains(quote.as_str()));
        }
    }
    expect_none("docs/troubleshooting.md quotes messages that the server lacks", &missing);
}

/// Only replay needs the rules of earlier environments, so no request or peer may depend on one.
#[test]
fn only_crates_that_apply_entries_read_the_rules_of_an_environment() {
    let readers = ["host/apply/", "host/runtime/", "host/offline/", "host/config/src/earlier/"];
    let is_product =
        |it: &Source| ["host/", "ctl/", "console/"].iter().any(|part| it.path.starts_with(part));
    let reads =
        |it: &Source| [".rules()", "Ruleset::"].iter().any(|name| it.product_code().contains(name));
    let is_reader = |it: &Source| readers.iter().any(|folder| it.path.starts_with(folder));
    let broken = sources()
        .iter()
        .filter(|it| is_product(it) && !it.is_test() && !is_reader(it) && reads(it));
    expect_none(
        "a rule is read outside the path that applies entries",
        &Vec::from_iter(broken.map(|it| it.path.clone())),
    );
}

#[test]
fn no_import_cycle_includes_a_subfolder() {
    expect_none("import cycles", &imports::cycles(sources()));
}

/// The names of a package and of all that it depends on.
fn dependencies(package: &str) -> Vec<String> {
    let lock = fs::read_to_string(root().join("Cargo.lock")).expect("Cargo.lock");
    let (mut open, mut reached) = (vec![package], Vec::new());
    while let Some(name) = open.pop() {
        reached.push(name);
        let header = format!("\nname = \"{name}\"\n");
        let lines =
            lock.split("[[package]]").filter(|it| it.contains(&header)).flat_map(str::lines);
        let needed = lines.filter_map(|line| line.strip_prefix(" \"")?.split([' ', '"']).next());
        open.extend(needed.filter(|name| !reached.contains(name)));
    }
    reached.into_iter().map(str::to_owned).collect()
}

#[test]
fn client_and_end_to_end_tests_do_not_depend_on_the_server() {
    for package in ["ctl", "tests"] {
        let reached = dependencies(package);
        let reaches = |name: &str| reached.iter().any(|it| it == name);
        assert!(reaches("redb"), "the lock file was not understood");
        assert!(!["openraft", "wasmtime", "instar-console"].into_iter().any(reaches), "{package}");
    }
}

/// The console has no way around the API.
#[test]
fn console_does_not_depend_on_the_server_or_its_storage() {
    let reached = dependencies("instar-console");
    let reaches = |name: &str| reached.iter().any(|it| it == name);
    assert!(reaches("similar"), "the lock file was not understood");
    assert!(!reaches("host") && !reaches("instar-storage"));
}

#[test]
fn code_has_no_todo_markers() {
    let markers = [["FIX", "ME"], ["XX", "X:"], ["HA", "CK:"]].map(|parts| parts.concat());
    let calls = ["todo!(", "unimplemented!(", "dbg!("];
    let mut broken = Vec::new();
    for source in sources() {
        for (number, (line, code)) in source.text.lines().zip(source.code.lines()).enumerate() {
            let left = markers.iter().any(|marker| line.contains(marker.as_str()))
                || calls.iter().any(|call| code.contains(call));
            if left {
                broken.push(format!("{}:{}: {}", source.path, number + 1, line.trim()));
            }
        }
    }
    expect_none("unfinished code", &broken);
}

/// A file that two crates compile has two meanings, and tools find only one of them.
#[test]
fn modules_have_no_path_attribute() {
    let has_one = |source: &&Source| {
        let code: String = source.code.split_whitespace().collect();
        code.contains(concat!("#[", "path="))
    };
    let broken: Vec<String> = sources().iter().filter(has_one).map(|it| it.path.clone()).collect();
    expect_none("a `path` attribute; use an ordinary module or a shared crate", &broken);
}

#[test]
fn unsafe_code_is_only_in_listed_files() {
    let allowed = |path: &str| UNSAFE_FILES.iter().any(|(file, _)| *file == path);
    let broken: Vec<String> = sources()
        .iter()
        .filter(|source| source.has_word("unsafe") && !allowed(&source.path))
        .map(|source| source.path.clone())
        .collect();
    expect_none("unsafe code without a reason in the list", &broken);
}

fn reads_wall_clock(source: &Source) -> bool {
    WALL_CLOCKS.iter().any(|clock| source.code.contains(clock))
}

/// Leases, elections and timeouts use the monotonic clock, so a clock jump cannot affect them.
#[test]
fn wall_clock_is_only_read_in_listed_files() {
    let allowed = |path: &str| WALL_CLOCK_FILES.iter().any(|(file, _)| *file == path);
    let broken: Vec<String> = sources()
        .iter()
        .filter(|source| ["host/", "console/"].iter().any(|part| source.path.starts_with(part)))
        .filter(|source| reads_wall_clock(source))
        .filter(|source| !allowed(&source.path))
        .map(|source| source.path.clone())
        .collect();
    expect_none("the wall clock is read without a reason in the list", &broken);
}

fn unscheduled_files() -> Vec<String> {
    let is_simulated = |source: &Source| {
        let folder = source.path.strip_prefix("host/").and_then(|path| path.split('/').next());
        folder.is_some_and(|it| SIMULATED.contains(&it))
    };
    let is_unscheduled =
        |source: &Source| UNSCHEDULED.iter().any(|name| source.product_code().contains(name));
    let found =
        sources().iter().filter(|it| is_simulated(it) && !it.is_test() && is_unscheduled(it));
    found.map(|source| source.path.clone()).collect()
}

#[test]
fn threads_start_and_block_only_through_the_environment() {
    assert_eq!(unscheduled_files(), UNSCHEDULED_FILES.map(|(path, _)| path), "use `instar-env`");
}

/// Otherwise a simulation would never lower the limit, or would try to and have no effect.
#[test]
fn simulator_lowers_exactly_the_tunable_limits() {
    let sources = sources();
    let names_after = |prefix: &str, part: &str| -> BTreeSet<String> {
        let texts = sources.iter().filter(|it| it.path.starts_with(part)).map(|it| &it.text);
        let rests = texts.flat_map(|text| text.split(prefix).skip(1));
        let is_of_name = |c: &char| c.is_ascii_uppercase() || *c == '_';
        let names = rests.map(|rest| rest.chars().take_while(is_of_name).collect::<String>());
        names.filter(|name| !name.is_empty()).collect()
    };
    let tunable =
        &names_after("tunable!(limits::", "host/") | &names_after("simulator::limit(\"", "host/");
    assert_eq!(names_after("(\"", "tests/sim/src/plan/"), tunable);
}

/// Otherwise rewording a message would disable one of the simulator's checks.
#[test]
fn simulator_looks_only_for_messages_that_the_server_has() {
    let sources = sources();
    let messages = sources.iter().find(|it| it.path == "tests/sim/src/world/messages.rs").unwrap();
    let parts: Vec<&str> = messages.text.split('"').skip(1).step_by(2).collect();
    assert!(!parts.is_empty());
    let server =
        sources.iter().filter(|it| it.path.starts_with("host/") && !it.path.contains("test"));
    let lines = server.flat_map(|it| it.text.lines());
    let lines: Vec<&str> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    let is_missing = |part: &&str| !lines.iter().any(|line| line.contains(part));
    assert_eq!(parts.into_iter().filter(is_missing).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn files_and_functions_are_within_length_limits() {
    let mut broken = Vec::new();
    for source in sources() {
        let lines = source.text.lines().count();
        let excused =
            |list: &[(&str, &str)], name: &str| list.iter().any(|(known, _)| *known == name);
        if lines > FILE_LINES_MAX && !excused(&LONG_FILES, &source.path) {
            broken.push(format!("{}: {lines} lines, {FILE_LINES_MAX} at most", source.path));
        }
        for function in functions::functions(source) {
            let name = format!("{}::{}", source.path, function.name);
            if function.lines > FUNCTION_LINES_MAX && !excused(&LONG_FUNCTIONS, &name) {
                let lines = function.lines;
                broken.push(format!("{name}: {lines} lines, {FUNCTION_LINES_MAX} at most"));
            }
        }
    }
    expect_none("too long", &broken);
}

/// An exception that is no longer needed must be removed.
#[test]
fn exceptions_are_needed() {
    let sources = sources();
    let find = |path: &str| sources.iter().find(|source| source.path == path);
    for (path, _) in LONG_FILES {
        let long = find(path).is_some_and(|source| source.text.lines().count() > FILE_LINES_MAX);
        assert!(long, "{path} is not too long any more");
    }
    for (name, _) in LONG_FUNCTIONS {
        let (path, function) = name.rsplit_once("::").expect("path::function");
        let all = find(path).map(functions::functions).unwrap_or_default();
        let long =
            all.iter().any(|known| known.name == function && known.lines > FUNCTION_LINES_MAX);
        assert!(long, "{name} is not too long any more");
    }
    for (path, _) in UNSAFE_FILES {
        assert!(
            find(path).is_some_and(|source| source.has_word("unsafe")),
            "{path} has no unsafe code"
        );
    }
    for (path, _) in WALL_CLOCK_FILES {
        assert!(find(path).is_some_and(reads_wall_clock), "{path} reads no wall clock");
    }
}

#[test]
fn every_module_has_a_header() {
    let opens = |source: &&Source| source.text.starts_with("//!") || source.text.starts_with("#!");
    let broken: Vec<String> =
        sources().iter().filter(|source| !opens(source)).map(|s| s.path.clone()).collect();
    expect_none("a file does not open with //!", &broken);
}

#[test]
fn architecture_page_is_short() {
    let map = fs::read_to_string(root().join("ARCHITECTURE.md")).expect("ARCHITECTURE.md");
    let lines = map.lines().count();
    assert!(lines <= ARCHITECTURE_LINES_MAX, "{lines} lines, {ARCHITECTURE_LINES_MAX} at most");
}

/// A path on one developer's host means nothing on another.
#[test]
fn no_file_has_a_host_specific_path() {
    let places =
        [["/ro", "ot/"], ["/wo", "rk/"], ["/Use", "rs/"], ["/tmp/", "wt"], ["/tmp/tar", "get"]];
    let places = places.map(|parts| parts.concat());
    let mut broken = Vec::new();
    for path in tracked() {
        let Ok(text) = fs::read_to_string(root().join(&path)) else { continue };
        for (number, line) in text.lines().enumerate() {
            // After a letter, it is part of a URL or a module name.
            let names = |place: &String| {
                line.match_indices(place.as_str()).any(|(at, _)| {
                    !line[..at].ends_with(|c: char| c.is_alphanumeric() || ".-_}$/".contains(c))
                })
            };
            if places.iter().any(names) {
                broken.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
            }
        }
    }
    expect_none("a host-specific path", &broken);
}

#[test]
fn manifests_name_existing_flags_and_metrics() {
    let text = |path: &str| fs::read_to_string(root().join(path)).expect(path);
    let (flags, metrics) = (text("docs/flags.md"), text("docs/metrics.md"));
    let (metrics, _missing) = metrics.rsplit_once("\n## ").expect("two lists");
    for path in [
        "Dockerfile",
        "compose/compose.yaml",
        "compose/systemd/instar.service",
        "compose/kubernetes/instar.yaml",
        "compose/helm/instar/templates/statefulset.yaml",
    ] {
        let unknown = deployment::unknown_flags(&text(path), &flags);
        assert!(unknown.is_empty(), "{path}: {unknown:?}");
    }
    for path in [
        "compose/grafana/dashboards/etcd.json",
        "compose/grafana/dashboards/instar.json",
        "compose/alerts.yaml",
        "docs/overload.md",
        "docs/monitoring.md",
    ] {
        let unknown = deployment::unknown_metrics(&text(path), metrics);
        assert!(unknown.is_empty(), "{path}: {unknown:?}");
    }
    assert_eq!(deployment::unknown_flags("ETCD_NAMED: x", &flags), ["ETCD_NAMED"]);
    assert_eq!(deployment::unknown_metrics("etcd_no_such_bucket", metrics).len(), 1);
}

/// Run it with INSTAR_WRITE_DOCS=1 to regenerate them.
#[test]
fn bindings_match_wit_files() {
    for file in &bindings::FILES {
        let (path, generated) = (root().join(file.path), file.generated(&root()));
        if std::env::var_os("INSTAR_WRITE_DOCS").is_some() {
            fs::write(&path, &generated).expect("write the file");
        }
        assert!(
            fs::read_to_string(&path).is_ok_and(|kept| kept == generated),
            "{} differs from {}: INSTAR_WRITE_DOCS=1 cargo test -p tests tidy",
            file.path,
            file.wit_path
        );
    }
}

/// `cargo test` succeeds if its filter matches nothing.
#[test]
fn unit_tests_that_xtask_selects_exist() {
    let sources = sources();
    for name in ["crashes_at_every_step()", "fuel_of_wasmtime_48()", "mod fuel_corpus;"] {
        let has_it = |it: &Source| it.path.starts_with("host/") && it.code.contains(name);
        assert!(sources.iter().any(has_it), "xtask selects tests by {name}");
    }
}

/// Run it with INSTAR_WRITE_DOCS=1 to regenerate it.
#[test]
fn picture_matches_tutorial() {
    let page = fs::read_to_string(root().join("docs/tutorial.md")).expect("the tutorial");
    let path = root().join("docs/images/tutorial.svg");
    if std::env::var_os("INSTAR_WRITE_DOCS").is_some() {
        fs::write(&path, picture::drawn(&page)).expect("write the file");
    }
    let kept = fs::read_to_string(&path).expect("the picture");
    assert!(
        kept == picture::drawn(&page),
        "docs/images/tutorial.svg differs from docs/tutorial.md: INSTAR_WRITE_DOCS=1 cargo test -p tests tidy"
    );
}
