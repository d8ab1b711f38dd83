#!/usr/bin/env python3
"""Prints a Rust module that compiles only while the libraries have the public interface of a release.

    mesh/compat/generate.py CHECKOUT > mesh/compat/src/baseline.rs

CHECKOUT has the sources of the release. It may also be a folder with rustdoc's JSON files from an earlier run.
Standard error gets the number of checks, and each item that is left out.
"""

import os
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from rustdoc import Api, Export, Generics, Item, Json, Printer, UnnameableError, angled, definition, tagged

PRIVATE_CRATES = {"hedgerow_compat", "hedgerow_testkit"}
# These traits are unstable, or they follow from private details.
IGNORED_TRAITS = "Drop Freeze JsonSchema RefUnwindSafe StructuralPartialEq TrivialClone UnsafeUnpin UnwindSafe".split()


def document(checkout: Path) -> Path:
    """Runs rustdoc, and returns the folder with its JSON files."""
    with tempfile.TemporaryDirectory() as folder:
        # Only rustdoc gets the unstable options. Build scripts would change their output for them.
        wrapper = Path(folder, "rustdoc")
        wrapper.write_text('#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@"\n')
        wrapper.chmod(0o755)
        flags = "-Zunstable-options --output-format json --document-hidden-items"
        env = os.environ | {"RUSTDOC": str(wrapper), "RUSTDOCFLAGS": flags}
        subprocess.run(["cargo", "doc", "--workspace", "--lib", "--no-deps"], cwd=checkout, env=env, check=True)
    return checkout / os.environ.get("CARGO_TARGET_DIR", "target") / "doc"


class Exemptions:
    """The rules of exemptions.txt."""

    def __init__(self) -> None:
        lines = Path(__file__).with_name("exemptions.txt").read_text().splitlines()
        rows = [words for line in lines if (words := line.partition("#")[0].split())]
        self.rules = {(rule, f"{parent}::{name}") for rule, parent, *names in rows for name in names}
        self.unused = set(self.rules)

    def has(self, rule: str, export: Export, member: str = "") -> bool:
        found = self.rules & {(rule, f"{path}::{member}" if member else path) for path in export.paths}
        self.unused -= found
        return bool(found)


