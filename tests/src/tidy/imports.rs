//! The import graph of the product's crates, between modules.
//!
//! It is read from the source text: `use` declarations, and paths in code that start with `crate`,
//! `super`, `self` or the name of a module. A re-exported item counts for the module that defines
//! it. Tests are left out, since they may use anything.

use std::collections::{BTreeMap, BTreeSet};

use super::source::Source;

/// A module: the crate's source folder, then the names below it.
type ModulePath = Vec<String>;

/// The folders that hold the product's crates.
const PRODUCT: [&str; 4] = ["console/", "ctl/", "guest-kv/", "host/"];
/// Below these, not even the files of one folder may form a cycle.
const ACYCLIC: [&str; 2] = ["ctl/src", "host/storage/src/state"];
/// No chain of re-exports is longer.
const REEXPORTS_MAX: usize = 8;

/// One name that a `use` declaration brings into scope.
struct Import {
    path: Vec<String>,
    name: String,
    is_reexport: bool,
}

/// Each module, with the other modules of its crate that it uses.
fn graph(sources: &[Source]) -> BTreeMap<ModulePath, BTreeSet<ModulePath>> {
    let code: BTreeMap<ModulePath, &str> = sources
        .iter()
        .filter(|source| !source.is_test())
        .filter_map(|source| Some((module_of(&source.path)?, source.product_code())))
        .collect();
    let scopes =
        Scopes(code.iter().map(|(module, code)| (module.clone(), imports(code))).collect());
    let uses = |(module, code): (&ModulePath, &&str)| {
        let imported = scopes.0[module].iter().filter(|import| !import.is_reexport);
        let paths = imported.map(|import| import.path.clone()).chain(qualified_paths(code));
        let used = paths.filter_map(|path| scopes.definer(module, &path, REEXPORTS_MAX));
        (module.clone(), used.filter(|used| used != module).collect())
    };
    code.iter().map(uses).collect()
}

fn module_of(path: &str) -> Option<ModulePath> {
    if !PRODUCT.iter().any(|folder| path.starts_with(folder)) {
        return None;
    }
    let root = &path[..path.find("/src/")? + "/src".len()];
    let names = path[root.len() + 1..].strip_suffix(".rs")?.split('/');
    let is_root_file = |name: &str| name == "lib" || (name == "main" && root == "ctl/src");
    let names = names.filter(|name| *name != "mod" && !is_root_file(name));
    Some([root].into_iter().chain(names).map(str::to_owned).collect())
}

struct Scopes(BTreeMap<ModulePath, Vec<Import>>);

impl Scopes {
    /// The module that defines the item at `path`, as written in `from`. `None` for another crate's
    /// item, and for a path that names a module: only the use of an item is a dependency.
    fn definer(&self, from: &[String], path: &[String], hops: usize) -> Option<ModulePath> {
        let mut module = from.to_vec();
        for (at, name) in path.iter().enumerate() {
            let child = [&module[..], std::slice::from_ref(name)].concat();
            match name.as_str() {
                "crate" => module.truncate(1),
                "super" => drop(module.pop()),
                "self" => {}
                _ if self.0.contains_key(&child) => module = child,
                _ => {
                    let import = self.0.get(&module)?.iter().find(|import| import.name == *name);
                    return match import.filter(|_| name != "*") {
                        Some(import) => {
                            let path = [&import.path[..], &path[at + 1..]].concat();
                            self.definer(&module, &path, hops.checked_sub(1)?)
                        }
                        None => (at > 0).then_some(module),
                    };
                }
            }
        }
        None
    }
}

/// The lines that start a `use` declaration, with everything up to its semicolon.
fn declarations(code: &str) -> impl Iterator<Item = (bool, &str)> {
    code.match_indices("use ").filter_map(|(at, _)| {
        let before = code[..at].rsplit('\n').next()?.trim();
        let is_reexport = before.starts_with("pub") && !before.contains(' ');
        let tree = code[at + "use ".len()..].split(';').next()?;
        (is_reexport || before.is_empty()).then_some((is_reexport, tree))
    })
}

fn imports(code: &str) -> Vec<Import> {
    let mut imports = Vec::new();
    for (is_reexport, tree) in declarations(code) {
        // The prefixes of the open braces.
        let mut open: Vec<Vec<String>> = vec![Vec::new()];
        for piece in tree.split_inclusive(['{', '}', ',']) {
            let text = piece.trim_end_matches(['{', '}', ',']).trim();
            let (text, alias) = text.split_once(" as ").map_or((text, None), |(a, b)| (a, Some(b)));
            let mut path = open.last().cloned().unwrap_or_default();
            let names = text.split("::").filter(|name| !["", "self"].contains(name));
            path.extend(names.map(str::to_owned));
            if piece.ends_with('{') {
                open.push(path);
                continue;
            }
            if let Some(last) = path.last().filter(|_| !text.is_empty()) {
                let name = alias.unwrap_or(last).to_owned();
                imports.push(Import { path, name, is_reexport });
            }
            if piece.ends_with('}') {
                open.pop();
            }
        }
    }
    imports
}

