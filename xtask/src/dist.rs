//! Builds the release archive: binaries, links, completions, man pages, manifests and a checksum.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{aarch64, setup, shipped};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
pub const PROGRAMS: [&str; 2] = ["instar", "instarctl"];
/// etcd's names for the binaries, which existing scripts use.
const LINKS: [(&str, &str); 3] =
    [("instar", "etcd"), ("instarctl", "etcdctl"), ("instarctl", "etcdutl")];
/// The names of `instarctl`, each with its own commands.
const CLIENTS: [&str; 3] = ["instarctl", "etcdctl", "etcdutl"];
const SHELLS: [&str; 4] = ["bash", "zsh", "fish", "powershell"];
/// Copied unchanged.
const DOCUMENTS: [&str; 4] = ["CHANGELOG.md", "LICENSE", "docs", "compose"];
/// The archive has its own README, because it has no sources to build.
const README: &str = include_str!("archive.md");
/// The first stage of the Dockerfile that needs no sources, and the old and new prefix of its
/// binaries.
const IMAGE_STAGE: &str = "FROM docker.io/library/busybox:";
const IMAGE_PROGRAMS: (&str, &str) = ("--from=build /out/", "");

/// Binaries built for distribution.
pub struct Programs {
    pub directory: PathBuf,
    /// Whether they are statically linked.
    pub is_static: bool,
    /// What runs them here, if they are cross-compiled for Arm.
    pub emulator: Option<PathBuf>,
}

impl Programs {
    /// The command that runs a copy of one of them.
    fn command(&self, copy: &Path) -> Command {
        match &self.emulator {
            Some(emulator) => aarch64::emulated(emulator, copy),
            None => Command::new(copy),
        }
    }
}

/// Builds static binaries if the toolchain allows it, and otherwise warns and builds dynamic ones.
pub fn build() -> Result<Programs, String> {
    let found = setup::static_target();
    let is_static = found.is_ok();
    let target = found.or_else(|why| {
        eprintln!("building dynamic binaries, which need this system's C library: {why}");
        setup::host_target()
    })?;
    let directory = shipped::native(&target)?;
    if is_static {
        for program in PROGRAMS {
            check_static(&directory.join(program))?;
        }
    }
    Ok(Programs { directory, is_static, emulator: None })
}

fn build_for_aarch64() -> Result<Programs, String> {
    let emulator = Some(aarch64::prepare()?);
    Ok(Programs { directory: shipped::for_aarch64()?, is_static: false, emulator })
}

/// Checks that a binary names no dynamic loader.
pub fn check_static(program: &Path) -> Result<(), String> {
    let headers = setup::output(Command::new("readelf").arg("--program-headers").arg(program))?;
    if headers.contains("INTERP") {
        Err(format!("{} is not static", program.display()))
    } else {
        Ok(())
    }
}

/// Copies and strips the binaries, links them under etcd's names, and precompiles the built-in
/// state machine.
pub fn install(programs: &Programs, to: &Path) -> Result<(), String> {
    create_dir(to)?;
    for program in PROGRAMS {
        let stripped = to.join(program);
        copy(&programs.directory.join(program), &stripped)?;
        let strip = if programs.emulator.is_some() { aarch64::STRIP } else { "strip" };
        setup::run(Command::new(strip).arg(&stripped))?;
    }
    for (program, link) in LINKS {
        let link = to.join(link);
        symlink(program, &link).map_err(|error| path_error(&link, &error))?;
    }
    setup::run(programs.command(&to.join("instar")).arg("--precompile"))
}

