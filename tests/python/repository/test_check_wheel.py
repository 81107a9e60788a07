"""`make wheels` rejects a wheel whose extension module does not match its platform tag, or contains test code."""

from __future__ import annotations

import pytest

from check_wheel import what_is_wrong

ELF = b"\x7fELF" + bytes(14)
X86_64, ARM64 = (number.to_bytes(2, "little") for number in (62, 183))
MACOS_ARM64 = bytes.fromhex("cffaedfe0c000001")
WINDOWS_X86_64 = b"MZ".ljust(60) + b"\x40\0\0\0PE\0\0\x64\x86"


@pytest.mark.parametrize(
    ("platform", "module", "wrong"),
    [
        ("manylinux_2_17_x86_64.manylinux2014_x86_64", ELF + X86_64 + b"GLIBC_2.2.5 GLIBC_2.17", None),
        ("manylinux_2_17_x86_64.manylinux2014_x86_64", ELF + X86_64 + b"GLIBC_2.34 GLIBC_2.9", "needs glibc 2.34"),
        ("manylinux_2_17_aarch64.manylinux2014_aarch64", ELF + X86_64, "is for linux on x86_64"),
        ("musllinux_1_2_aarch64", ELF + ARM64, None),
        ("musllinux_1_2_x86_64", ELF + X86_64 + b"GLIBC_2.2.5", "needs glibc 2.2"),
        ("linux_x86_64", ELF + X86_64 + b"GLIBC_2.34", None),
        ("macosx_11_0_arm64", MACOS_ARM64, None),
        ("macosx_10_12_x86_64", MACOS_ARM64, "is for macosx on arm64"),
        ("win_amd64", WINDOWS_X86_64, None),
        ("win_arm64", WINDOWS_X86_64, "is for win on amd64"),
        (
            "linux_x86_64",
            ELF + X86_64 + b"aioraft-echo",
            "has the echo driver, which is for tests: build it without --features echo",
        ),
    ],
)
def test_a_module_is_compared_with_its_wheels_name(platform: str, module: bytes, wrong: str | None) -> None:
    assert what_is_wrong(platform, module) == wrong
