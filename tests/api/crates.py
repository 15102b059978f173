"""The items of the workspace's libraries, and every public path that leads to them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from signatures import Json, variant


@dataclass(frozen=True)
class Item:
    crate: str
    id: int


class Crates:
    """Follows re-exports from one crate into another, which rustdoc does not."""

    def __init__(self, files: list[Path], *, with_hidden: bool) -> None:
        self.with_hidden = with_hidden
        self.documents = {file.stem: json.loads(file.read_text()) for file in files}
        self.definitions = {
            (*summary["path"], summary["kind"]): Item(crate, int(number))
            for crate, document in self.documents.items()
            for number, summary in document["paths"].items()
            if summary["crate_id"] == 0
        }

    def json(self, item: Item) -> Json:
        return self.documents[item.crate]["index"][str(item.id)]

    def inner(self, item: Item) -> tuple[str, Json]:
        return variant(self.json(item)["inner"])

    def find(self, crate: str, number: int | None) -> Item | None:
        """Returns the item that a crate refers to by a number; `None` if it is not one of the workspace."""
        document = self.documents[crate]
        if document["index"].get(str(number), {}).get("crate_id") == 0:
            return Item(crate, int(str(number)))
        summary = document["paths"].get(str(number))
        found = summary and self.definitions.get((*summary["path"], summary["kind"]))
        return found if found and str(found.id) in self.documents[found.crate]["index"] else None

    def members(self, owner: Item, numbers: list[int | None]) -> list[Item]:
        found = (self.find(owner.crate, number) for number in numbers)
        return [item for item in found if item and (self.with_hidden or not self.is_hidden(item))]

    def is_hidden(self, item: Item) -> bool:
        return "doc(hidden)" in json.dumps(self.json(item)["attrs"])

    def paths(self) -> Iterator[tuple[str, Item | None]]:
        """Returns all public paths. Those that lead into other libraries have no item."""
        for crate, document in self.documents.items():
            yield from self.below(crate, Item(crate, document["root"]), ())

    def below(self, path: str, module: Item, around: tuple[Item, ...]) -> Iterator[tuple[str, Item | None]]:
        for member in self.members(module, self.inner(module)[1]["items"]):
            kind, inner = self.inner(member)
            item = self.find(module.crate, inner["id"]) if kind == "use" else member
            is_module = item is not None and self.inner(item)[0] == "module"
            if kind == "use" and inner["is_glob"]:
                inside = path
            else:
                inside = f"{path}::{inner['name'] if kind == 'use' else self.json(member)['name']}"
                yield inside, item
            if item and is_module and item not in around:
                yield from self.below(inside, item, (*around, module))