/// The directory of the files to upload.
pub fn directory() -> PathBuf {
    setup::workspace().join("target/dist")
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Archive {
    machine: &'static str,
    is_static: bool,
}

impl Archive {
    pub const NATIVE: Self = Self { machine: std::env::consts::ARCH, is_static: true };
    pub const AARCH64: Self = Self { machine: "aarch64", is_static: false };

    pub fn name(self) -> String {
        let kind = if self.is_static { "static" } else { "dynamic" };
        format!("instar-{VERSION}-{}-{}-{kind}", std::env::consts::OS, self.machine)
    }

    pub fn file_name(self) -> String {
        format!("{}.tar.gz", self.name())
    }

    /// Where `run` leaves what it has unpacked from the finished archive. Scripts rely on this place.
    pub fn unpacked(self) -> PathBuf {
        directory().join(self.name())
    }

    pub fn binaries(self) -> PathBuf {
        self.unpacked().join("bin")
    }
}

/// Builds the archive in `target/dist`, and unpacks it there.
pub fn run(options: &[String]) -> Result<(), String> {
    let (programs, machine) = match options {
        [] => (build()?, std::env::consts::ARCH),
        [option] if option == "--aarch64" => (build_for_aarch64()?, "aarch64"),
        _ => return Err(format!("the only option is --aarch64, not {options:?}")),
    };
    let archive = Archive { machine, is_static: programs.is_static };
    let staging = setup::target_directory().join("staging");
    let root = staging.join(archive.name());
    setup::empty_directory(&root)?;
    for part in ["completions", "man"] {
        create_dir(&root.join(part))?;
    }
    install(&programs, &root.join("bin"))?;
    let output = |program: &str, words: &[&str]| {
        let text = setup::output(programs.command(&root.join("bin").join(program)).args(words));
        text.map(|trimmed| trimmed + "\n")
    };
    for shell in SHELLS {
        for program in CLIENTS {
            let script = output(program, &["completion", shell])?;
            write(&root.join("completions").join(format!("{program}.{shell}")), &script)?;
        }
    }
    for program in CLIENTS {
        let page = output(program, &["help", "--man"])?;
        write(&root.join("man").join(format!("{program}.1")), &page)?;
    }
    let help = output("instar", &["--help"])?;
    write(&root.join("man").join("instar.8"), &man_page(VERSION, &help))?;
    write(&root.join("VERSION"), &output("instar", &["--version"])?)?;
    for document in DOCUMENTS {
        let from = setup::workspace().join(document);
        setup::run(Command::new("cp").arg("-r").arg(from).arg(&root))?;
    }
    write(&root.join("README.md"), README)?;
    crate::licenses::collect(&root.join("licenses"))?;
    if programs.is_static {
        let image = stages_from(&dockerfile()?, IMAGE_STAGE, IMAGE_PROGRAMS)?;
        write(&root.join("Dockerfile"), &image)?;
    }
    pack(&staging, archive)?;
    unpack(archive)
}

pub fn dockerfile() -> Result<String, String> {
    let path = setup::workspace().join("Dockerfile");
    fs::read_to_string(&path).map_err(|error| path_error(&path, &error))
}

/// The Dockerfile from the stage that starts with `first`, with the path prefix `there` replaced by
/// `here`.
pub fn stages_from(
    dockerfile: &str,
    first: &str,
    (there, here): (&str, &str),
) -> Result<String, String> {
    let (_, rest) =
        dockerfile.split_once(first).ok_or_else(|| format!("Dockerfile lacks {first:?}"))?;
    Ok(format!("{first}{}", rest.replace(there, here)))
}

fn pack(staging: &Path, archive: Archive) -> Result<(), String> {
    create_dir(&directory())?;
    let file = directory().join(archive.file_name());
    // These options make the archive reproducible.
    let same = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=@0"];
    let mut tar = Command::new("tar");
    setup::run(tar.current_dir(staging).args(same).arg("-czf").arg(&file).arg(archive.name()))?;
    let sum = file.with_added_extension("sha256");
    write(&sum, &checksum(&directory(), &archive.file_name())?)?;
    println!("{}\n{}", file.display(), sum.display());
    Ok(())
}

fn unpack(archive: Archive) -> Result<(), String> {
    setup::empty_directory(&archive.unpacked())?;
    let mut tar = Command::new("tar");
    tar.current_dir(archive.unpacked()).args(["--strip-components=1", "-xzf"]);
    setup::run(tar.arg(directory().join(archive.file_name())))
}

/// A line for `sha256sum --check`.
pub fn checksum(directory: &Path, name: &str) -> Result<String, String> {
    Ok(setup::output(Command::new("sha256sum").current_dir(directory).arg(name))? + "\n")
}

/// Converts the server's help to a man page. Headings end with a colon, and a flag's description
/// follows it on the next line.
fn man_page(version: &str, help: &str) -> String {
    let mut page = format!(
        ".TH INSTAR 8 \"\" \"Instar {version}\"\n\
         .SH NAME\ninstar \\- a coordination store that speaks etcd's v3 API\n"
    );
    for line in help.lines() {
        let text = line.trim_start().replace('\\', "\\e").replace('-', "\\-");
        // roff treats a line that starts with a dot or a quote as a request.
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

pub fn create_dir(path: &Path) -> Result<(), String> {
    fs::create_dir_all(path).map_err(|error| path_error(path, &error))
}

pub fn copy(from: &Path, to: &Path) -> Result<(), String> {
    fs::copy(from, to).map(drop).map_err(|error| path_error(from, &error))
}

pub fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| path_error(path, &error))
}

pub fn path_error(path: &Path, error: &std::io::Error) -> String {
    format!("{}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use super::{IMAGE_PROGRAMS, IMAGE_STAGE, dockerfile, stages_from};

    /// The project's Dockerfile compiles sources, which an archive does not have.
    #[test]
    fn archive_dockerfile_uses_prebuilt_binaries() {
        let image = stages_from(&dockerfile().unwrap(), IMAGE_STAGE, IMAGE_PROGRAMS).unwrap();
        assert!(image.contains("\nCOPY bin/ ") && image.contains("\nCOPY licenses/ "), "{image}");
        assert!(!image.contains("cargo") && !image.contains("--from=build"), "{image}");
    }
}
