#!/usr/bin/env python3
"""Builds the prebuilt programs of the current commit, checks them, and writes them to `target/dist`.

    release/build.py

- `anabranch-VERSION-TARGET.tar.gz`: the command, with the README, the licences, and the notices of linked crates.
- `anabranch_server-*.whl`: the same command, which `pip install "anabranch[server]"` installs.
- `anabranch-*.whl`: the Python package, without the command.
- `SHA256SUMS`

Needs Linux, Rust, `readelf`, and PyPI for the build tools. This takes too long for CI.
"""

import hashlib
import json
import os
import platform
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
import tomllib
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
BUILD = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
GLIBC = (2, 28)
TARGET = f"{platform.machine()}-unknown-linux-gnu"
TOOLS = ["cargo-zigbuild==0.25.1", "ziglang==0.17.1", "wheel==0.48.0"]
NOTICES = BUILD / "dist-tools/THIRD-PARTY-NOTICES"
LICENCES = [ROOT / "LICENSE-APACHE", ROOT / "LICENSE-MIT", NOTICES]
FEATURES = "--features=postgres,s3"
LICENCE_FILE = re.compile(
    r"(licen[cs]e|copying|copyright|notice|unlicense)", re.IGNORECASE
)
# Every system with glibc has these.
LIBRARIES = re.compile(
    r"(libc|libdl|libm|libpthread|librt|libgcc_s|ld-linux[-\w]*)\.so\.\d"
)


def run(
    *command: str | Path, cwd: Path = ROOT, env: dict[str, str] | None = None
) -> str:
    print("$", *command, flush=True)
    return subprocess.run(
        command, cwd=cwd, env=env, check=True, stdout=subprocess.PIPE, text=True
    ).stdout


def compile_command(tools: Path, commit: str) -> Path:
    """Links the command against the symbols of the oldest supported glibc."""
    env = os.environ | {
        "PATH": f"{tools}{os.pathsep}{os.environ['PATH']}",
        "ANABRANCH_COMMIT": commit,
        "ANABRANCH_PREBUILT": "1",
        "CARGO_PROFILE_RELEASE_STRIP": "true",
    }
    target = f"{TARGET}.{GLIBC[0]}.{GLIBC[1]}"
    run(
        "cargo",
        "zigbuild",
        "--locked",
        "--release",
        FEATURES,
        "--target",
        target,
        env=env,
    )
    return BUILD / TARGET / "release/anabranch"


def check_symbols(program: Path) -> None:
    """Fails if the program needs a newer glibc, or another library."""
    elf = run(
        "readelf",
        "--wide",
        "--dynamic",
        "--version-info",
        program,
        env=os.environ | {"LC_ALL": "C"},
    )
    versions = {
        tuple(map(int, found.split(".")))
        for found in re.findall(r"Name: GLIBC_([\d.]+)", elf)
    }
    named = re.findall(r"Name: (GLIBC_\D\S*)", elf)
    others = [
        name
        for name in re.findall(r"Shared library: \[(.*)]", elf)
        if not LIBRARIES.fullmatch(name)
    ]
    if max(versions) > GLIBC or named or others:
        raise SystemExit(f"{program} needs glibc {max(versions)} and {named + others}")
    print("the newest symbol is from glibc", ".".join(map(str, max(versions))))


def linked_crates() -> list[dict[str, Any]]:
    """The crates of others that the command links: no build dependencies, test dependencies or macros."""
    command = ["cargo", "metadata", "--locked", "--format-version=1", FEATURES]
    metadata = json.loads(run(*command, f"--filter-platform={TARGET}"))
    packages = {package["id"]: package for package in metadata["packages"]}
    edges = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    pending, linked = [metadata["resolve"]["root"]], set()
    while pending:
        crate = pending.pop()
        is_macro = any(
            "proc-macro" in target["kind"] for target in packages[crate]["targets"]
        )
        if crate not in linked and not is_macro:
            linked.add(crate)
            pending += [
                edge["pkg"]
                for edge in edges[crate]
                if any(use["kind"] is None for use in edge["dep_kinds"])
            ]
    return [packages[crate] for crate in sorted(linked) if packages[crate]["source"]]


def write_notices(file: Path) -> None:
    """Includes the licence files in subdirectories, which cover the C code that a crate bundles."""
    sections = ["The `anabranch` command contains the following crates."]
    for crate in linked_crates():
        root = Path(crate["manifest_path"]).parent
        files = {
            path
            for path in root.rglob("*")
            if LICENCE_FILE.match(path.name) and path.is_file()
        }
        files |= {root / crate["license_file"]} if crate["license_file"] else set()
        heading = (
            f"{crate['name']} {crate['version']} ({crate['license'] or 'see below'})"
        )
        sections.append(f"{'=' * 80}\n{heading}\n{crate['repository'] or ''}")
        for path in sorted(files):
            text = path.read_text(encoding="utf-8", errors="replace")
            sections.append(f"--- {path.relative_to(root)}\n\n{text}")
        if files:
            continue
        if not {"Apache-2.0", "MIT"} & set(re.split(r" OR |/", crate["license"] or "")):
            raise SystemExit(
                f"{heading} has no licence file: replace the crate, or ask its authors for one"
            )
        authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
        sections.append(
            f"Copyright {authors}. The crate has no licence file; see LICENSE-MIT or LICENSE-APACHE for the terms."
        )
    file.write_text("\n\n".join(sections) + "\n", encoding="utf-8")


