"""The functions of Windows that the standard library lacks. The structures are those of 64-bit processes."""

from __future__ import annotations

import ctypes
import errno
import struct
import sys
from typing import Final

if sys.platform == "win32":
    import msvcrt

    _kernel: Final = ctypes.WinDLL("kernel32", use_last_error=True)
    _native: Final = ctypes.WinDLL("ntdll")
    _THIS_PROCESS: Final = ctypes.c_void_p(-1)

    # Of each structure, only the fields that are used.
    _MEMORYSTATUSEX: Final = struct.Struct("<I4xQ48x")  # dwLength, ullTotalPhys
    _PROCESS_MEMORY_COUNTERS: Final = struct.Struct("<16xQ48x")  # WorkingSetSize
    _PROCESS_BASIC_INFORMATION: Final = struct.Struct("<40xQ")  # InheritedFromUniqueProcessId
    _JOB_LIMITS: Final = struct.Struct("<16xI124x")  # LimitFlags
    _JOB_ACCOUNTING: Final = struct.Struct("<40xI4x")  # ActiveProcesses
    _JOB_ACCOUNTING_CLASS = 1
    _JOB_LIMITS_CLASS = 9
    _KILL_ON_JOB_CLOSE: Final = 0x2000
    _QUERY_LIMITED_INFORMATION: Final = 0x1000
    _TERMINATE_SET_QUOTA_AND_RESUME: Final = 0x0901
    _ERROR_LOCK_VIOLATION: Final = 33
    _LOCKED_BYTE: Final = 1 << 30
    """Far beyond a file's content, because other processes can neither read nor write locked bytes."""

    CREATE_SUSPENDED: Final = 4

    def _checked(result: int) -> int:
        """Return the result of a Windows call, or raise its last error as OSError if the result is 0, which means
        failure.
        """
        if not result:
            raise ctypes.WinError(ctypes.get_last_error())
        return result

    def lock(file: int) -> None:
        """Take the exclusive lock of a file, or raise `BlockingIOError`. This stands in for `flock`."""
        is_locked = _kernel.LockFile(ctypes.c_void_p(msvcrt.get_osfhandle(file)), _LOCKED_BYTE, 0, 1, 0)
        if not is_locked and ctypes.get_last_error() == _ERROR_LOCK_VIOLATION:
            raise BlockingIOError(errno.EAGAIN, "the file is locked")
        _checked(is_locked)

    def unlock(file: int) -> None:
        """Release the lock that `lock` has taken."""
        _checked(_kernel.UnlockFile(ctypes.c_void_p(msvcrt.get_osfhandle(file)), _LOCKED_BYTE, 0, 1, 0))

    def memory_bytes() -> tuple[int, int]:
        """Return the machine's memory, and the resident memory of this process."""
        machine = ctypes.create_string_buffer(_MEMORYSTATUSEX.pack(_MEMORYSTATUSEX.size, 0))
        process = ctypes.create_string_buffer(_PROCESS_MEMORY_COUNTERS.size)
        _checked(_kernel.GlobalMemoryStatusEx(machine))
        _checked(_kernel.K32GetProcessMemoryInfo(_THIS_PROCESS, process, len(process)))
        return _MEMORYSTATUSEX.unpack_from(machine)[1], _PROCESS_MEMORY_COUNTERS.unpack_from(process)[0]

    def parent_of(pid: int) -> int:
        """Return the id of a process's parent, or 0 if it is unknown."""
        found = ctypes.create_string_buffer(_PROCESS_BASIC_INFORMATION.size)
        process = ctypes.c_void_p(_kernel.OpenProcess(_QUERY_LIMITED_INFORMATION, False, pid))
        if process.value:
            _native.NtQueryInformationProcess(process, 0, found, len(found), None)
            _kernel.CloseHandle(process)
        return int(_PROCESS_BASIC_INFORMATION.unpack_from(found)[0])

    class Job:
        """A process and all that it starts. The system kills them if this process ends before `release`."""

        def __init__(self) -> None:
            self._handle = ctypes.c_void_p(_checked(_kernel.CreateJobObjectW(None, None)))
            self._set_limits(_KILL_ON_JOB_CLOSE)

        def adopt_and_resume(self, pid: int) -> None:
            """Add a process that was started with `CREATE_SUSPENDED`, and so has no children outside the job."""
            process = ctypes.c_void_p(_checked(_kernel.OpenProcess(_TERMINATE_SET_QUOTA_AND_RESUME, False, pid)))
            try:
                _checked(_kernel.AssignProcessToJobObject(self._handle, process))
                if status := _native.NtResumeProcess(process):
                    raise ctypes.WinError(_native.RtlNtStatusToDosError(status))
            finally:
                _kernel.CloseHandle(process)

        def has_processes(self) -> bool:
            """Return whether any process of the job is still running."""
            found = ctypes.create_string_buffer(_JOB_ACCOUNTING.size)
            _checked(_kernel.QueryInformationJobObject(self._handle, _JOB_ACCOUNTING_CLASS, found, len(found), None))
            return any(_JOB_ACCOUNTING.unpack_from(found))

        def kill(self) -> None:
            """End all processes of the job, with exit status 1."""
            _checked(_kernel.TerminateJobObject(self._handle, 1))

        def release(self) -> None:
            """Let the remaining processes run on."""
            self._set_limits(0)
            _kernel.CloseHandle(self._handle)

        def _set_limits(self, flags: int) -> None:
            """Replace the job's limit flags, which decide whether closing its handle kills its processes."""
            limits = _JOB_LIMITS.pack(flags)
            _checked(_kernel.SetInformationJobObject(self._handle, _JOB_LIMITS_CLASS, limits, len(limits)))
