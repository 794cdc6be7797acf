//! A release archive: the programs with their links, completions, man pages, manifests, and a checksum.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{setup, shipped};

const PROGRAMS: [&str; 2] = ["instar", "instarctl"];
/// Names that scripts know the programs by.
const LINKS: [(&str, &str); 3] =
    [("instar", "etcd"), ("instarctl", "etcdctl"), ("instarctl", "etcdutl")];
/// The names of `instarctl`, each with its own commands.
const CLIENTS: [&str; 3] = ["instarctl", "etcdctl", "etcdutl"];
const SHELLS: [&str; 4] = ["bash", "zsh", "fish", "powershell"];
/// What is copied as it is.
const DOCUMENTS: [&str; 3] = ["LICENSE", "docs", "compose"];
/// The archive's own: the project's tells how to build it, for which there are no sources here.
const README: &str = include_str!("archive.md");
/// The stage of the Dockerfile from which on no sources are needed; how it names the programs, and where they are here.
const IMAGE_STAGE: &str = "FROM docker.io/library/busybox:";
const IMAGE_PROGRAMS: (&str, &str) = ("--from=build /programs/", "bin/");

/// The programs, built for others to run.
pub struct Programs {
    pub directory: PathBuf,
    /// Whether they need no library of the system.
    pub is_static: bool,
}

/// Builds the programs, without a need for libraries if that can be had here; says so if not.
pub fn build() -> Result<Programs, String> {
    let found = setup::static_target();
    let is_static = found.is_ok();
    let target = found.or_else(|why| {
        eprintln!("the programs will be dynamic, for systems with this one's C library: {why}");
        setup::host_target()
    })?;
    shipped::server(&target)?;
    shipped::client(&target)?;
    let directory = shipped::directory(&target);
    for program in PROGRAMS.iter().filter(|_| is_static) {
        check_static(&directory.join(program))?;
    }
    Ok(Programs { directory, is_static })
}

/// A static program names no loader.
pub fn check_static(program: &Path) -> Result<(), String> {
    let headers = Command::new("readelf").arg("--program-headers").arg(program).output();
    let headers = headers.map_err(|error| format!("cannot start readelf: {error}"))?;
    match String::from_utf8_lossy(&headers.stdout).contains("INTERP") {
        true => Err(format!("{} is not static", program.display())),
        false => Ok(()),
    }
}

/// Copies the programs without what only debuggers need, and links them under etcd's names.
pub fn install(programs: &Programs, to: &Path) -> Result<(), String> {
    make(to)?;
    for program in PROGRAMS {
        let stripped = to.join(program);
        copy(&programs.directory.join(program), &stripped)?;
        setup::run(Command::new("strip").arg(&stripped))?;
    }
    for (program, link) in LINKS {
        let link = to.join(link);
        symlink(program, &link).map_err(|error| said(&link, &error))?;
    }
    Ok(())
}

/// Builds everything, and leaves the archive in `target/dist`.
pub fn run() -> Result<(), String> {
    let programs = build()?;
    let version = env!("CARGO_PKG_VERSION");
    let (system, machine) = (std::env::consts::OS, std::env::consts::ARCH);
    let kind = if programs.is_static { "static" } else { "dynamic" };
    let name = format!("instar-{version}-{system}-{machine}-{kind}");
    let dist = setup::workspace().join("target").join("dist");
    let root = dist.join(&name);
    fs::remove_dir_all(&root).ok();
    for part in ["completions", "man"] {
        make(&root.join(part))?;
    }
    install(&programs, &root.join("bin"))?;
    for shell in SHELLS {
        for program in CLIENTS {
            let script = output(&root.join("bin").join(program), &["completion", shell])?;
            write(&root.join("completions").join(format!("{program}.{shell}")), &script)?;
        }
    }
    for program in CLIENTS {
        let page = output(&root.join("bin").join(program), &["help", "--man"])?;
        write(&root.join("man").join(format!("{program}.1")), &page)?;
    }
    let help = output(&root.join("bin").join("instar"), &["--help"])?;
    write(&root.join("man").join("instar.8"), &man_page(version, &help))?;
    for document in DOCUMENTS {
        let from = setup::workspace().join(document);
        setup::run(Command::new("cp").arg("-r").arg(from).arg(&root))?;
    }
    write(&root.join("README.md"), README)?;
    if programs.is_static {
        let image = stages_from(&dockerfile()?, IMAGE_STAGE, IMAGE_PROGRAMS)?;
        write(&root.join("Dockerfile"), &image)?;
    }
    pack(&dist, &name)
}

