"""Checks that the public Rust API still has all that `released.txt` lists.

    python3 tests/api/check.py target/doc --without-sql   # after the step "documents" of `.ci/run`
    python3 tests/api/check.py target/doc                 # after that of `.ci/run sql`
    python3 tests/api/check.py target/doc --record        # for a release, also after `.ci/run sql`

Each line of the list is a promise: a feature, a path, a signature or an implemented trait. Items may move
or get new names if their old paths remain. A change that breaks no caller but alters a line, such as a
looser bound, needs that line to be edited.

`cargo-semver-checks` is not used, because it does not follow re-exports between crates, and most paths of
`mobula` are such.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from crates import Crates, Item
from signatures import Json, Writer, listed, variant

RELEASED = Path(__file__).with_name("released.txt")
# The compiler implements these, and no program names them.
UNNAMED_TRAITS = {"Freeze", "RefUnwindSafe", "StructuralPartialEq", "UnsafeUnpin", "UnwindSafe"}
# The lines for what exists only with the feature `sql`.
ONLY_WITH_SQL = re.compile(r"mobula(::|_)data::(Order\b|Pipeline::(group_by|join|sort|sort_by|sql|unique) )")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="the folder with rustdoc's JSON")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--record", action="store_true", help="add to the list instead")
    mode.add_argument("--without-sql", action="store_true", help="leave out what needs the feature `sql`")
    arguments = parser.parse_args()
    features = library_features()
    files = [arguments.folder / f"{name.replace('-', '_')}.json" for name in features]
    released = RELEASED.read_text().splitlines()
    if arguments.without_sql:
        released = [line for line in released if not ONLY_WITH_SQL.match(line)]
    # Hidden items promise nothing, but an old name may be hidden once there is a new one.
    crates = Crates(files, with_hidden=True)
    paths = list(crates.paths())
    if arguments.record:
        crates, promised = Crates(files, with_hidden=False), {line.split()[0] for line in released}
        paths = [*crates.paths(), *(it for it in paths if it[0] in promised)]
    lines = set(Api(crates, paths, released).lines())
    lines.update(f"{name} feature {feature}" for name in features for feature in features[name])
    if arguments.record:
        RELEASED.write_text("".join(f"{line}\n" for line in sorted({*released, *lines})))
    elif missing := [line for line in released if line not in lines]:
        sys.exit("\n".join(["These parts of the released API are gone or have changed:", *missing]))
    else:
        print(f"all {len(released)} parts of the released API are there")


def library_features() -> dict[str, list[str]]:
    command = ["cargo", "metadata", "--no-deps", "--format-version=1"]
    packages = json.loads(subprocess.check_output(command))["packages"]
    return {it["name"]: list(it["features"]) for it in packages if it["publish"] is None}


class Api:
    """Describes each item once, under the path that it has in the released list or else its shortest."""

    def __init__(self, crates: Crates, paths: list[tuple[str, Item | None]], released: list[str]) -> None:
        self.crates = crates
        self.paths = [(path, item and self.unaliased(item)) for path, item in paths]
        described = {line.split()[0] for line in released if line.split()[1] != "="}
        self.names: dict[Item, str] = {}
        for path, item in sorted(self.paths, key=lambda it: (it[0] not in described, len(it[0]), it[0])):
            if item:
                self.names.setdefault(item, path)

    def lines(self) -> Iterator[str]:
        for path, item in self.paths:
            if item is None:
                yield f"{path} = (another library)"
            elif path != self.names[item]:
                yield f"{path} = {self.names[item]}"
            else:
                yield from self.describe(path, item)

    def unaliased(self, item: Item) -> Item:
        """An alias without parameters is another path of its type."""
        kind, inner = self.crates.inner(item)
        target = inner["type"].get("resolved_path") if kind == "type_alias" else None
        if not target or Writer(lambda _: "").arguments(target["args"]):
            return item
        return self.crates.find(item.crate, target["id"]) or item

    def writer(self, crate: str) -> Writer:
        def name_of(path: Json) -> str:
            item = self.crates.find(crate, path["id"])
            summary = self.crates.documents[crate]["paths"].get(str(path["id"]))
            defined = summary["path"][-1] if summary else path["path"]
            return str(self.names.get(self.unaliased(item), defined) if item else defined).split("::")[-1]

        return Writer(name_of)

    def describe(self, path: str, item: Item) -> Iterator[str]:
        kind, inner = self.crates.inner(item)
        write = self.writer(item.crate)
        if kind == "function":
            yield f"{path} fn{write.function(inner)}"
        elif kind in ("constant", "static", "assoc_const", "type_alias"):
            yield f"{path} {kind} {write.type(inner['type'])}"
        elif kind == "struct_field":
            yield f"{path} field {write.type(inner)}"
        elif kind == "assoc_type":
            value = write.type(inner["type"]) if inner["type"] else write.bounds(inner["bounds"])
            yield f"{path} type {value}".rstrip()
        elif kind in ("struct", "enum", "variant", "trait"):
            yield from self.describe_with_parts(path, item)
        else:
            yield f"{path} {kind}"

    def describe_with_parts(self, path: str, item: Item) -> Iterator[str]:
        kind, inner = self.crates.inner(item)
        write = self.writer(item.crate)
        parts, is_complete = self.parts(item)
        head = f"{path} {kind}{write.parameters(inner['generics']) if 'generics' in inner else ''}"
        if kind == "trait":
            head += listed([write.bounds(inner["bounds"])], ": ") + " (dyn)" * inner["is_dyn_compatible"]
        # Programs that construct, match or implement it break if it gains a part.
        if is_complete and "non_exhaustive" not in self.crates.json(item)["attrs"]:
            names = (self.crates.json(part)["name"] for part in parts if self.is_required(part))
            head += f" {{{', '.join(names)}}}"
        yield head
        for implementation in self.crates.members(item, inner.get("impls", inner.get("implementations", []))):
            block = self.crates.inner(implementation)[1]
            if block["trait"] is None:
                parts += self.crates.members(item, block["items"])
            elif not (block["blanket_impl"] or block["is_negative"]):
                trait = write.path(block["trait"])
                if kind == "trait":
                    yield f"{path} for {write.type(block['for'])}"
                elif trait not in UNNAMED_TRAITS:
                    yield f"{path} impl {trait}"
        for part in parts:
            yield from self.describe(f"{path}::{self.crates.json(part)['name']}", part)

    def parts(self, item: Item) -> tuple[list[Item], bool]:
        """Returns the public fields, variants or items of a trait, and whether there are no others."""
        kind, inner = self.crates.inner(item)
        shape, content = variant(inner["kind"]) if kind in ("struct", "variant") else (kind, inner)
        if content is None or shape == "tuple":
            numbers, has_private = content or [], False
        else:
            numbers = content.get("fields", content.get("variants", content.get("items")))
            has_private = content.get("has_stripped_fields") or content.get("has_stripped_variants")
        found = (self.crates.find(item.crate, number) for number in numbers)
        parts = [part for part in found if part]
        return parts, not has_private and len(parts) == len(numbers)

    def is_required(self, part: Item) -> bool:
        kind, inner = self.crates.inner(part)
        default = {"function": "has_body", "assoc_const": "value"}.get(kind)
        return not (default and inner[default])


if __name__ == "__main__":
    main()