def write_archive(program: Path, version: str, out: Path) -> None:
    def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
        return entry

    name = f"anabranch-{version}-{TARGET}"
    with tarfile.open(out / f"{name}.tar.gz", "w:gz") as archive:
        for file in [program, ROOT / "README.md", *LICENCES]:
            archive.add(file.resolve(), f"{name}/{file.name}", filter=anonymous)


def write_server_wheel(tools: Path, program: Path, version: str, out: Path) -> None:
    """Installers put the files of a wheel's `scripts` directory on the path."""
    tag = f"py3-none-manylinux_{GLIBC[0]}_{GLIBC[1]}_{platform.machine()}"
    metadata = [
        "Metadata-Version: 2.4",
        "Name: anabranch-server",
        f"Version: {version}",
        "Summary: The `anabranch` command, which serves workflows, a key-value store and replicated logs",
        "License-Expression: MIT OR Apache-2.0",
        *(f"License-File: {licence.name}" for licence in LICENCES),
    ]
    with tempfile.TemporaryDirectory() as directory:
        info = Path(directory, f"anabranch_server-{version}.dist-info")
        scripts = Path(directory, f"anabranch_server-{version}.data/scripts")
        for destination, files in [(scripts, [program]), (info / "licenses", LICENCES)]:
            destination.mkdir(parents=True)
            for file in files:
                shutil.copy(file, destination)
        (info / "METADATA").write_text("\n".join(metadata) + "\n")
        (info / "WHEEL").write_text(
            f"Wheel-Version: 1.0\nRoot-Is-Purelib: false\nTag: {tag}\n"
        )
        run(tools / "wheel", "pack", "--dest-dir", out, directory)


def try_wheels(out: Path, expected_version: str) -> None:
    """Installs the wheels into a new environment, and runs the Python example with no Rust on the path."""
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        programs = work / "venv/bin"
        run(sys.executable, "-m", "venv", work / "venv")
        run(programs / "pip", "install", "uvicorn", "pydantic")
        run(
            programs / "pip",
            "install",
            "--no-index",
            "--find-links",
            out,
            "anabranch[server]",
        )
        env = {"PATH": str(programs), "XDG_STATE_HOME": str(work / "state")}
        if (
            version := run("anabranch", "--version", env=env).strip()
        ) != expected_version:
            raise SystemExit(
                f"expected {expected_version!r}, but the command prints {version!r}"
            )
        new = subprocess.run(
            ["anabranch", "new", "store"],
            check=False,
            cwd=work,
            env=env,
            capture_output=True,
            text=True,
        )
        if new.returncode != 2 or "--path" not in new.stderr:
            raise SystemExit(f"`anabranch new` does not ask for --path: {new}")

        example = shutil.copytree(ROOT / "python/examples/travel", work / "travel")
        apps = {"hotel": 8001, "flight": 8002, "trip": 8003}
        urls = [f"http://127.0.0.1:{port}/" for port in apps.values()]
        commands = [
            ["uvicorn", f"{app}:app", f"--port={port}"] for app, port in apps.items()
        ]
        commands.append(["anabranch", "workflows", "serve", *urls])
        servers = [
            subprocess.Popen(line, cwd=example, env=env, stdout=subprocess.DEVNULL)
            for line in commands
        ]
        try:
            time.sleep(3)
            if any(server.poll() is not None for server in servers):
                raise SystemExit(
                    "a server of the example did not start; it needs the ports 7490 and 8001 to 8003"
                )
            booked = run("python", "book.py", cwd=example, env=env)
        finally:
            for server in servers:
                server.send_signal(signal.SIGTERM)
                server.wait()
        if "'guests': ['ada', 'bob']" not in booked:
            raise SystemExit(f"the example printed:\n{booked}")


def main() -> None:
    if sys.argv[1:]:
        raise SystemExit(__doc__)
    if changes := run("git", "status", "--porcelain", "--untracked-files=no"):
        raise SystemExit(
            f"`--version` will name the last commit, so commit these changes first:\n{changes}"
        )
    commit = run("git", "rev-parse", "HEAD").strip()
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"][
        "version"
    ]
    tools, out = BUILD / "dist-tools/bin", BUILD / "dist"
    run(sys.executable, "-m", "venv", tools.parent)
    run(tools / "pip", "install", *TOOLS)
    write_notices(NOTICES)
    program = compile_command(tools, commit)
    check_symbols(program)

    shutil.rmtree(out, ignore_errors=True)
    out.mkdir()
    write_archive(program, version, out)
    write_server_wheel(tools, program, version, out)
    run(tools / "pip", "wheel", "--no-deps", "--wheel-dir", out, ROOT / "python")
    try_wheels(out, f"anabranch-cli {version} ({commit[:8]})")
    files = sorted(out.iterdir())
    sums = (
        f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n"
        for file in files
    )
    (out / "SHA256SUMS").write_text("".join(sums))
    for file in files:
        # The build backend leaves a wheel readable only by its owner.
        file.chmod(0o644)
        print(f"{file.stat().st_size / 1e6:7.2f} MB  {file}")


if __name__ == "__main__":
    main()