pub fn dockerfile() -> Result<String, String> {
    let path = setup::workspace().join("Dockerfile");
    fs::read_to_string(&path).map_err(|error| said(&path, &error))
}

/// What a Dockerfile has from the stage on that begins so. The files that it takes from the stage before, where they are
/// `there`, are beside the new file as `here`.
pub fn stages_from(
    dockerfile: &str,
    first: &str,
    (there, here): (&str, &str),
) -> Result<String, String> {
    let (_, rest) =
        dockerfile.split_once(first).ok_or_else(|| format!("Dockerfile lacks {first:?}"))?;
    Ok(format!("{first}{}", rest.replace(there, here)))
}

fn pack(dist: &Path, name: &str) -> Result<(), String> {
    let archive = format!("{name}.tar.gz");
    // The same content gives the same archive.
    let same = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=@0"];
    let mut tar = Command::new("tar");
    tar.current_dir(dist).args(same).args(["-czf", &archive, name]);
    setup::run(&mut tar)?;
    let sum = Command::new("sha256sum")
        .current_dir(dist)
        .arg(&archive)
        .output()
        .map_err(|error| format!("cannot start sha256sum: {error}"))?;
    if !sum.status.success() {
        return Err("sha256sum failed".to_owned());
    }
    let sums = dist.join(format!("{archive}.sha256"));
    write(&sums, &String::from_utf8_lossy(&sum.stdout))?;
    println!("{}", dist.join(&archive).display());
    println!("{}", sums.display());
    Ok(())
}

/// The server's help as a page of the manual: its headings end with a colon, what a flag does stands below it.
fn man_page(version: &str, help: &str) -> String {
    let mut page = format!(
        ".TH INSTAR 8 \"\" \"Instar {version}\"\n\
         .SH NAME\ninstar \\- a coordination store that speaks etcd's v3 API\n"
    );
    for line in help.lines() {
        let text = line.trim_start().replace('\\', "\\e").replace('-', "\\-");
        // What begins with a dot or a quote would be a request.
        let guard = if text.starts_with(['.', '\'']) { "\\&" } else { "" };
        page += &match line.len() - line.trim_start().len() {
            _ if text.is_empty() => ".PP\n".to_owned(),
            0 if line.ends_with(':') => format!(".SH {text}\n"),
            2 => format!(".TP\n.B {text}\n"),
            _ => format!("{guard}{text}\n"),
        };
    }
    page
}

fn output(program: &PathBuf, words: &[&str]) -> Result<String, String> {
    let output = Command::new(program).args(words).output();
    let output = output.map_err(|error| said(program, &error))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("{} {words:?} ended with {}", program.display(), output.status)),
    }
}

pub fn make(path: &Path) -> Result<(), String> {
    fs::create_dir_all(path).map_err(|error| said(path, &error))
}

pub fn copy(from: &Path, to: &Path) -> Result<(), String> {
    fs::copy(from, to).map(drop).map_err(|error| said(from, &error))
}

pub fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| said(path, &error))
}

pub fn said(path: &Path, error: &std::io::Error) -> String {
    format!("{}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use super::{IMAGE_PROGRAMS, IMAGE_STAGE, dockerfile, stages_from};

    /// An archive had the project's Dockerfile, whose first stage compiles sources that are not there.
    #[test]
    fn an_archive_makes_its_image_of_its_programs() {
        let image = stages_from(&dockerfile().unwrap(), IMAGE_STAGE, IMAGE_PROGRAMS).unwrap();
        assert!(image.contains("\nCOPY bin/ "), "{image}");
        assert!(!image.contains("cargo") && !image.contains("--from=build"), "{image}");
    }
}
