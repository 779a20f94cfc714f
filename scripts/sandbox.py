#!/usr/bin/env python3
"""Runs a command as on a host that lacks a feature, by means of a seccomp filter.

sandbox.py no-io-uring COMMAND...    io_uring is forbidden, as in a default container
sandbox.py no-iowait-flag COMMAND... io_uring does not know NO_IOWAIT, as before Linux 6.15
sandbox.py no-hard-links COMMAND...  hard links fail, as on many network file systems
sandbox.py has-io-uring              exits with 0 if the host allows a shard's ring, 77 if not
"""

import ctypes
import errno
import os
import re
import struct
import sys

SETUP, ENTER, REGISTER = 425, 426, 427  # on all processors
LINK_AT = 265 if os.uname().machine == "x86_64" else 37
SINGLE_ISSUER, DEFER_TASKRUN, NO_IOWAIT = 1 << 12, 1 << 13, 1 << 7
LOAD, EQUAL, ABOVE, AT_LEAST, HAS_BITS, RETURN = 0x20, 0x15, 0x25, 0x35, 0x45, 0x06
NUMBER, FOURTH_ARGUMENT, FAIL, ALLOW = 0, 40, 0x50000, 0x7FFF0000
SET_NO_NEW_PRIVS, SET_SECCOMP, MODE_FILTER = 38, 22, 2
# An instruction has a code, how many to skip if true and if false, and an operand.
FILTERS = {
    "no-io-uring": [
        (AT_LEAST, 0, 2, SETUP),
        (ABOVE, 1, 0, REGISTER),
        (RETURN, 0, 0, FAIL | errno.EPERM),
    ],
    "no-hard-links": [(EQUAL, 0, 1, LINK_AT), (RETURN, 0, 0, FAIL | errno.EOPNOTSUPP)],
    "no-iowait-flag": [
        (EQUAL, 0, 3, ENTER),
        (LOAD, 0, 0, FOURTH_ARGUMENT),
        (HAS_BITS, 0, 1, NO_IOWAIT),
        (RETURN, 0, 0, FAIL | errno.EINVAL),
    ],
}

libc = ctypes.CDLL(None, use_errno=True)
if sys.argv[1:] == ["has-io-uring"]:
    parameters = (ctypes.c_uint32 * 30)(0, 0, SINGLE_ISSUER | DEFER_TASKRUN)
    if libc.syscall(SETUP, 1, parameters) >= 0:
        sys.exit(0)
    refusals = [errno.EPERM, errno.EACCES, errno.ENOSYS]
    if [int(part) for part in re.findall(r"\d+", os.uname().release)] < [6, 1]:
        refusals.append(errno.EINVAL)  # these kernels do not know the flags
    reason = f"io_uring_setup: {os.strerror(ctypes.get_errno())}"
    if ctypes.get_errno() not in refusals:
        sys.exit(reason)
    sys.stdout.write(f"{reason}\n")
    sys.exit(77)
if not sys.argv[2:] or sys.argv[1] not in FILTERS:
    sys.exit(__doc__)
rules = [(LOAD, 0, 0, NUMBER), *FILTERS[sys.argv[1]], (RETURN, 0, 0, ALLOW)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
program = struct.pack("HP", len(rules), ctypes.addressof(code))
if libc.prctl(SET_NO_NEW_PRIVS, 1, 0, 0, 0) or libc.prctl(SET_SECCOMP, MODE_FILTER, program, 0, 0):
    sys.exit(f"cannot install a seccomp filter: {os.strerror(ctypes.get_errno())}")
# Python ignores these signals, and the command would inherit that.
os.execvp("env", ["env", "--default-signal=PIPE,XFSZ", *sys.argv[2:]])
