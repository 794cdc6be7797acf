//! Builds the container image from local binaries and tests it. The image has no base, so no
//! registry is needed.
//!
//! The last stage of `Dockerfile` defines the image. Only the source of its files differs here.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{dist, e2e, setup};

const ENGINES: [&str; 2] = ["docker", "podman"];
const IMAGE: &str = "instar:test";
/// Catches unintended growth, such as unstripped binaries. The image has about 120 MB.
const IMAGE_BYTES_MAX: u64 = 130_000_000;
const BUSYBOX: [&str; 2] = ["/bin/busybox", "/usr/bin/busybox"];
/// A `bash` for callers that expect one.
const BASH: &str = "#!/bin/sh\nexec sh \"$@\"\n";
const LAST_STAGE: &str = "FROM scratch\n";
/// The prefix of the files that the last stage copies, and its replacement.
const FILES: (&str, &str) = ("--from=files /", "");
/// Where the previous stage creates the directories that the image's user owns.
const WRITABLE: &str = "/writable/";

/// The CAs for an archive in S3, on this host and in the image.
const CERTIFICATES: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Builds and tests the image. `--quick` uses the dynamic release build and its libraries.
pub fn run(options: &[String]) -> Result<(), String> {
    let engine = engine()?;
    let context = setup::target_directory().join("image");
    let programs = match options {
        [] => dist::build()?,
        // The test build's binaries would exceed the size limit.
        [option] if option == "--quick" => {
            let directory = setup::build_release(&["instar", "instarctl"])?;
            dist::Programs { directory, is_static: false, emulator: None }
        }
        other => return Err(format!("the only option is --quick, not {other:?}")),
    };
    if options.is_empty() && !programs.is_static {
        return Err("an image without a base needs static binaries".to_owned());
    }
    lay_out(&programs, &context)?;
    build(engine, &context)?;
    check_size(engine)?;
    let mut test = e2e::on_test_build()?;
    // The user asked for this test, so skipping it is a failure.
    test.env("CI", "true");
    setup::run(test.env("INSTAR_IMAGE", IMAGE).env("INSTAR_ENGINE", engine))
}

/// Fills a new directory with the last stage of the Dockerfile, and the files that it copies.
pub fn lay_out(programs: &dist::Programs, context: &Path) -> Result<(), String> {
    setup::empty_directory(context)?;
    let to = context.join("programs");
    dist::install(programs, &to.join("usr/local/bin"))?;
    if !programs.is_static {
        install_libraries(&programs.directory.join("instar"), &to)?;
    }
    install_shell(&to.join("bin"))?;
    crate::licenses::collect(&to.join("usr/share/licenses/instar"))?;
    let certificates = to.join(CERTIFICATES.trim_start_matches('/'));
    dist::create_dir(certificates.parent().unwrap_or(&to))?;
    fs::copy(CERTIFICATES, certificates).map_err(setup::at(CERTIFICATES.as_ref()))?;
    let dockerfile = dist::dockerfile()?;
    for word in dockerfile.split_whitespace().filter(|word| word.starts_with(WRITABLE)) {
        dist::create_dir(&context.join(word.trim_start_matches('/')))?;
    }
    let last_stage = dist::stages_from(&dockerfile, LAST_STAGE, FILES)?;
    dist::write(&context.join("Dockerfile"), &last_stage)
}

fn check_size(engine: &str) -> Result<(), String> {
    let size = output(engine, &["image", "inspect", "--format", "{{.Size}}", IMAGE])?;
    println!("{IMAGE}: {size} bytes, built by {engine}");
    match size.parse::<u64>() {
        Ok(bytes) if bytes <= IMAGE_BYTES_MAX => Ok(()),
        Ok(_) => Err(format!("the image is larger than {IMAGE_BYTES_MAX} bytes")),
        Err(_) => Err(format!("{engine} reported an invalid image size: {size:?}")),
    }
}

/// Copies the loader and the shared libraries of a binary. The libraries go beside the C library, because the image
/// has no `ld.so.cache` that names other directories.
fn install_libraries(program: &Path, to: &Path) -> Result<(), String> {
    let listed = output("ldd", &[&program.to_string_lossy()])?;
    let files = Vec::from_iter(listed.lines().filter_map(|line| {
        let mut words = line.split_whitespace().map(Path::new);
        Some((words.clone().next()?, words.find(|word| word.is_absolute())?))
    }));
    let libc = files.iter().find(|(name, _)| name.ends_with("libc.so.6"));
    let directory = libc.and_then(|(_, file)| file.parent()).ok_or("ldd lists no C library")?;
    for (name, file) in &files {
        // The loader's name is its whole path.
        let copy = to.join(directory.join(name).iter().skip(1).collect::<PathBuf>());
        dist::create_dir(copy.parent().unwrap_or(to))?;
        fs::copy(file, &copy).map_err(setup::at(file))?;
    }
    Ok(())
}

/// Installs busybox, for debugging inside the container.
fn install_shell(to: &Path) -> Result<(), String> {
    let found = BUSYBOX.iter().map(Path::new).find(|path| path.is_file());
    let found = found.ok_or("busybox not found; on Debian, install busybox-static")?;
    dist::check_static(found)?;
    dist::create_dir(to)?;
    let describe = |error: std::io::Error| format!("{}: {error}", to.display());
    fs::copy(found, to.join("busybox")).map_err(describe)?;
    let names = output(&found.to_string_lossy(), &["--list"])?;
    for name in names.lines().filter(|name| *name != "busybox") {
        symlink("busybox", to.join(name)).map_err(describe)?;
    }
    let bash = to.join("bash");
    dist::write(&bash, BASH)?;
    fs::set_permissions(&bash, fs::Permissions::from_mode(0o755)).map_err(describe)
}

/// The first container engine that responds.
fn engine() -> Result<&'static str, String> {
    let answers = |engine: &&&str| output(engine, &["info"]).is_ok();
    let found = ENGINES.iter().find(answers);
    found.copied().ok_or_else(|| format!("none of {} runs containers here", ENGINES.join(", ")))
}

fn build(engine: &str, context: &Path) -> Result<(), String> {
    let mut build = Command::new(engine);
    if engine == "podman" {
        // The OCI format has no health check.
        build.args(["--runtime", "runc", "build", "--format=docker"]);
    } else {
        build.arg("build");
    }
    setup::run(build.args(["--tag", IMAGE]).arg(context))
}

fn output(program: &str, words: &[&str]) -> Result<String, String> {
    let output = Command::new(program).args(words).output();
    let output = output.map_err(|error| format!("cannot start {program}: {error}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}
