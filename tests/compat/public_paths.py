#!/usr/bin/env python3
"""Lists the public paths of releases in paths/RELEASE.txt, from rustdoc JSON.

Make the JSON in a clean checkout of the release:

    RUSTC_BOOTSTRAP=1 \\
    RUSTDOCFLAGS='-Z unstable-options --output-format json --document-hidden-items' \\
    cargo doc --workspace --lib --no-deps

Copy target/doc/*.json to a directory named after the release, then run:

    tests/compat/public_paths.py DIRECTORY...
"""

import argparse
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# Crates that are not offered to users. The examples lack the prefix `anabranch`.
INTERNAL = {
    "anabranch_batch",
    "anabranch_benches",
    "anabranch_broken_paxos",
    "anabranch_campaigns",
    "anabranch_compat",
    "anabranch_demo",
    "anabranch_docs",
    "anabranch_mutants",
    "anabranch_paper",
    "anabranch_soundness",
}
# The test does not enable these features.
OPTIONAL_FEATURES = ("postgres", "s3")


@dataclass(frozen=True)
class Item:
    """An item in the JSON of the crate that defines it."""

    crate: str
    id: int


class Release:
    """The library crates of one release."""

    def __init__(self, directory: Path) -> None:
        self.crates: dict[str, Json] = {
            file.stem: json.loads(file.read_bytes())
            for file in sorted(directory.glob("anabranch*.json"))
            if file.stem not in INTERNAL
        }
        self.definitions = {
            (summary["kind"], *summary["path"]): Item(name, int(number))
            for name, crate in self.crates.items()
            for number, summary in crate["paths"].items()
            if summary["crate_id"] == 0 and number in crate["index"]
        }

    def json(self, item: Item) -> Json:
        """Returns rustdoc's description of an item."""
        found: Json = self.crates[item.crate]["index"][str(item.id)]
        return found

    def resolve(self, crate: str, number: int | None) -> Item | None:
        """Finds the target of a re-export, unless it is outside the release."""
        if number is None:
            return None
        summary = self.crates[crate]["paths"].get(str(number))
        if summary and summary["crate_id"] != 0:
            return self.definitions.get((summary["kind"], *summary["path"]))
        known = str(number) in self.crates[crate]["index"]
        return Item(crate, number) if known else None

    def children(
        self, parent: Item, globs: frozenset[Item] = frozenset()
    ) -> Iterator[tuple[str, Item | None]]:
        """Yields the names that can be imported from a module or an enum."""
        inner = self.json(parent)["inner"]
        numbers = inner.get("module", {}).get("items", [])
        for number in numbers or inner.get("enum", {}).get("variants", []):
            child = Item(parent.crate, number)
            described = self.json(child)
            if is_optional(described):
                continue
            use = described["inner"].get("use")
            if use is None:
                if described["name"]:
                    yield described["name"], child
                continue
            target = self.resolve(parent.crate, use["id"])
            if not use["is_glob"]:
                yield use["name"], target
            elif target is None:
                raise SystemExit(f"{parent.crate}: no JSON for `{use['source']}::*`")
            elif target not in globs:
                yield from self.children(target, globs | {target})

    def walk(
        self, path: str, item: Item, ancestors: frozenset[Item] = frozenset()
    ) -> Iterator[tuple[str, Item | None]]:
        """Yields every path below an item, without entering a module twice."""
        if item in ancestors:
            return
        for name, child in self.children(item):
            if name == "_" or name.startswith("__"):
                continue
            yield f"{path}::{name}", child
            if child:
                yield from self.walk(f"{path}::{name}", child, ancestors | {item})

    def paths(self) -> Iterator[tuple[str, Item | None]]:
        """Yields every public path of the release, with its item."""
        for name, crate in self.crates.items():
            yield from self.walk(name, Item(name, crate["root"]))


def is_optional(item: Json) -> bool:
    """Tells whether an item requires one of `OPTIONAL_FEATURES`."""
    conditions = [text for text in map(str, item["attrs"]) if "feature" in text]
    return any(f'"{name}"' in text for name in OPTIONAL_FEATURES for text in conditions)


def main() -> None:
    """Writes one list for each directory on the command line."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("directories", nargs="+", type=Path, metavar="DIRECTORY")
    for directory in parser.parse_args().directories:
        paths = sorted({path for path, _ in Release(directory).paths()})
        if not paths:
            parser.error(f"{directory} contains no rustdoc JSON of Anabranch")
        output = Path(__file__).parent / "paths" / f"{directory.name}.txt"
        output.write_text("".join(f"{path}\n" for path in paths), encoding="utf-8")
        print(f"{output}: {len(paths)} paths")


if __name__ == "__main__":
    main()
