//! Checks the dependencies of both workspaces with cargo-deny and `deny.toml`.
//!
//! Invariant: advisories come only from a local database. Without one, their check is skipped.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::dist::write;
use crate::licenses::BUNDLED;
use crate::setup::{self, at};
use crate::skip::skip;

pub const DATABASE_VARIABLE: &str = "INSTAR_ADVISORY_DB";
/// Where below `db-path` cargo-deny 0.19 expects RustSec's database. It ends with a hash of the URL.
const DATABASE_NAME: &str = "advisory-db-3157b0e258782691";
const SECTION: &str = "[advisories]\n";

pub fn licenses_and_sources() -> Result<(), String> {
    check(
        &setup::workspace().join("deny.toml"),
        &["--allow=license-not-encountered", "licenses", "sources"],
    )
}

pub fn database() -> Option<PathBuf> {
    std::env::var_os(DATABASE_VARIABLE).map(PathBuf::from)
}

pub fn advisories() -> Result<(), String> {
    let Some(database) = database() else {
        return skip(&format!("set {DATABASE_VARIABLE} to a git clone of RustSec's advisory-db"));
    };
    let directory = setup::target_directory().join("advisories");
    setup::empty_directory(&directory)?;
    let link = directory.join(DATABASE_NAME);
    symlink(database.canonicalize().map_err(at(&database))?, &link).map_err(at(&link))?;
    // Only the configuration file can name the database.
    let original = setup::workspace().join("deny.toml");
    let text = fs::read_to_string(&original).map_err(at(&original))?;
    let (before, after) = text.split_once(SECTION).ok_or("deny.toml lacks [advisories]")?;
    let config = directory.join("deny.toml");
    write(&config, &format!("{before}{SECTION}db-path = {directory:?}\n{after}"))?;
    check(&config, &["--disable-fetch", "advisories"])
}

fn check(config: &Path, arguments: &[&str]) -> Result<(), String> {
    let Some(program) = setup::conda_program("cargo-deny", "cargo-deny", &["cargo-deny=0.19"])?
    else {
        return skip("cargo-deny not found; install it, or micromamba to have it downloaded");
    };
    for (workspace, _) in BUNDLED {
        let mut deny = Command::new(&program);
        deny.current_dir(setup::workspace().join(workspace));
        deny.args(["--workspace", "--locked", "check", "--config"]);
        setup::run(deny.arg(config).args(arguments))?;
    }
    Ok(())
}
