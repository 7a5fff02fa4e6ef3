"""old_kernel.py COMMAND...: runs a command for which the system calls and options that Linux 3.10 lacks fail as they do there.

The numbers are those of x86-64. `uname` reports 2.6, the only older release that a kernel can imitate. /proc, /sys and the
behavior of the remaining calls are still this kernel's.
"""

import ctypes
import errno
import os
import platform
import socket
import struct
import sys

# Classic BPF.
LOAD, EQUALS, EXCEEDS, HAS_BITS, RETURN = 0x20, 0x15, 0x25, 0x45, 0x06
INSTRUCTION = struct.Struct("HBBI")
ALLOW, FAIL = 0x7FFF_0000, 0x0005_0000
# Offsets in `struct seccomp_data`: the call's number, and the low halves of its arguments.
CALL, FIRST, SECOND, THIRD = 0, 16, 24, 32

OPEN, MADVISE, SETSOCKOPT, GETSOCKOPT, FCNTL, PRCTL, OPENAT, FALLOCATE, FINIT_MODULE = 2, 28, 54, 55, 72, 157, 257, 285, 313
MADV_FREE, MADV_DODUMP = 8, 17
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, PR_GET_TID_ADDRESS = 22, 38, 40
F_OFD_COMMANDS = [36, 37, 38]
F_GETPIPE_SZ = 1032
KEEP_SIZE_AND_PUNCH_HOLE = 3
TMPFILE_BIT = os.O_TMPFILE & ~os.O_DIRECTORY
# SO_SELECT_ERR_QUEUE and TCP_TIMESTAMP.
LAST_SOCKET_OPTIONS = {socket.SOL_SOCKET: 45, socket.IPPROTO_TCP: 24}
SECCOMP_MODE_FILTER = 2
UNAME26 = 0x20000


def rule(error: int, *conditions: tuple[int, int, int]) -> bytes:
    """Fails a call that meets all conditions. Each is a field, a comparison and a value."""
    code = INSTRUCTION.pack(RETURN, 0, 0, FAIL | error)
    for field, comparison, value in reversed(conditions):
        to_next_rule = len(code) // INSTRUCTION.size
        code = INSTRUCTION.pack(LOAD, 0, 0, field) + INSTRUCTION.pack(comparison, 0, to_next_rule, value) + code
    return code


# Linux assigns these numbers in ascending order, so most rules name the last one of 3.10.
RULES = [
    rule(errno.ENOSYS, (CALL, EXCEEDS, FINIT_MODULE)),
    rule(errno.EOPNOTSUPP, (CALL, EQUALS, FALLOCATE), (SECOND, EXCEEDS, KEEP_SIZE_AND_PUNCH_HOLE)),
    rule(errno.EINVAL, (CALL, EQUALS, MADVISE), (THIRD, EQUALS, MADV_FREE)),
    rule(errno.EINVAL, (CALL, EQUALS, MADVISE), (THIRD, EXCEEDS, MADV_DODUMP)),
    rule(errno.EINVAL, (CALL, EQUALS, PRCTL), (FIRST, EXCEEDS, PR_GET_TID_ADDRESS)),
    rule(errno.EINVAL, (CALL, EQUALS, FCNTL), (SECOND, EXCEEDS, F_GETPIPE_SZ)),
    *(rule(errno.EINVAL, (CALL, EQUALS, FCNTL), (SECOND, EQUALS, command)) for command in F_OFD_COMMANDS),
    rule(errno.EISDIR, (CALL, EQUALS, OPEN), (SECOND, HAS_BITS, TMPFILE_BIT)),
    rule(errno.EISDIR, (CALL, EQUALS, OPENAT), (THIRD, HAS_BITS, TMPFILE_BIT)),
    *(
        rule(errno.ENOPROTOOPT, (CALL, EQUALS, call), (SECOND, EQUALS, level), (THIRD, EXCEEDS, last))
        for call in [SETSOCKOPT, GETSOCKOPT]
        for level, last in LAST_SOCKET_OPTIONS.items()
    ),
]


def main() -> None:
    if len(sys.argv) < 2 or platform.machine() != "x86_64":
        sys.exit(__doc__)
    code = b"".join(RULES) + INSTRUCTION.pack(RETURN, 0, 0, ALLOW)
    buffer = ctypes.create_string_buffer(code)
    program = struct.pack("HP", len(code) // INSTRUCTION.size, ctypes.addressof(buffer))
    libc = ctypes.CDLL(None, use_errno=True)
    is_installed = (
        libc.personality(UNAME26) >= 0
        and libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
        and libc.prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program) == 0
    )
    if not is_installed:
        sys.exit(f"cannot install the seccomp filter: {os.strerror(ctypes.get_errno())}")
    os.execvp(sys.argv[1], sys.argv[1:])


if __name__ == "__main__":
    main()
