"""Runs a command as a sandbox or an older kernel would: `refusing.py CALL ERROR COMMAND…` lets a system call fail."""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import struct
import sys

CALLS = {  # their numbers on x86-64 and on ARM64
    "eventfd2": (290, 19),
    "fallocate": (285, 47),
    "getrandom": (318, 278),
    "madvise": (28, 233),
    "memfd_create": (319, 279),
    "pidfd_open": (434, 434),
    "prctl": (157, 167),
    "sched_getaffinity": (204, 123),
    "sendfile": (40, 71),
    "socket": (41, 198),
    "statfs": (137, 43),
    "statx": (332, 291),
}
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_FAIL, _ALLOW = 0x50000, 0x7FFF0000
_NO_NEW_PRIVILEGES, _SECCOMP, _FILTER = 38, 22, 2


def refuse(call: str, error: int) -> None:
    """Install a seccomp filter in this process and all that it starts. `CALL:N` needs N as the first argument."""
    name, _, argument = call.partition(":")
    number = CALLS[name][platform.machine() == "aarch64"]
    only = [(_LOAD, 0, 0, 16), (_JUMP_IF_EQUAL, 0, 1, int(argument))] if argument else []
    rules = [(_LOAD, 0, 0, 0), (_JUMP_IF_EQUAL, 0, 1 + len(only), number), *only]
    rules += [(_RETURN, 0, 0, _FAIL | error), (_RETURN, 0, 0, _ALLOW)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
    prctl, word = ctypes.CDLL(None).prctl, ctypes.c_ulong
    assert prctl(_NO_NEW_PRIVILEGES, word(1), word(0), word(0), word(0)) == 0
    assert prctl(_SECCOMP, word(_FILTER), struct.pack("HP", len(rules), ctypes.addressof(code))) == 0


if __name__ == "__main__":
    refuse(sys.argv[1], getattr(errno, sys.argv[2]))
    os.execv(sys.argv[3], sys.argv[3:])  # noqa: S606 - the test's own command