/// Paths of two or more names outside `use` declarations.
fn qualified_paths(code: &str) -> Vec<Vec<String>> {
    let declared = declarations(code).map(|(_, tree)| format!("use {tree};"));
    let code = declared.fold(code.to_owned(), |code, declaration| code.replace(&declaration, ""));
    let paths = code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
    let names = |path: &str| path.trim_matches(':').split("::").map(str::to_owned).collect();
    paths.filter(|path| path.contains("::")).map(names).collect()
}

/// The import cycles that include a subfolder. Within each folder, a subfolder counts as one unit,
/// and so does the folder's own `mod.rs`. Files of one folder may use each other, except in
/// `ACYCLIC`.
pub fn cycles(sources: &[Source]) -> Vec<String> {
    let graph = graph(sources);
    let mut found = Vec::new();
    for folder in graph.keys() {
        let unit = |module: &ModulePath| {
            let rest = module.strip_prefix(&folder[..])?;
            Some(rest.first().map_or("mod.rs".to_owned(), String::clone))
        };
        let mut edges: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        let mut checked = BTreeSet::new();
        for (module, used) in &graph {
            let Some(from) = unit(module) else { continue };
            if module.len() > folder.len() + 1
                || ACYCLIC.iter().any(|it| folder.join("/").starts_with(it))
            {
                checked.insert(from.clone());
            }
            let used = used.iter().filter_map(unit).filter(|to| *to != from);
            edges.entry(from.clone()).or_default().extend(used);
        }
        for start in &checked {
            let cycle = shortest_cycle(&edges, start);
            found.extend(cycle.map(|cycle| format!("{}: {}", folder.join("/"), cycle.join(" > "))));
        }
    }
    found
}

fn shortest_cycle<'a>(
    edges: &'a BTreeMap<String, BTreeSet<String>>,
    start: &'a str,
) -> Option<Vec<&'a str>> {
    let mut seen = BTreeSet::new();
    let mut paths = std::collections::VecDeque::from([vec![start]]);
    while let Some(path) = paths.pop_front() {
        for next in edges.get(*path.last()?).into_iter().flatten() {
            let longer = [&path[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }
            if seen.insert(next) {
                paths.push_back(longer);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cycles if `raft/log/store.rs` has this text, and `raft/status.rs` uses the log.
    fn cycles_with(store: &str) -> Vec<String> {
        let files = [
            ("lib.rs", "mod raft;"),
            ("raft/mod.rs", "mod log;\nmod status;\npub use status::Status as Public;"),
            ("raft/status.rs", "use super::log::store::Store;"),
            ("raft/log/mod.rs", "pub mod store;"),
            ("raft/log/store.rs", store),
        ];
        cycles(&files.map(|(path, text)| Source::new(format!("host/src/{path}"), text.into())))
    }

    #[test]
    fn cycle_through_a_subfolder_is_found_in_every_form() {
        for text in [
            "use crate::raft::status::Status;",
            "use super::super::{log, status::{Other, Status}};",
            "use crate::raft::Public;",
            "use crate::raft::status::{self as s};\nfn f() { s::get() }",
            "fn f() { crate::raft::status::get() }",
            "#[cfg(test)]\nmod tests;\nuse crate::raft::status::*;",
        ] {
            assert_eq!(cycles_with(text), ["host/src/raft: log > status > log"], "{text}");
        }
    }

    #[test]
    fn cycle_between_files_is_found_only_in_listed_crates() {
        let files = [
            ("lib.rs", "mod a;\nmod b;"),
            ("a.rs", "use super::b::B;"),
            ("b.rs", "use super::a::A;"),
        ];
        let found = |root: &str| {
            cycles(&files.map(|(path, text)| Source::new(format!("{root}/{path}"), text.into())))
        };
        assert_eq!(found("ctl/src"), ["ctl/src: a > b > a", "ctl/src: b > a > b"]);
        assert_eq!(found("host/src"), [""; 0]);
    }

    #[test]
    fn tests_comments_and_other_crates_make_no_cycle() {
        for text in [
            "#[cfg(test)]\nmod tests { use crate::raft::Public; }",
            "// use crate::raft::Public;",
            "use tonic::status::Status;\nfn f() { Status::ok() }",
        ] {
            assert!(cycles_with(text).is_empty(), "{text}");
        }
    }
}
