#!/usr/bin/env python3
"""Records the Rust API in tests/blackbox/released_api/, and keeps it from growing by accident.

    scripts/released-api.py check     fails unless unreleased.txt lists exactly the new public paths
    scripts/released-api.py accept    writes those paths to unreleased.txt
    scripts/released-api.py VERSION   adds the API of a release to the test

Each command reads the API of this checkout, or rustdoc's JSON files if a directory follows it.

The file of a release has one statement for each public path of the `roost` crate, unless the file
of an earlier release has the same statement. rustdoc's JSON format is unstable. This script was
written for that of Rust 1.95.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
TEST = ROOT / "tests/blackbox/released_api"
UNRELEASED = TEST / "unreleased.txt"

Json = Any

PRELUDE = {
    "AsRef", "Box", "Clone", "Copy", "Default", "Fn", "FnMut", "FnOnce", "From", "Future", "Into",
    "IntoIterator", "Iterator", "Option", "Send", "Sized", "String", "Sync", "Vec",
}

# rustdoc reports where an item is defined, which is often a private module. This maps the start of
# such a path to the module that exports the item. The first match wins.
EXPORTING_MODULES = {
    "core::sync::atomic": "std::sync::atomic",
    "std::os::fd": "std::os::fd",
    "axum::routing": "axum",
    "bytes": "bytes",
    "futures_core::future": "futures::future",
    "futures_core::stream": "futures::stream",
    "serde_core::de": "serde::de",
    "serde_core::ser": "serde",
    "serde_json": "serde_json",
    "tokio::io": "tokio::io",
    "tokio::net": "tokio::net",
    "tokio::sync::mpsc": "tokio::sync::mpsc",
    "tokio::sync::oneshot": "tokio::sync::oneshot",
    "tokio::sync::watch::error": "tokio::sync::watch::error",
    "tokio::sync::watch": "tokio::sync::watch",
    "tokio_util::sync": "tokio_util::sync",
}


def tagged(value: Json) -> tuple[str, Json]:
    """Splits a serialized Rust enum into its variant and its content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(arguments: list[str], prefix: str = "") -> str:
    return f"{prefix}<{', '.join(arguments)}>" if arguments else ""


def parse_version(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in text.split("."))


@dataclass(frozen=True)
class Item:
    """An item in the documentation of one of roost's crates."""

    crate: str
    id: int
    name: str = field(compare=False)
    kind: str = field(compare=False)
    details: Json = field(compare=False)


class Api:
    """Everything that a program can reach through the `roost` crate of one release."""

    def __init__(self, directory: Path, exceptions: set[str]) -> None:
        self.exceptions = exceptions
        self.crates = {file.stem: json.loads(file.read_text()) for file in directory.glob("roost*.json")}
        self.definitions = {
            (summary["kind"], *summary["path"]): self.item(name, int(id))
            for name, crate in self.crates.items()
            for id, summary in crate["paths"].items()
            if summary["crate_id"] == 0 and id in crate["index"]
        }

        root = self.item("roost", self.crates["roost"]["root"])
        self.exports = sorted(self.walk("roost", root), key=lambda export: (export[0].count("::"), export[0]))

        # An item can have several paths. Its own name is better than an alias, and short is best.
        self.paths: dict[Item, str] = {}
        for path, item in sorted(self.exports, key=lambda it: not (it[1] and it[0].endswith(f"::{it[1].name}"))):
            if item:
                self.paths.setdefault(item, path)

    def item(self, crate: str, id: int) -> Item:
        entry = self.crates[crate]["index"][str(id)]
        return Item(crate, id, entry["name"], *tagged(entry["inner"]))

    def members(self, parent: Item, ids: list[int | None]) -> list[Item]:
        # A private field of a tuple struct has no id.
        return [self.item(parent.crate, id) for id in ids if id is not None]

    def resolve(self, crate: str, id: int) -> Item | None:
        """Finds the item that `crate` refers to, unless it is private or belongs to a dependency."""
        if self.crates[crate]["index"].get(str(id), {}).get("crate_id") == 0:
            return self.item(crate, id)

        summary = self.crates[crate]["paths"].get(str(id))
        return self.definitions.get((summary["kind"], *summary["path"])) if summary else None

    def names_in(self, module: Item) -> list[tuple[str, Item | None]]:
        explicit: list[tuple[str, Item | None]] = []
        globbed: list[tuple[str, Item | None]] = []
        for item in self.members(module, module.details["items"]):
            if item.kind != "use":
                explicit.append((item.name, item))
                continue

            target = self.resolve(item.crate, item.details["id"])
            if not item.details["is_glob"]:
                explicit.append((item.details["name"], target))
            elif target:
                globbed += self.names_in(target)
            else:
                raise SystemExit(f"released-api: {item.details['source']} has no documentation")

        shadowed = {name for name, _ in explicit}
        return explicit + [(name, item) for name, item in globbed if name not in shadowed]

    def walk(self, prefix: str, module: Item) -> Iterator[tuple[str, Item | None]]:
        for name, item in self.names_in(module):
            path = f"{prefix}::{name}"
            if path in self.exceptions:
                continue

            yield path, item
            if item and item.kind == "module":
                yield from self.walk(path, item)

    def public_path(self, crate: str, id: int) -> str | None:
        """Returns the path by which the test can name a type or a trait, if there is one."""
        if item := self.resolve(crate, id):
            return self.paths.get(item)

        parts: list[str] = self.crates[crate]["paths"].get(str(id), {"path": [""]})["path"]
        definition, name = "::".join(parts), parts[-1]
        for prefix, module in EXPORTING_MODULES.items():
            if definition.startswith(f"{prefix}::"):
                return f"{module}::{name}"

        if parts[0] not in ("core", "alloc", "std"):
            return None
        return name if name in PRELUDE or definition == "core::result::Result" else f"std::{parts[1]}::{name}"


