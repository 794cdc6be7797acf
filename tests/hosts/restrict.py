"""Runs a program under the restrictions of a systemd unit, without systemd.

Usage: restrict.py UNIT PROGRAM [ARGUMENT...]

It imposes those that need no privileges. A dynamic user has no home directory.
"""

import ctypes
import os
import platform
import resource
import socket
import struct
import sys
from pathlib import Path

PR_SET_SECCOMP = 22
PR_SET_NO_NEW_PRIVS = 38
SECCOMP_MODE_FILTER = 2
LOAD, JUMP_IF_EQUAL, JUMP_IF_SET, RETURN = 0x20, 0x15, 0x45, 0x06
ALLOW, FAIL = 0x7FFF0000, 0x00050000
# Offsets in struct seccomp_data.
NUMBER, FIRST_ARGUMENT, THIRD_ARGUMENT = 0, 16, 32
PROT_EXEC = 4
EPERM, EAFNOSUPPORT = 1, 97
SOCKET, MPROTECT = {"x86_64": (41, 10), "aarch64": (198, 226)}[platform.machine()]

Instruction = tuple[int, int, int, int]


def prctl(option: int, first: int, second: int = 0) -> None:
    arguments = [ctypes.c_ulong(value) for value in (first, second, 0, 0)]
    if ctypes.CDLL(None, use_errno=True).prctl(option, *arguments):
        sys.exit(f"prctl {option}: {os.strerror(ctypes.get_errno())}")


def filter_call(number: int, checks: list[Instruction]) -> None:
    """Installs a filter. A check jumps past the last one to allow the call."""
    select = [(LOAD, 0, 0, NUMBER), (JUMP_IF_EQUAL, 0, len(checks), number)]
    program = [*select, *checks, (RETURN, 0, 0, ALLOW)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in program))
    header = ctypes.create_string_buffer(struct.pack("HP", len(program), ctypes.addressof(code)))
    prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, ctypes.addressof(header))


def main() -> None:
    lines = Path(sys.argv[1]).read_text().splitlines()
    unit = dict(line.split("=", 1) for line in lines if "=" in line and line[0] != "#")
    # A filter needs this too.
    prctl(PR_SET_NO_NEW_PRIVS, 1)
    if families := unit.get("RestrictAddressFamilies", "").split():
        allowed = [
            (JUMP_IF_EQUAL, len(families) - at, 0, int(getattr(socket, name)))
            for at, name in enumerate(families)
        ]
        refuse = (RETURN, 0, 0, FAIL | EAFNOSUPPORT)
        filter_call(SOCKET, [(LOAD, 0, 0, FIRST_ARGUMENT), *allowed, refuse])
    if unit.get("MemoryDenyWriteExecute") == "yes":
        is_executable = [(LOAD, 0, 0, THIRD_ARGUMENT), (JUMP_IF_SET, 0, 1, PROT_EXEC)]
        filter_call(MPROTECT, [*is_executable, (RETURN, 0, 0, FAIL | EPERM)])
    if "LimitAS" in unit:
        resource.setrlimit(resource.RLIMIT_AS, (int(unit["LimitAS"]), int(unit["LimitAS"])))
    if unit.get("DynamicUser") == "yes":
        os.environ["HOME"] = "/nonexistent"
        os.environ.pop("XDG_CACHE_HOME", None)
    os.execv(sys.argv[2], sys.argv[2:])


if __name__ == "__main__":
    main()
