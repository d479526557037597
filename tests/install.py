#!/usr/bin/env python3
"""Installs Anabranch as a user would, outside the checkout, and takes a new crate through the main job.

    tests/install.py [--quick] [registry] [git]

`registry` installs from the `.crate` files of the last commit, served as a local registry. `git` installs from
the checkout's `file://` URL. Each then runs `new`, tests, benchmarks and scales the crate, and deploys the result.
`--quick` builds without optimisation. This takes too long for CI: run it before a release.
"""

import argparse
import hashlib
import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
Package = dict[str, Any]


def run(*command: str | Path, cwd: Path, env: dict[str, str] | None = None) -> None:
    print("$", *command, flush=True)
    subprocess.run(command, cwd=cwd, env={**os.environ, **(env or {})}, check=True)


def index_entry(package: Package, crate: Path) -> dict[str, Any]:
    """A package's line in a registry index."""
    dependencies = [
        {
            "name": dependency["rename"] or dependency["name"],
            # Cargo takes any `package` as a rename, which hides the library's own name.
            "package": dependency["rename"] and dependency["name"],
            "req": dependency["req"],
            "features": dependency["features"],
            "optional": dependency["optional"],
            "default_features": dependency["uses_default_features"],
            "target": dependency["target"],
            "kind": dependency["kind"] or "normal",
        }
        for dependency in package["dependencies"]
    ]
    return {
        "name": package["name"],
        "vers": package["version"],
        "deps": dependencies,
        "cksum": hashlib.sha256(crate.read_bytes()).hexdigest(),
        "features": package["features"],
        "links": package["links"],
    }


def publish(registry: Path, package: Package, directories: list[Path]) -> None:
    """Adds the package's `.crate` file, which is in one of the directories, to a local registry."""
    file = f"{package['name']}-{package['version']}.crate"
    crate = next(path / file for path in directories if (path / file).exists())
    name = package["name"].lower()
    prefixes = {1: "1", 2: "2", 3: f"3/{name[0]}"}
    index = registry / "index" / prefixes.get(len(name), f"{name[:2]}/{name[2:4]}")
    index.mkdir(parents=True, exist_ok=True)
    with (index / name).open("a") as lines:
        print(json.dumps(index_entry(package, crate)), file=lines)
    shutil.copy(crate, registry)


def deploy(scaled: Path, env: dict[str, str]) -> None:
    """Runs the result of `scale`, and stores and reads a value."""
    program = ["cargo", "run", "--locked", "--release", "--"]
    env = {**os.environ, **env}
    command = [*program, "deploy", "kv_scaled.toml", "--format", "json"]
    with subprocess.Popen(
        command, cwd=scaled, env=env, stdout=subprocess.PIPE, text=True
    ) as nodes:
        try:
            if not any('"running"' in line for line in nodes.stdout or []):
                raise SystemExit("the scaled deployment does not start")
            call = [*program, "call", "kv_scaled.toml"]
            run(*call, "put", "colour", "green", cwd=scaled, env=env)
            value = subprocess.check_output(
                [*call, "get", "colour"], cwd=scaled, env=env, text=True
            )
        finally:
            nodes.terminate()
            nodes.communicate()
    if "green" not in value:
        raise SystemExit(f"the scaled deployment responds with {value}")


def use(work: Path, name: str, source: list[str], quick: bool) -> None:
    """Installs the command from a source, and uses it."""
    home, prefix, crate = work / "cargo-home", work / name, work / f"{name}_store"
    env = {"CARGO_HOME": str(home), "CARGO_TARGET_DIR": str(work / "target")}
    install = ["cargo", "install", "--locked", "--root", str(prefix), *source]
    if quick:
        env |= {
            "CARGO_PROFILE_DEV_DEBUG": "false",
            "CARGO_INCREMENTAL": "0",
            "CARGO_PROFILE_RELEASE_OPT_LEVEL": "0",
        }
        install.append("--debug")
        for tool in ("lang", "rewriter", "verifier"):
            install += ["--config", f"profile.dev.package.anabranch-{tool}.opt-level=0"]
    run(*install, "anabranch-cli", cwd=work, env=env)
    anabranch = prefix / "bin/anabranch"
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True)
    version = subprocess.check_output([anabranch, "--version"], text=True)
    if f"({commit[:8]})" not in version:
        raise SystemExit(f"--version does not name the commit: {version}")
    run(anabranch, "new", crate, cwd=work, env=env)
    manifest = (crate / "Cargo.toml").read_text()
    if str(home) in manifest or "anabranch = { path" in manifest:
        raise SystemExit(f"the new crate depends on a path:\n{manifest}")
    run("cargo", "test", cwd=crate, env=env)
    run(anabranch, "rewrite", "src/lib.rs", "--auto", "--out", "rewritten", cwd=crate)
    run("cargo", "anabranch", "bench", "kv", "--clients", "16", cwd=crate, env=env)
    run(anabranch, "scale", "src/lib.rs", "--nodes", "6", cwd=crate, env=env)
    deploy(crate / "scaled", env)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("sources", nargs="*", default=["git", "registry"])
    arguments = parser.parse_args()
    if unknown := set(arguments.sources) - {"git", "registry"}:
        parser.error(f"unknown sources: {unknown}")

    metadata = ["cargo", "metadata", "--all-features", "--format-version", "1"]
    packages = json.loads(subprocess.check_output(metadata, cwd=ROOT))["packages"]
    cargo_home = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"))
    downloads = list(cargo_home.glob("registry/cache/*"))
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        registry = work / "local-registry"
        (work / "cargo-home").mkdir()
        (work / "cargo-home/config.toml").write_text(
            '[source.crates-io]\nreplace-with = "local"\n'
            f"[source.local]\nlocal-registry = {json.dumps(str(registry))}\n"
        )
        for package in packages:
            if package["source"]:
                publish(registry, package, downloads)

        # The registry has no Anabranch package yet, so git dependencies cannot fall back on it.
        if "git" in arguments.sources:
            use(work, "git", ["--git", ROOT.as_uri()], arguments.quick)
        if "registry" in arguments.sources:
            ours = [p for p in packages if not p["source"] and p["publish"] != []]
            selected = [f"--package={package['name']}" for package in ours]
            # Installing them compiles them, which is all that verification would do.
            package_all = ["cargo", "package", "--no-verify", *selected]
            run(*package_all, "--target-dir", work / "packages", cwd=ROOT)
            for package in ours:
                publish(registry, package, [work / "packages/package"])
            use(work, "registry", [], arguments.quick)
    print("installed and used from:", *arguments.sources)


if __name__ == "__main__":
    main()