@dataclass(frozen=True)
class Printer:
    """Prints types as Rust code. A type that the test cannot name becomes `_`."""

    api: Api
    crate: str
    self_type: Json = None
    # Whether the statement declares the item's generic parameters. If not, they are inferred.
    is_generic: bool = False
    # Only an argument can be declared as `impl Trait`.
    is_argument: bool = False

    def type(self, value: Json) -> str:
        kind, it = tagged(value)
        match kind:
            case "primitive" if it != "never":
                return str(it)
            case "generic":
                return self.type(self.self_type) if it == "Self" else str(it)
            case "resolved_path":
                return self.path(it)
            case "borrowed_ref":
                lifetime = f"{it['lifetime']} " if self.keeps(it["lifetime"]) else ""
                return f"&{lifetime}{'mut ' if it['is_mutable'] else ''}{self.type(it['type'])}"
            case "tuple":
                return f"({self.types(it)}{',' if len(it) == 1 else ''})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array" if it["len"].isdigit():
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "function_pointer":
                return "fn" + self.signature([type for _, type in it["sig"]["inputs"]], it["sig"]["output"])
            case "dyn_trait":
                traits = [self.path(bound["trait"]) for bound in it["traits"]]
                return "_" if "_" in traits else f"(dyn {' + '.join(traits)})"
            case "impl_trait" if self.is_argument:
                return f"(impl {self.bounds(it)})"
            case "qualified_path" if self.is_generic:
                return f"{self.type(it['self_type'])}::{it['name']}"
        return "_"

    def types(self, values: list[Json]) -> str:
        return ", ".join(map(self.type, values))

    def keeps(self, lifetime: str | None) -> bool:
        return lifetime == "'static" or (lifetime is not None and self.is_generic)

    def signature(self, inputs: list[Json], output: Json) -> str:
        return f"({self.types(inputs)})" + (f" -> {self.type(output)}" if output else "")

    def path(self, value: Json) -> str:
        path = self.api.public_path(self.crate, value["id"])
        if not path or not value["args"]:
            return path or "_"

        kind, it = tagged(value["args"])
        if kind == "parenthesized":
            return path + self.signature(it["inputs"], it["output"])

        arguments = []
        for kind, argument in map(tagged, it["args"]):
            if kind == "lifetime":
                arguments.append(argument if self.keeps(argument) else "'_")
            else:
                arguments.append(self.type(argument) if kind == "type" else argument["expr"])
        for constraint in it["constraints"]:
            kind, binding = tagged(constraint["binding"])
            text = f" = {self.type(binding['type'])}" if kind == "equality" else f": {self.bounds(binding)}"
            arguments.append(constraint["name"] + text)
        return path + angled(arguments)

    def bounds(self, values: list[Json]) -> str:
        return " + ".join(
            it if kind == "outlives" else ("?" if it["modifier"] == "maybe" else "") + self.path(it["trait"])
            for kind, it in map(tagged, values)
        )

    def scope(self, generics: list[Json], arguments: list[str], statement: str) -> str:
        """Wraps `statement` in a function that declares its generic parameters, if it has any."""
        if not self.is_generic:
            return statement

        lifetimes, parameters, predicates = [], [], []
        for group in generics:
            for parameter in group["params"]:
                name, (kind, it) = parameter["name"], tagged(parameter["kind"])
                if kind == "lifetime":
                    lifetimes.append(name)
                elif kind == "const":
                    parameters.append(f"const {name}: {self.type(it['type'])}")
                elif not it["is_synthetic"]:
                    parameters.append(f"{name}: {self.bounds(it['bounds'])}" if it["bounds"] else name)
            for _, it in map(tagged, group["where_predicates"]):
                predicates.append(f"{self.type(it['type'])}: {self.bounds(it['bounds'])}")

        where = f" where {', '.join(predicates)}" if predicates else ""
        return f"{{ fn check{angled(lifetimes + parameters)}({', '.join(arguments)}){where} {{ {statement} }} }}"

    def within(self, generics: list[Json]) -> Printer:
        kinds = [parameter["kind"] for group in generics for parameter in group["params"]]
        return replace(self, is_generic=any("lifetime" not in kind for kind in kinds))


