"""Reads rustdoc's JSON output, and prints its types as Rust. The format is unstable; this is the one of Rust 1.95."""

import json
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# rustdoc names the module that defines a foreign item, and that module is often private. Most items are
# `std::MODULE::Name` or `CRATE::Name`. These are the others, by the beginning of their definition's path.
PUBLIC_MODULES = {
    "rustix::backend::io": "rustix::io",
    "rustix::backend::net": "rustix::net",
    "rustix::signal": "rustix::process",
    "axum::serve": "axum::serve",
    "clap_builder": "clap",
    "core::sync::atomic": "std::sync::atomic",
    "futures_core::future": "futures::future",
    "futures_core::stream": "futures::stream",
    "futures_io": "futures::io",
    "netlink_packet_route::address": "netlink_packet_route::address",
    "oci_spec::image": "oci_spec::image",
    "rustix::fs": "rustix::fs",
    "rustix::io": "rustix::io",
    "rustix::pid": "rustix::process",
    "rustix::thread": "rustix::thread",
    "serde_core::de": "serde::de",
    "serde_core::ser": "serde",
    "std::os::fd": "std::os::fd",
    "tokio::io": "tokio::io",
    "tokio::net": "tokio::net",
    "tokio::sync::broadcast": "tokio::sync::broadcast",
    "tokio::sync::mpsc": "tokio::sync::mpsc",
    "tokio::sync::oneshot": "tokio::sync::oneshot",
    "tokio::sync::watch": "tokio::sync::watch",
    "toml::de": "toml::de",
}
PRELUDE = set(
    "AsRef Box Clone Copy Default Eq Fn FnMut FnOnce From FromIterator Future Into IntoIterator Iterator Option Ord "
    "PartialEq PartialOrd Send Sized String Sync TryFrom Unpin Vec".split()
)


class UnnameableError(Exception):
    """A type or trait has no public path."""


def tagged(value: Json | str) -> tuple[str, Any]:
    """The name and the content of a serialized enum variant."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


class Item:
    """An item, together with the crate in which its ids are valid."""

    def __init__(self, crate: Json, item_id: int) -> None:
        self.crate = crate
        self.json: Json = crate["index"][str(item_id)]
        self.name: str = self.json["name"]
        self.kind, self.inner = tagged(self.json["inner"])
        self.is_exhaustive = "non_exhaustive" not in self.json["attrs"]

    def children(self, ids: list[int | None]) -> list["Item"]:
        return [Item(self.crate, it) for it in ids if it is not None and str(it) in self.crate["index"]]


def definition(crate: Json, item_id: int) -> tuple[str, str]:
    """The path and the kind of an item's definition. Unlike ids, they are the same in all crates."""
    summary = crate["paths"].get(str(item_id))
    if summary is None:
        # Only the crate itself refers to such an item, for instance to a private module in a glob.
        return f"{Item(crate, crate['root']).name}::#{item_id}", "private"
    return "::".join(summary["path"]), summary["kind"]


@dataclass
class Export:
    """An item and all its public paths."""

    item: Item
    paths: list[str] = field(default_factory=list)
    name: str = ""  # in the generated module


class Api:
    """The public items of all crates."""

    def __init__(self, files: list[Path]) -> None:
        crates = [json.loads(file.read_text()) for file in files]
        self.items = {definition(crate, it): Item(crate, it) for crate in crates for it in crate["index"]}
        self.exports: dict[tuple[str, str], Export] = {}
        self.foreign_exports: list[str] = []
        self.imports: dict[str, str] = {}
        self.name_counts = Counter([*PRELUDE, "Result", "Probe", "Implementor", "send"])
        for root in (Item(crate, crate["root"]) for crate in crates):
            self.walk(root, root.name)
        for export in self.exports.values():
            export.paths = sorted(set(export.paths), key=lambda path: (path.count("::"), path))
        for export in sorted(self.exports.values(), key=lambda it: it.paths):
            if export.item.kind != "module":
                export.name = self.imported(export.paths[0])

    def walk(self, module: Item, prefix: str) -> None:
        for child in module.children(module.inner["items"]):
            source = child.inner if child.kind == "use" else child.json
            key, path = definition(child.crate, source["id"]), f"{prefix}::{source['name']}"
            # These hidden modules expose private parsers to the fuzz targets, and may change in any release.
            if child.kind == "module" and child.name == "fuzz":
                continue
            if source.get("is_glob"):
                self.walk(self.items[key], prefix)
            elif item := self.items.get(key):
                self.exports.setdefault(key, Export(item)).paths.append(path)
                if item.kind == "module":
                    self.walk(item, path)
            else:
                self.foreign_exports.append(path)

    def imported(self, path: str) -> str:
        """A unique short name for a path."""
        if path not in self.imports:
            name = path.rpartition("::")[2]
            self.name_counts[name] += 1
            self.imports[path] = name if self.name_counts[name] == 1 else f"{name}_{self.name_counts[name]}"
        return self.imports[path]

    def name(self, crate: Json, item_id: int) -> str:
        key = definition(crate, item_id)
        if key in self.exports:
            return self.exports[key].name
        path = key[0]
        module, *_, name = segments = path.split("::")
        if module.startswith("hedgerow"):
            raise UnnameableError(path)
        if module in ("core", "alloc", "std"):
            if name in PRELUDE or path == "core::result::Result":
                return name
            module = f"std::{segments[1]}"
        module = next((public for start, public in PUBLIC_MODULES.items() if path.startswith(start)), module)
        return self.imported(f"{module}::{name}")


