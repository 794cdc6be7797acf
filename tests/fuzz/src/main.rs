//! Fuzzes the parsers of untrusted bytes with libFuzzer. `cargo xtask fuzz` builds and runs it.
//!
//! ```text
//! fuzz                              lists the targets
//! fuzz TARGET DIRECTORY [FLAGS]     adds the seeds to a corpus, and fuzzes with libFuzzer's flags
//! fuzz TARGET FILE                  checks one input
//! ```
//!
//! No input may cause a panic, an arithmetic overflow or a large allocation. Each target has
//! further checks of its own.

mod input;
mod libfuzzer;
mod targets;

use std::path::Path;
use std::process::ExitCode;
use std::{env, fs, io};

use targets::{TARGETS, Target};

fn main() -> ExitCode {
    match run(&env::args().collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &[String]) -> Result<(), String> {
    let [program, name, path, flags @ ..] = arguments else {
        TARGETS.iter().for_each(|target| println!("{}", target.name));
        return Ok(());
    };
    let target = TARGETS.iter().find(|target| target.name == name);
    let target = target.ok_or_else(|| format!("unknown target {name:?}"))?;
    let failed = |error| format!("{path}: {error}");
    if Path::new(path).is_file() {
        let is_accepted = libfuzzer::check(target, &fs::read(path).map_err(failed)?);
        println!("passed: the input is {}", if is_accepted { "accepted" } else { "rejected" });
        return Ok(());
    }
    write_seeds(target, Path::new(path)).map_err(failed)?;
    let max_length = format!("-max_len={}", target.max_bytes);
    libfuzzer::run(target, [program, path, &max_length].into_iter().chain(flags))
}

/// A seed that is rejected would leave the code after the checksums unreached, without notice.
fn write_seeds(target: &Target, corpus: &Path) -> io::Result<()> {
    fs::create_dir_all(corpus)?;
    for (number, seed) in (target.seeds)().iter().enumerate() {
        fs::write(corpus.join(format!("seed-{number}")), seed)?;
        assert!(seed.len() <= target.max_bytes, "seed {number} is too long");
        assert!(libfuzzer::check(target, seed), "seed {number} is rejected");
    }
    Ok(())
}