def turbofish(generics: Json) -> str:
    parameters = [(parameter["name"], *tagged(parameter["kind"])) for parameter in generics["params"]]
    return angled([name for name, kind, it in parameters if kind != "lifetime" and not it.get("is_synthetic")], "::")


def use_value(printer: Printer, path: str, item: Item, outer: list[Json]) -> str:
    """Returns a statement that reads a constant or calls a function. `outer` is from its `impl`."""
    generics = [*outer, item.details["generics"]] if item.kind == "function" else outer
    printer = printer.within(generics)
    if printer.self_type:
        path = f"<{printer.type(printer.self_type)}>::{item.name}"

    if item.kind != "function":
        # The length of a table is part of its value, which may change.
        type = item.details["type"]
        type = {"slice": type["array"]["type"]} if "array" in type else type
        return printer.scope(generics, [], f"let _: &{printer.type(type)} = &{path};")

    declared, passed = [], []
    for index, (_, type) in enumerate(item.details["sig"]["inputs"]):
        text = replace(printer, is_argument=True).type(type)
        if closure := re.match(r"\(impl Fn\w*(\(.*\) -> _)[ )]", text):
            # A signature cannot contain `_`, but the type of a function pointer can.
            passed.append(f"any::<fn{closure[1]}>()")
        elif "impl " in text:
            declared.append(f"arg{index}: {text}")
            passed.append(f"arg{index}")
        else:
            passed.append(f"any::<{text}>()")

    call = f"{path}{turbofish(item.details['generics'])}({', '.join(passed)})"
    if item.details["header"]["is_async"]:
        call = f"awaited({call})"
    output = item.details["sig"]["output"]
    return printer.scope(generics, declared, f"let _: {printer.type(output) if output else '()'} = {call};")


def use_fields(api: Api, path: str, item: Item, generics: Json) -> Iterator[tuple[str, str]]:
    """Yields a statement for each public field of a struct or a variant."""
    printer = Printer(api, item.crate).within([generics])
    kind, it = tagged(item.details["kind"])
    name = path + turbofish(generics)

    if it is None:
        yield path, printer.scope([generics], [], f"let _ = {name};")
        return

    for member in api.members(item, it if kind == "tuple" else it["fields"]):
        type = printer.type(member.details)
        field_name = "r#type" if member.name == "type" else member.name
        if item.kind == "struct":
            statement = f"let _: {type} = any::<{name}>().{field_name};"
        else:
            statement = f"if let {name} {{ {field_name}: it, .. }} = any() {{ let _: {type} = it; }}"
        yield f"{path}.{member.name}", printer.scope([generics], [], statement)


def use_members(api: Api, path: str, item: Item) -> Iterator[tuple[str, str]]:
    """Yields a statement for each field, variant, method and constant of a struct or an enum."""
    generics = item.details["generics"]
    if item.kind == "struct":
        yield from use_fields(api, path, item, generics)
    for variant in api.members(item, item.details.get("variants", [])):
        if f"{path}::{variant.name}" not in api.exceptions:
            yield from use_fields(api, f"{path}::{variant.name}", variant, generics)

    for block in api.members(item, item.details["impls"]):
        if block.details["trait"] is None:
            printer = Printer(api, item.crate, block.details["for"])
            for member in api.members(block, block.details["items"]):
                yield f"{path}::{member.name}", use_value(printer, path, member, [block.details["generics"]])


def use_trait(api: Api, path: str, item: Item) -> Iterator[tuple[str, str]]:
    """Yields a statement for each method and constant of a trait."""
    bound = {"trait_bound": {"modifier": "none", "trait": {"id": item.id, "args": None}}}

    printer = Printer(api, item.crate, {"generic": "This"})
    for member in api.members(item, item.details["items"]):
        if member.kind == "assoc_type":
            continue

        # In the trait, `&'a self` implies that `Self` outlives `'a`. The statement has to declare that.
        declared = member.details["generics"]["params"] if member.kind == "function" else []
        bounds = [bound, *({"outlives": it["name"]} for it in declared if "lifetime" in it["kind"])]
        parameter = {"name": "This", "kind": {"type": {"bounds": bounds, "is_synthetic": False}}}
        generics = {"params": [parameter], "where_predicates": []}
        yield f"{path}::{member.name}", use_value(printer, path, member, [generics])


