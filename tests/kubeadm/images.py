"""Makes images of one layer, and imports them into containerd. No registry can be reached."""

import hashlib
import io
import json
import platform
import shutil
import subprocess
import tarfile
from dataclasses import dataclass
from pathlib import Path

from commands import check, run

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
ARCHIVE = Path("/run/image.tar")


@dataclass
class Copy:
    source: Path
    target: str
    owner: int = 0


def import_image(names: list[str], copies: list[Copy], config: dict[str, object]) -> None:
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for copy in copies:
            add_tree(tar, copy)
    digest = hashlib.sha256(layer.getbuffer()).hexdigest()
    description = {
        "architecture": ARCHITECTURES[platform.machine()],
        "os": "linux",
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": names, "Layers": ["layer.tar"]}]
    files = {
        "layer.tar": layer.getvalue(),
        "config.json": json.dumps(description).encode(),
        "manifest.json": json.dumps(manifest).encode(),
    }
    with tarfile.open(ARCHIVE, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    run("ctr", "--namespace=k8s.io", "images", "import", ARCHIVE)
    ARCHIVE.unlink()


def add_tree(tar: tarfile.TarFile, copy: Copy) -> None:
    """As in Docker's COPY, directories that the image has already keep their owner."""
    known = set(tar.getnames())

    def owned(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid = entry.gid = 0 if entry.name in known else copy.owner
        return entry

    if copy.source.is_dir():
        for child in copy.source.iterdir():
            tar.add(child, str(Path(copy.target, child.name)), filter=owned)
    else:
        tar.add(copy.source.resolve(), copy.target, filter=owned)


def import_program(name: str, program: str | Path, *arguments: str) -> None:
    """An image with one program and its libraries."""
    path = Path(shutil.which(program) or program)
    target = f"/usr/local/bin/{path.name}"
    # `ldd` fails for a static program. One without libraries may still name the loader.
    linked = subprocess.run(["ldd", path, "/bin/sh"], capture_output=True, text=True, check=False)
    libraries = {word for word in linked.stdout.split() if word.startswith("/") and ".so" in word}
    copies = [Copy(path, target), *(Copy(Path(library), library) for library in libraries)]
    import_image([name], copies, {"Env": ["PATH=/usr/local/bin"], "Cmd": [target, *arguments]})


def import_context(names: list[str], context: Path, arguments: dict[str, str]) -> None:
    """Builds the Dockerfile in `context`, which has one stage without a base."""
    copies: list[Copy] = []
    environment: list[str] = []
    config: dict[str, object] = {"Env": environment}
    arguments = dict(arguments)
    for line in (context / "Dockerfile").read_text().replace("\\\n", "").splitlines():
        for name, value in arguments.items():
            line = line.replace(f"${name}", value)
        instruction, _, rest = line.partition(" ")
        match instruction:
            case "ARG":
                name, _, default = rest.partition("=")
                arguments.setdefault(name, default)
            case "COPY":
                *options, source, target = rest.split()
                owner = int(options[0].split(":")[-1]) if options else 0
                copies.append(Copy(context / source, target, owner))
            case "ENV":
                environment.append(rest)
            case "USER":
                config["User"] = rest
            case "WORKDIR":
                config["WorkingDir"] = rest
            case "STOPSIGNAL":
                config["StopSignal"] = rest
            case "CMD":
                config["Cmd"] = json.loads(rest)
            case _:
                ignored = ["", "#", "FROM", "EXPOSE", "HEALTHCHECK"]
                check(instruction in ignored, f"cannot build the instruction {line}")
    import_image(names, copies, config)