class Generator:
    """Collects the checks. Each is one line of Rust."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.exemptions = Exemptions()
        self.lines: list[str] = []
        self.counts: Counter[str] = Counter()
        self.names: Counter[str] = Counter()

    def add(self, kind: str, line: str) -> None:
        self.counts[kind] += 1
        self.lines.append(line)

    def add_function(self, kind: str, name: str, rest: str, qualifiers: str = "") -> None:
        self.names[name] += 1
        self.add(kind, f"{qualifiers}fn _{name}{'_' * (self.names[name] - 1)}{rest}")

    @contextmanager
    def if_nameable(self, what: str) -> Iterator[None]:
        try:
            yield
        except UnnameableError as error:
            self.counts["left out"] += 1
            print(f"left out: {what} uses {error}", file=sys.stderr)

    def export(self, export: Export) -> None:
        item, name = export.item, export.name
        printer = Printer(self.api, item.crate)
        with self.if_nameable(export.paths[0]):
            match item.kind:
                case "function":
                    self.function(export, item, printer, Generics(), name)
                case "constant" | "static":
                    self.constant(export, item, printer, Generics(), name)
                case "type_alias":
                    generics = printer.generics(item.inner["generics"])
                    signature = f"(it: *mut {name}{angled(generics.params)}) -> *mut {printer.type(item.inner['type'])}"
                    self.add_function("aliases", name, f"{generics.around(signature)} {{ it }}")
                case "struct" | "enum":
                    self.shape(export, printer)
                    self.implementations(export, item.children(item.inner["impls"]))
                case "trait":
                    self.trait(export, printer)

    def shape(self, export: Export, printer: Printer) -> None:
        """Matches all variants and fields. The pattern has `..` or `_` only where a program needs them, too."""
        item, name = export.item, export.name
        generics = printer.generics(item.inner["generics"])
        printer = replace(printer, self_type=name + angled(generics.params))
        may_grow = self.exemptions.has("grows", export)
        if item.kind == "struct":
            arms = [self.arm(item, name, printer, may_grow)]
        else:
            arms = [self.arm(it, f"{name}::{it.name}", printer, may_grow) for it in item.children(item.inner["variants"])]
            arms += ["_ => {}"] * (may_grow or not item.is_exhaustive)
        if arms != [f"{name} {{ .. }} => {{}}"]:
            signature = generics.around(f"(it: &{printer.self_type})")
            body = "".join(f"\n    {arm}" for arm in arms) if len(arms) > 1 else f" {''.join(arms)}"
            self.add_function("shapes", name, f"{signature} {{ match {'it' if arms else '*it'} {{{body} }} }}")

    def arm(self, item: Item, path: str, printer: Printer, may_grow: bool) -> str:
        kind, content = tagged(item.inner["kind"])
        if content is None:
            return f"{path} => {{}}" if item.is_exhaustive else f"{path} {{ .. }} => {{}}"
        fields = item.children(content if kind == "tuple" else content["fields"])
        has_private = None in content if kind == "tuple" else content["has_stripped_fields"]
        is_open = has_private or may_grow or not item.is_exhaustive
        names, types = [f"_{it.name}" if kind == "tuple" else it.name for it in fields], ["&_"] * len(fields)
        for index, member in enumerate(fields):
            with self.if_nameable(f"the type of {path}::{member.name}"):
                types[index] = f"&{printer.type(member.inner)}"
                self.counts["fields"] += 1
        if kind == "tuple" and not is_open:
            pattern = f"{path}({', '.join(names)})"
        else:
            bindings = [f"{it.name}: _{it.name}" for it in fields] if kind == "tuple" else names
            pattern = f"{path} {{ {', '.join(bindings + ['..'] * is_open)} }}"
        body = f"({', '.join(names)}).is::<({', '.join(types)})>()," if fields else "{}"
        return f"{pattern} => {body}"

    def implementations(self, export: Export, blocks: list[Item]) -> None:
        """Checks inherent members, and that each implemented trait is still implemented."""
        traits: dict[tuple[str, str], set[str]] = defaultdict(set)
        for block in blocks:
            trait = block.inner["trait"]
            if block.inner["blanket_impl"] or block.inner["is_negative"]:
                continue
            if trait and trait["path"].rpartition("::")[2] in IGNORED_TRAITS:
                continue
            with self.if_nameable(f"an impl of {export.paths[0]}"):
                printer = Printer(self.api, block.crate, elided="'z")
                printer.self_type = printer.type(block.inner["for"])
                generics = printer.generics(block.inner["generics"])
                members = block.children(block.inner["items"])
                types = (f"{it.name} = {printer.type(it.inner['type'])}" for it in members if it.kind == "assoc_type")
                bound = printer.path(trait, types) if trait else ""
                if "'z" in printer.self_type + bound:
                    generics.params["'z"] = "'z"
                if not trait:
                    self.members(export, members, replace(printer, elided="'_"), generics, f"<{printer.self_type}>")
                    continue
                if block.inner["is_synthetic"]:
                    # rustdoc omits the bounds that the type itself declares.
                    generics += printer.generics(export.item.inner["generics"])
                if list(generics.params) == ["'de"] and "'de" not in printer.self_type:
                    generics, bound = Generics(), self.api.imported("serde::de::DeserializeOwned")
                signature = generics.around(f"(it: {printer.self_type}) -> impl @") if generics.params else ""
                traits[printer.self_type, signature].add(bound)
        for (self_type, signature), bounds in sorted(traits.items()):
            joined = " + ".join(sorted(bounds))
            # The compiler proves a `where` clause only if the clause has no generic parameter.
            rest = f"{signature.replace('@', joined)} {{ it }}" if signature else f"() where {self_type}: {joined} {{}}"
            self.add_function("implemented traits", f"{export.name}_traits", rest)
            self.counts["implemented traits"] += len(bounds) - 1

    def members(self, export: Export, members: list[Item], printer: Printer, outer: Generics, owner: str) -> None:
        for member in members:
            if member.kind != "assoc_type" and not self.exemptions.has("changes", export, member.name):
                check = self.function if member.kind == "function" else self.constant
                with self.if_nameable(f"{export.paths[0]}::{member.name}"):
                    check(export, member, printer, outer, f"{owner}::{member.name}")

    def constant(self, export: Export, item: Item, printer: Printer, outer: Generics, path: str) -> None:
        member = "" if item is export.item else item.name
        value = item.inner["type"]
        if self.exemptions.has("grows", export, member):
            value, path = {"slice": value["array"]["type"]}, f"{path}[..]"
        rest = f"{outer.around('()')} {{ (&{path}).is::<&{printer.type(value)}>() }}"
        self.add_function("constants", f"{export.name}_{member}".rstrip("_"), rest)

    def function(self, export: Export, item: Item, printer: Printer, outer: Generics, path: str) -> None:
        """Calls the function from one that has the released signature. That works for generic functions, too."""
        member = "" if item is export.item else item.name
        own, inputs = printer.generics(item.inner["generics"]), item.inner["sig"]["inputs"]
        generics, types = outer + own, [printer.type(it) for _, it in inputs]
        output = printer.type(item.inner["sig"]["output"])
        if inputs and inputs[0][0] == "self" and types[0].startswith("&"):
            # A free function has no rule that the result borrows from `self`.
            lifetime = inputs[0][1]["borrowed_ref"]["lifetime"] or "'s"
            borrowing = replace(printer, elided=lifetime)
            if (named := borrowing.type(item.inner["sig"]["output"])) != output:
                output, types[0] = named, borrowing.type(inputs[0][1])
                generics.params.setdefault(lifetime, lifetime)
        names = [chr(ord("a") + index) for index in range(len(types))]
        explicit = angled(it for it in own.params if not it.startswith("'"))
        call = f"{path}{'::' * bool(explicit)}{explicit}({', '.join(names)})"
        if item.inner["header"]["is_async"]:
            # Whether the future of a generic function is `Send` depends on the caller's types.
            declared = [*outer.params, *(it["name"] for it in item.inner["generics"]["params"])]
            call = f"send({call}).await" if all(it.startswith("'") for it in declared) else f"{call}.await"
        params = ", ".join(f"{name}: {it}" for name, it in zip(names, types, strict=True))
        signature = generics.around(f"({params})" + f" -> {output}" * (output != "()"))
        name = f"{export.name}_{member}".rstrip("_")
        self.add_function("functions", name, f"{signature} {{ {call} }}", qualifiers(item.inner["header"]))

    def trait(self, export: Export, printer: Printer) -> None:
        """Calls all methods, and implements the trait with only its required members."""
        item = export.item
        generics, members = printer.generics(item.inner["generics"]), item.children(item.inner["items"])
        trait = export.name + angled(generics.params)
        caller = generics + Generics({"Implementor": f"Implementor: {trait}"})
        self.members(export, members, replace(printer, self_type="Implementor"), caller, f"<Implementor as {trait}>")
        # The implementations for exported types are checked with those types.
        blocks = item.children(item.inner["implementations"])
        self.implementations(export, [it for it in blocks if not is_for_own_type(it)])
        if item.inner["is_dyn_compatible"] and all(it.kind == "function" for it in members):
            self.add_function("trait objects", f"{export.name}_dyn", generics.around(f"(_: &dyn {trait})") + " {}")
        if not members:
            return

        required, params = [], {"Implementor": "Implementor"}
        for it in members:
            if it.kind == "assoc_type":
                params[f"{it.name}_"] = f"{it.name}_: {printer.bounds(it.inner['bounds'])}"
                required.append(f"type {it.name}{printer.generics(it.inner['generics']).around('')} = {it.name}_;")
            elif it.kind == "assoc_const" and it.inner["value"] is None:
                required.append(f"const {it.name}: {printer.type(it.inner['type'])} = panic!();")
            elif it.kind == "function" and not it.inner["has_body"]:
                required.append(required_method(it, printer))
        generics += Generics(params, [f"Self: {printer.bounds(item.inner['bounds'])}"] * bool(item.inner["bounds"]))
        # A marker for each trait avoids conflicts with blanket implementations.
        marker = f"{export.name}Marker"
        head = generics.around(f" {trait} for Probe<({marker}, {', '.join(params)})>")
        self.add("traits", "\n    ".join([f"struct {marker};\nimpl{head} {{", *required]) + " }")

    def imports(self) -> Iterator[str]:
        """Names each public path once. A module needs no line of its own if it has items."""
        paths = {path for export in self.api.exports.values() for path in export.paths} | {*self.api.foreign_exports}
        self.counts["paths"] = len(paths)
        paths -= {path.rpartition("::")[0] for path in paths}
        modules = defaultdict(list)
        for path in sorted(paths | set(self.api.imports)):
            module, _, name = path.rpartition("::")
            local = self.api.imports.get(path, "_")
            modules[module].append(name if local == name else f"{name} as {local}")
        return (f"use {module}::{{{', '.join(names)}}};" for module, names in sorted(modules.items()))


def qualifiers(header: Json) -> str:
    return "".join(f"{word} " for word in ("const", "async", "unsafe") if header[f"is_{word}"])


def is_for_own_type(block: Item) -> bool:
    path = block.inner["for"].get("resolved_path")
    return bool(path) and definition(block.crate, path["id"])[0].startswith("hedgerow")


def required_method(item: Item, printer: Printer) -> str:
    inputs, output = item.inner["sig"]["inputs"], printer.type(item.inner["sig"]["output"])
    params = ", ".join(f"{'self' if name == 'self' else '_'}: {printer.type(it)}" for name, it in inputs)
    signature = printer.generics(item.inner["generics"]).around(f"({params}) -> {output}")
    body = "async { panic!() }" if output.startswith("impl Future") else "panic!()"
    return f"{qualifiers(item.inner['header'])}fn {item.name}{signature} {{ {body} }}"


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    folder = Path(sys.argv[1])
    if (folder / "Cargo.toml").exists():
        folder = document(folder)
    api = Api([file for file in sorted(folder.glob("hedgerow*.json")) if file.stem not in PRIVATE_CRATES])
    generator = Generator(api)
    for export in sorted(api.exports.values(), key=lambda it: it.paths):
        if not generator.exemptions.has("changes", export):
            generator.export(export)
    if generator.exemptions.unused:
        sys.exit(f"these exemptions match no item: {sorted(generator.exemptions.unused)}")
    print("//! Generated by `mesh/compat/generate.py`. Do not edit: a line that fails shows a broken promise.\n")
    print("use crate::{Is as _, Probe, send};", *generator.imports(), "", *generator.lines, sep="\n")
    print(", ".join(f"{kind}: {count}" for kind, count in sorted(generator.counts.items())), file=sys.stderr)


if __name__ == "__main__":
    main()