def use_export(api: Api, path: str, item: Item | None) -> Iterator[tuple[str, str]]:
    """Yields the statements for an exported name, each after the path that it checks."""
    if item and item.kind in ("function", "constant", "static"):
        yield path, use_value(Printer(api, item.crate), path, item, [])
        return

    yield path, f"use {path} as _;"
    if item and api.paths[item] == path:
        if item.kind in ("struct", "enum"):
            yield from use_members(api, path, item)
        elif item.kind == "trait":
            yield from use_trait(api, path, item)


def read_exceptions(version: str) -> set[str]:
    lines = (TEST / "exceptions.txt").read_text().splitlines()
    rows = [line.split() for line in lines if line and not line.startswith("#")]
    return {path for path, *versions in rows if version in versions}


def earlier_statements(version: str) -> set[str]:
    return {
        line.strip()
        for file in TEST.glob("v*.rs")
        if parse_version(file.stem[1:].replace("_", ".")) < parse_version(version)
        for line in file.read_text().splitlines()
    }


def write_test(version: str, api: Api) -> None:
    known = earlier_statements(version)

    # The compiler checks many small functions faster than a few large ones.
    functions: dict[str, list[str]] = defaultdict(list)
    for path, item in api.exports:
        checks = use_export(api, path, item)
        new = [statement for used, statement in checks if used not in api.exceptions and statement not in known]
        owner = path if len(new) > 1 else path.rpartition("::")[0]
        if new:
            functions[owner.removeprefix("roost::").replace("::", "_")] += new

    text = f"//! What version {version} added to the API. Generated by `scripts/released-api.py`.\n"
    text += "\nuse super::{any, awaited};\n"
    for name, statements in sorted(functions.items()):
        text += f"\nfn {name}() {{\n" + "".join(f"    {statement}\n" for statement in statements) + "}\n"

    module = "v" + version.replace(".", "_")
    (TEST / f"{module}.rs").write_text(text)
    index = TEST / "mod.rs"
    if f"mod {module};" not in index.read_text():
        index.write_text(f"{index.read_text()}#[rustfmt::skip]\nmod {module};\n")


def find_unreleased(api: Api) -> set[str]:
    """Returns the public paths that no release has with the same signature."""
    known = {line.strip() for file in TEST.glob("v*.rs") for line in file.read_text().splitlines()}
    return {
        used
        for path, item in api.exports
        for used, statement in use_export(api, path, item)
        if statement not in known
    }


def write_unreleased(paths: set[str]) -> None:
    header = "# The paths that the next release adds to the API. Update with `scripts/released-api.py accept`.\n"
    UNRELEASED.write_text(header + "".join(f"{path}\n" for path in sorted(paths)))


def check_unreleased(paths: set[str]) -> None:
    accepted = {line for line in UNRELEASED.read_text().splitlines() if line and not line.startswith("#")}
    if paths == accepted:
        return

    for path in sorted(paths ^ accepted):
        print("+" if path in paths else "-", path)
    raise SystemExit(
        f"released-api: the public API differs from {UNRELEASED.relative_to(ROOT)}. If that is intended, run "
        "`scripts/released-api.py accept`. Otherwise, see tests/README.md#new-public-names"
    )


def run_rustdoc() -> Path:
    """Documents this checkout, and returns the directory with the JSON files."""
    target = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
    target.mkdir(parents=True, exist_ok=True)

    # If Cargo itself saw RUSTC_BOOTSTRAP, it would rebuild some dependencies.
    wrapper = target / "unstable-rustdoc"
    wrapper.write_text('#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@"\n')
    wrapper.chmod(0o755)

    flags = "-Z unstable-options --output-format json --document-hidden-items --cap-lints allow"
    environment = {**os.environ, "RUSTDOC": str(wrapper), "RUSTDOCFLAGS": flags}
    command = ["cargo", "doc", "--locked", "--lib", "--no-deps", "--target-dir", str(target)]
    subprocess.run(command, cwd=ROOT, env=environment, check=True)
    return target / "doc"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", metavar="check|accept|VERSION")
    parser.add_argument("directory", nargs="?", type=Path)
    args = parser.parse_args()

    api = Api(args.directory or run_rustdoc(), read_exceptions(args.command))
    if args.command == "check":
        check_unreleased(find_unreleased(api))
    elif args.command == "accept":
        write_unreleased(find_unreleased(api))
    else:
        write_test(args.command, api)
        write_unreleased(set())


if __name__ == "__main__":
    main()
