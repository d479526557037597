#!/usr/bin/env python3
"""Follows docs/tutorial.md from an empty target directory, and prints how long each command takes.

    tests/tutorial.py [ANABRANCH]

ANABRANCH is the command, by default the one on the path. This fails if a step does, or if the runtime is compiled
more than once without and once with optimisation. It takes too long for CI: run it before a release.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
WRAPPER = '#!/bin/sh\necho "$*" >> "$COMPILATIONS"\nexec "$@"\n'
# What the page's other blocks contain, and the file for each.
FILES = {
    "anabranch_cli::main!": "src/main.rs",
    "#[test]": "tests/seats.rs",
    "#[tokio::main": "examples/book.rs",
    "> deploy": "tests/book.transcript",
    "[roles.": "deployment.toml",
}
# Commands that run until they are stopped, and what each prints once it serves.
SERVERS = {" -- deploy ": "Ctrl-C stops it", " -- gateway ": "http://"}


class Reader:
    """Does what a reader of the page does."""

    def __init__(self, work: Path, anabranch: Path) -> None:
        (work / "bin").mkdir()
        (work / "bin/anabranch").symlink_to(anabranch)
        (work / "rustc").write_text(WRAPPER)
        (work / "rustc").chmod(0o755)
        self.directory = work
        self.log = work / "rustc.log"
        self.servers: list[subprocess.Popen[bytes]] = []
        self.env = {
            name: value
            for name, value in os.environ.items()
            if name != "CARGO_TARGET_DIR"
        } | {
            "PATH": f"{work / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "ANABRANCH_PATH": str(ROOT),
            "RUSTC_WRAPPER": str(work / "rustc"),
            "COMPILATIONS": str(self.log),
        }

    def write(self, file: str, text: str) -> None:
        (self.directory / file).parent.mkdir(exist_ok=True)
        (self.directory / file).write_text(text)

    def run(self, line: str, status: int = 0) -> str:
        done = subprocess.run(
            line,
            shell=True,
            check=False,
            cwd=self.directory,
            env=self.env,
            capture_output=True,
            text=True,
        )
        if done.returncode != status:
            raise SystemExit(
                f"`{line}` exited with {done.returncode}:\n{done.stdout}{done.stderr}"
            )
        return done.stdout

    def serve(self, line: str, ready: str) -> None:
        output = self.log.with_name("server.log")
        with output.open("w") as file:
            words = shlex.split(line)
            server = subprocess.Popen(
                words, cwd=self.directory, env=self.env, stdout=file, stderr=file
            )
        self.servers.append(server)
        deadline = time.monotonic() + 300
        while ready not in output.read_text().partition("Running `")[2]:
            if server.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"`{line}` does not serve:\n{output.read_text()}")
            time.sleep(0.2)

    def stop_servers(self) -> None:
        while self.servers:
            server = self.servers.pop()
            server.terminate()
            server.wait()

    def command(self, line: str) -> None:
        line, _, comment = (part.strip() for part in line.partition("#"))
        started = time.monotonic()
        if line.startswith("cd "):
            self.directory /= line.removeprefix("cd ")
        elif ready := next(
            (ready for words, ready in SERVERS.items() if words in line), None
        ):
            self.serve(line, ready)
        elif "--exhaustive" in line:
            rules = (self.directory / "src/lib.rs").read_text()
            self.write(
                "src/lib.rs", rules.replace("durable table booked", "table booked")
            )
            if "VIOLATION: `two_guests" not in self.run(line, status=1):
                raise SystemExit("the model checker does not find the bug")
            self.write("src/lib.rs", rules)
        elif line.endswith("kill -9 PID"):
            output = self.log.with_name("server.log").read_text()
            pids = re.findall(r"office\.0a is listening .*\(process (\d+)\)", output)
            self.run(line.replace("PID", pids[-1]))
        elif line == "rm -r data":
            self.stop_servers()
            self.run(line)
        elif line.startswith("anabranch scale"):
            self.stop_servers()
            print(self.run(line))
        else:
            output = self.run(line)
            expected = re.search(r"\{?\"?yours.*", comment)
            if expected and expected[0] not in output:
                raise SystemExit(
                    f"`{line}` printed {output!r} instead of {expected[0]!r}"
                )
        print(f"{time.monotonic() - started:6.0f} s  {line}", flush=True)

    def follow(self, page: str) -> None:
        for kind, text, after in re.findall(
            r"^```(\S+)\n(.*?)^```\n(?=(.{0,80}))", page, re.DOTALL | re.MULTILINE
        ):
            if kind == "sh":
                for line in text.splitlines():
                    self.command(line)
            elif "protocol seats;" in text:
                self.write("src/lib.rs", f"anabranch::protocol! {{\n{text}}}\n")
            elif file := next(
                (file for words, file in FILES.items() if words in text), None
            ):
                self.write(file, text)
            if inline := re.match(r"\s*Run it with `(.*?)`", after):
                self.command(inline[1])

    def builds_of_the_runtime(self) -> Counter[str]:
        lines = (
            line
            for line in self.log.read_text().splitlines()
            if "--crate-name anabranch " in line
        )
        return Counter(
            "optimised" if "-C opt-level=" in line else "unoptimised" for line in lines
        )


def main() -> None:
    anabranch = shutil.which(sys.argv[1] if sys.argv[1:] else "anabranch")
    if anabranch is None:
        raise SystemExit(__doc__)
    with tempfile.TemporaryDirectory() as directory:
        reader = Reader(Path(directory), Path(anabranch).resolve())
        try:
            reader.follow((ROOT / "docs/tutorial.md").read_text())
        finally:
            reader.stop_servers()
        builds = reader.builds_of_the_runtime()
    print("builds of the runtime:", dict(builds))
    if builds != {"optimised": 1, "unoptimised": 1}:
        raise SystemExit(
            "the runtime must be compiled once without and once with optimisation"
        )


if __name__ == "__main__":
    main()