@dataclass
class Printer:
    """Prints the types of one crate."""

    api: Api
    crate: Json
    self_type: str = "Self"
    elided: str = "'_"  # replaces each elided lifetime

    def lifetime(self, name: str | None) -> str:
        return name if name and name != "'_" else self.elided

    def type(self, value: Json | None) -> str:
        kind, it = tagged(value or {"tuple": []})
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic" | "primitive":
                return {"Self": self.self_type, "never": "!"}.get(it, str(it))
            case "tuple":
                return f"({', '.join(map(self.type, it))}{',' * (len(it) == 1)})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                mutable, target = "mut " if it["is_mutable"] else "", self.type(it["type"])
                if target.startswith(("dyn ", "impl ")) and "+" in target:
                    target = f"({target})"
                return f"&{self.lifetime(it['lifetime'])} ".replace("'_ ", "") + mutable + target
            case "impl_trait":
                return f"impl {self.bounds(it)}"
            case "dyn_trait":
                lifetime = [self.lifetime(it["lifetime"])] if it["lifetime"] else []
                return "dyn " + " + ".join([*map(self.trait, it["traits"]), *lifetime])
            case "function_pointer":
                return self.binder(it) + "fn" + self.call([ty for _, ty in it["sig"]["inputs"]], it["sig"]["output"])
            case "qualified_path":
                base, trait = self.type(it["self_type"]), it["trait"]
                base = f"<{base} as {self.path(trait)}>" if trait and trait["path"] else base
                return f"{base}::{it['name']}{self.arguments(it['args'])}"
        raise NotImplementedError(kind)

    def call(self, inputs: list[Json], output: Json | None) -> str:
        """`(A, B) -> C`, which has its own elided lifetimes."""
        inner = Printer(self.api, self.crate, self.self_type)
        return f"({', '.join(map(inner.type, inputs))})" + (f" -> {inner.type(output)}" if output else "")

    def path(self, path: Json, further: Iterable[str] = ()) -> str:
        return self.api.name(self.crate, path["id"]) + self.arguments(path["args"], further)

    def arguments(self, arguments: Json | None, further: Iterable[str] = ()) -> str:
        if not arguments:
            return angled(further)
        kind, it = tagged(arguments)
        if kind == "parenthesized":
            return self.call(it["inputs"], it["output"])
        return angled([*map(self.argument, it["args"]), *map(self.constraint, it["constraints"]), *further])

    def argument(self, argument: Json) -> str:
        kind, it = tagged(argument)
        if kind == "const":
            # rustdoc gives only text: a number, a parameter, the name of a constant, or `{ _ }`.
            if not it["expr"].isalnum() and it["expr"] not in self.api.name_counts:
                raise UnnameableError(f"the constant {it['expr']}")
            return str(it["expr"])
        return self.lifetime(it) if kind == "lifetime" else self.type(it)

    def constraint(self, constraint: Json) -> str:
        kind, it = tagged(constraint["binding"])
        name = constraint["name"]
        return f"{name} = {self.type(it['type'])}" if kind == "equality" else f"{name}: {self.bounds(it)}"

    def binder(self, value: Json) -> str:
        names = angled(it["name"] for it in value["generic_params"])
        return f"for{names} " if names else ""

    def trait(self, bound: Json) -> str:
        return self.binder(bound) + "?" * (bound.get("modifier") == "maybe") + self.path(bound["trait"])

    def bounds(self, bounds: list[Json]) -> str:
        def one(kind: str, it: Any) -> str:
            if kind == "use":
                return f"use<{', '.join(self.lifetime(tagged(name)[1]) for name in it)}>"
            return self.lifetime(it) if kind == "outlives" else self.trait(it)

        return " + ".join(one(*tagged(bound)) for bound in bounds)

    def generics(self, generics: Json) -> "Generics":
        result = Generics()
        for param in generics["params"]:
            name, (kind, it) = param["name"], tagged(param["kind"])
            if kind == "const":
                result.params[name] = f"const {name}: {self.type(it['type'])}"
            elif not it.get("is_synthetic"):
                bounds = " + ".join(it["outlives"]) if kind == "lifetime" else self.bounds(it["bounds"])
                result.params[name] = f"{name}: {bounds}" if bounds else name
        for kind, it in map(tagged, generics["where_predicates"]):
            if kind == "bound_predicate":
                result.predicates.append(f"{self.binder(it)}{self.type(it['type'])}: {self.bounds(it['bounds'])}")
            else:
                result.predicates.append(f"{it['lifetime']}: {' + '.join(it['outlives'])}")
        return result


@dataclass
class Generics:
    """Generic parameters, as a map from name to declaration, and their `where` clause."""

    params: dict[str, str] = field(default_factory=dict)
    predicates: list[str] = field(default_factory=list)

    def __add__(self, other: "Generics") -> "Generics":
        return Generics(self.params | other.params, self.predicates + other.predicates)

    def around(self, signature: str) -> str:
        """`<PARAMS>SIGNATURE where PREDICATES`"""
        params = angled(sorted(self.params.values(), key=lambda it: not it.startswith("'")))
        return params + signature + (f" where {', '.join(self.predicates)}" if self.predicates else "")
