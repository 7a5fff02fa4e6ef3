#!/usr/bin/env python3
"""Adds the public Rust API of a release to .ci/api/released.rs, a program that compiles only while that API is intact.

Run it once for each release. The program imports every public path, calls every function through a wrapper with the released
signature, destructures every struct and enum, implements every trait, and requires every trait implementation.
"""

import argparse
import json
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import released

ROOT = Path(__file__).resolve().parents[2]
# Rustdoc's JSON output is unstable. This is the format of Rust 1.95. Checking a recorded file does not depend on it.
FORMAT_VERSION = 57
UNPUBLISHED = ["xtask*", "raptormq", "raptormq-commands", "raptormq-testkit", "raptormq-wait"]
# A module with this name is exempt from the promise, in any crate and at any depth.
UNSTABLE_MODULE = "unstable"
# Traits that cannot be used as bounds on stable Rust.
UNSTABLE_TRAITS = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone", "Drop"}
# These structs have one field for each configuration key, so they gain fields. Programs must not list all of their fields.
CONFIG_STRUCT = re.compile(r"raptormq_config::\w+Config")
# Implemented in 0.1.0, but no longer in 0.2.0.
LOST = {("raptormq_store::LogCopy", "UnwindSafe"), ("raptormq_store::LogCopy", "RefUnwindSafe")}
STATIC = "'static"
# Rustdoc reports the module that defines a foreign item, which is often private. By default, items of the standard library are
# taken from their top-level module and other items from their crate's root. The first matching prefix here overrides that.
PUBLIC_MODULES = {
    "core::sync::atomic": "std::sync::atomic",
    "serde_core::de": "serde::de",
    "serde_core::ser": "serde::ser",
    "futures_core::future": "futures_util::future",
    "http_body": "tonic::codegen",
    "prost::encoding": "prost::encoding",
    "tokio::sync::watch": "tokio::sync::watch",
    "tokio::io": "tokio::io",
    "tokio::net": "tokio::net",
    "tokio::runtime::task": "tokio::task",
    "tokio::runtime": "tokio::runtime",
    "tokio::time": "tokio::time",
    "tonic::body": "tonic::body",
    "tonic::client": "tonic::client",
    "tonic::codec::compression": "tonic::codec",
    "tonic::codegen": "tonic::codegen",
    "tonic::server": "tonic::server",
    "tonic::service": "tonic::service::interceptor",
    "tower_service": "tonic::codegen",
}
Json = dict[str, Any]


class Unnameable(Exception):
    """A signature contains a type or trait that has no public path."""


def tagged(value: Json | str) -> tuple[str, Any]:
    """The variant and the contents of a serialized Rust enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


@dataclass
class Crate:
    json: Json

    def item(self, item_id: int) -> Json:
        item: Json = self.json["index"][str(item_id)]
        return item

    def definition(self, item_id: int) -> str:
        return "::".join(self.json["paths"].get(str(item_id), {}).get("path", ["raptormq_private"]))

    def exports(self, module: Json, path: str) -> Iterator[tuple[str, int]]:
        """The public paths under a module, each with the ID of its item."""
        for item in map(self.item, module["inner"]["module"]["items"]):
            kind, inner = tagged(item["inner"])
            if item["visibility"] != "public":
                continue
            name, target_id = (inner["name"], inner["id"]) if kind == "use" else (item["name"], item["id"])
            target = self.json["index"].get(str(target_id))
            if kind == "use" and inner["is_glob"]:
                yield from self.exports(self.item(target_id), path)
                continue
            yield f"{path}::{name}", target_id
            if target and "module" in target["inner"]:
                yield from self.exports(target, f"{path}::{name}")


@dataclass
class Printer:
    """Prints rustdoc's types as source code that compiles outside their crate."""

    crate: Crate
    # By the path of the definition.
    public_paths: dict[str, str]
    self_type: str = "Self"
    # Replaces elided lifetimes, in the return type of a method.
    elided: str = "'_"

    def path(self, path: Json) -> str:
        definition = self.crate.definition(path["id"])
        crate, *modules, name = definition.split("::")
        if crate.startswith("raptormq"):
            if definition not in self.public_paths:
                raise Unnameable(path["path"])
            return self.public_paths[definition] + self.arguments(path["args"])
        default = f"std::{modules[0]}" if crate in ("std", "core", "alloc") else crate
        module = next((public for prefix, public in PUBLIC_MODULES.items() if definition.startswith(f"{prefix}::")), default)
        return f"{module}::{name}{self.arguments(path['args'])}"

    def arguments(self, arguments: Json | None) -> str:
        if not arguments:
            return ""
        kind, inner = tagged(arguments)
        if kind == "parenthesized":
            return replace(self, elided="'_").call(inner["inputs"], inner["output"])
        parts = [self.term(argument) for argument in inner["args"]]
        for constraint in inner["constraints"]:
            kind, binding = tagged(constraint["binding"])
            parts.append(constraint["name"] + (f" = {self.term(binding)}" if kind == "equality" else f": {self.bounds(binding)}"))
        return f"<{', '.join(parts)}>" if parts else ""

    def call(self, inputs: list[Json], output: Json | None) -> str:
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def term(self, term: Json) -> str:
        kind, inner = tagged(term)
        return self.type(inner) if kind == "type" else self.lifetime(inner) if kind == "lifetime" else str(inner["expr"])

    def lifetime(self, name: str | None) -> str:
        return self.elided if name in (None, "'_") else str(name)

    def type(self, value: Json) -> str:
        match tagged(value):
            case "resolved_path", path:
                return self.path(path)
            case "generic" | "primitive", name:
                return str({"Self": self.self_type, "never": "!"}.get(name, name))
            case "tuple", types:
                return f"({', '.join(map(self.type, types))}{',' * (len(types) == 1)})"
            case "slice", element:
                return f"[{self.type(element)}]"
            case "array", array:
                return f"[{self.type(array['type'])}; {array['len']}]"
            case "borrowed_ref", reference:
                lifetime, target = self.lifetime(reference["lifetime"]), self.type(reference["type"])
                target = f"({target})" if target.startswith(("dyn ", "impl ")) else target
                prefix = f"{lifetime} ".removeprefix("'_ ") + ("mut " if reference["is_mutable"] else "")
                return f"&{prefix}{target}"
            case "impl_trait", bounds:
                return f"impl {self.bounds(bounds)}"
            case "dyn_trait", dyn:
                lifetimes = [self.lifetime(dyn["lifetime"])] if dyn["lifetime"] else []
                return "dyn " + " + ".join([*map(self.trait, dyn["traits"]), *lifetimes])
            case "function_pointer", pointer:
                call = replace(self, elided="'_").call([ty for _, ty in pointer["sig"]["inputs"]], pointer["sig"]["output"])
                return f"{binder(pointer)}fn{call}"
            case "qualified_path", path:
                owner, trait = self.type(path["self_type"]), path["trait"]
                owner = f"<{owner} as {self.path(trait)}>" if trait and trait["path"] else owner
                return f"{owner}::{path['name']}{self.arguments(path['args'])}"
        raise ValueError(f"unsupported type: {value}")

    def trait(self, bound: Json) -> str:
        return binder(bound) + "?" * (bound.get("modifier") == "maybe") + self.path(bound["trait"])

    def bounds(self, bounds: list[Json]) -> str:
        def bound(kind: str, inner: Any) -> str:
            if kind == "use":
                return f"use<{', '.join(self.lifetime(tagged(argument)[1]) for argument in inner)}>"
            return self.trait(inner) if kind == "trait_bound" else self.lifetime(inner)

        return " + ".join(bound(*tagged(each)) for each in bounds)

    def generics(self, *lists: Json, lifetime: str = "") -> tuple[str, str]:
        """The parameter list and the `where` clause that combine these generics."""
        lifetimes, others, predicates = [lifetime] if lifetime else [], [], []
        for generics in lists:
            for parameter in generics["params"]:
                name, (kind, inner) = parameter["name"], tagged(parameter["kind"])
                if kind == "lifetime":
                    lifetimes.append(f"{name}: {' + '.join(inner['outlives'])}".removesuffix(": "))
                elif kind == "const":
                    others.append(f"const {name}: {self.type(inner['type'])}")
                elif not inner["is_synthetic"]:
                    others.append(f"{name}: {self.bounds(inner['bounds'])}".removesuffix(": "))
            for kind, inner in map(tagged, generics["where_predicates"]):
                if kind == "lifetime_predicate":
                    predicates.append(f"{inner['lifetime']}: {' + '.join(inner['outlives'])}")
                else:
                    predicates.append(f"{binder(inner)}{self.type(inner['type'])}: {self.bounds(inner['bounds'])}")
        parameters = ", ".join(lifetimes + others)
        return f"<{parameters}>" if parameters else "", f" where {', '.join(predicates)}" if predicates else ""


def binder(owner: Json) -> str:
    names = [parameter["name"] for parameter in owner["generic_params"]]
    return f"for<{', '.join(names)}> " if names else ""


def parameter_names(generics: Json, with_lifetimes: bool = True) -> str:
    """The arguments that pass these generic parameters on."""
    declared = [(parameter["name"], *tagged(parameter["kind"])) for parameter in generics["params"]]
    names = [name for name, kind, inner in declared if (with_lifetimes if kind == "lifetime" else not inner.get("is_synthetic"))]
    return f"<{', '.join(names)}>" if names else ""


def wrapper(printer: Printer, path: str, function: Json, *outer_generics: Json) -> str:
    """A function with the same signature that calls the one at `path`."""
    header, inputs, output = function["header"], function["sig"]["inputs"], function["sig"]["output"]
    receiver = inputs[0][1].get("borrowed_ref") if inputs and inputs[0][0] == "self" else None
    # A free function has no `self` for the elision rules to refer to.
    lifetime = "'this" if receiver and not receiver["lifetime"] else ""
    types = [replace(printer, elided=lifetime or "'_").type(ty) for _, ty in inputs[:1]]
    types += [printer.type(ty) for _, ty in inputs[1:]]
    elided = (receiver["lifetime"] or lifetime) if receiver else "'_"
    returns = f" -> {replace(printer, elided=elided).type(output)}" if output else ""
    parameters, where = printer.generics(*outer_generics, function["generics"], lifetime=lifetime)
    names = [f"a{index}" for index in range(len(inputs))]
    turbofish = parameter_names(function["generics"], with_lifetimes=False)
    call = f"{path}{turbofish and '::'}{turbofish}({', '.join(names)}){'.await' * header['is_async']}"
    declared = ", ".join(f"{name}: {ty}" for name, ty in zip(names, types, strict=True))
    return f"{qualifiers(header)}fn f{parameters}({declared}){returns}{where} {{ {call} }}"


def qualifiers(header: Json) -> str:
    return "".join(f"{word} " for word in ["const", "async", "unsafe"] if header[f"is_{word}"])


def match_arm(printer: Printer, path: str, item: Json) -> str:
    """Matches a struct or variant, exhaustively if its users can, and checks the types of its fields."""
    kind, shape = tagged(tagged(item["inner"])[1]["kind"])
    if shape is None:
        return f"{path}{' { .. }' * ('non_exhaustive' in item['attrs'])} => {{}}"
    ids = shape if kind == "tuple" else shape["fields"]
    is_open = "non_exhaustive" in item["attrs"] or (None in ids if kind == "tuple" else shape["has_stripped_fields"])
    is_open = is_open or bool(CONFIG_STRUCT.fullmatch(path))
    fields = [printer.crate.item(field_id) for field_id in ids if field_id is not None]
    patterns = [f"{identifier(field['name'])}: f{index}" for index, field in enumerate(fields)] + [".."] * is_open
    checks = [f"let _: *mut {printer.type(field['inner']['struct_field'])} = f{index}; " for index, field in enumerate(fields)]
    return f"{path} {{ {', '.join(patterns)} }} => {{ {''.join(checks)}}}"


def identifier(name: str) -> str:
    return f"r#{name}" if name in ("type", "match", "ref", "async", "in", "mod") else name


def destructuring(printer: Printer, path: str, item: Json) -> str:
    kind, inner = tagged(item["inner"])
    if kind == "struct":
        arms = [match_arm(printer, path, item)]
    else:
        variants = map(printer.crate.item, inner["variants"])
        arms = [match_arm(printer, f"{path}::{variant['name']}", variant) for variant in variants]
        arms += ["_ => {}"] * ("non_exhaustive" in item["attrs"])
    parameters, where = printer.generics(inner["generics"])
    body = "".join(f"\n    {arm}" for arm in arms)
    return f"fn f{parameters}(value: &mut {path}{parameter_names(inner['generics'])}){where} {{ match value {{{body}\n}} }}"


def blanket_calls(printer: Printer, trait: Json) -> list[str]:
    """Calls the methods of an extension trait. Its blanket implementation leaves no room for another."""
    impls = [printer.crate.item(impl_id)["inner"]["impl"] for impl_id in trait["implementations"]]
    calls = []
    for impl in (impl for impl in impls if "generic" in impl["for"]):
        printer = replace(printer, self_type=impl["for"]["generic"])
        owner = f"<{printer.self_type} as {printer.path(impl['trait'])}>"
        methods = [item for item in map(printer.crate.item, trait["items"]) if "function" in item["inner"]]
        calls += [wrapper(printer, f"{owner}::{item['name']}", item["inner"]["function"], impl["generics"]) for item in methods]
    return calls


def implementation(printer: Printer, path: str, trait: Json) -> Iterator[str]:
    """Implements a trait twice: with every item, which checks their signatures, and with only the required ones."""
    bound = path + parameter_names(trait["generics"])
    required, provided = list[str](), list[str]()
    for item in map(printer.crate.item, trait["items"]):
        name, (kind, inner) = item["name"], tagged(item["inner"])
        if kind == "function":
            parameters, where = printer.generics(inner["generics"])
            inputs = [f"{'self' if name == 'self' else '_'}: {printer.type(ty)}" for name, ty in inner["sig"]["inputs"]]
            returns = printer.type(inner["sig"]["output"]) if inner["sig"]["output"] else "()"
            # An `impl Trait` result needs a concrete type, which the other implementation supplies.
            forwarded = f"<Inner as {bound}>::{name}({', '.join(['panic!()'] * len(inputs))})"
            body = forwarded if "impl " in returns else "panic!()"
            text = f"{qualifiers(inner['header'])}fn {name}{parameters}({', '.join(inputs)}) -> {returns}{where} {{ {body} }}"
            (provided if inner["has_body"] else required).append(text)
        elif kind == "assoc_const":
            (provided if inner["value"] else required).append(f"const {name}: {printer.type(inner['type'])} = panic!();")
        else:
            name += parameter_names(inner["generics"])
            required.append(f"type {name} = <Inner as {bound}>::{name};")
    parameters, where = printer.generics(trait["generics"])
    head = f"impl<{parameters[1:-1]}{parameters and ', '}Inner: {bound}> {bound} for Probe<Inner>"
    where = f"{where or ' where'}{where and ','} Self: {printer.bounds(trait['bounds'])}"
    for items in [required + provided, required] if provided else [required]:
        yield f"struct Probe<Inner>(Inner); {head}{where} {{" + "".join(f"\n    {item}" for item in items) + "\n}"
    if trait["is_dyn_compatible"] and not any(item.startswith("type") for item in required):
        yield f"fn f{parameters}(_: &dyn {bound}) {{}}"


def trait_bound(printer: Printer, impl: Json) -> str:
    """The implemented trait, with the values of its associated types."""
    if "'_" not in printer.self_type:
        printer = replace(printer, elided=STATIC)
    items = [printer.crate.json["index"].get(str(item_id)) for item_id in impl["items"]]
    types = [(item["name"], item["inner"]["assoc_type"]) for item in items if item and "assoc_type" in item["inner"]]
    values = ", ".join(f"{name} = {printer.type(ty['type'])}" for name, ty in types if not ty["generics"]["params"])
    trait = printer.path(impl["trait"])
    return trait if not values else f"{trait[:-1]}, {values}>" if trait.endswith(">") else f"{trait}<{values}>"


class Recording:
    """The checks for one crate. Each is a block of items in a scope of its own."""

    def __init__(self, printer: Printer) -> None:
        self.printer = printer
        self.lines: list[str] = []
        self.seen_impls: set[int] = set()

    def add(self, check: str) -> None:
        self.lines.append(f"const _: () = {{ {check} }};")

    def add_item(self, path: str, item: Json) -> None:
        printer, (kind, inner) = self.printer, tagged(item["inner"])
        with self.unless_unnameable(path):
            if kind == "function":
                self.add(wrapper(printer, path, inner))
            elif kind in ("constant", "static"):
                self.add(f"fn f() -> &'static {replace(printer, elided=STATIC).type(inner['type'])} {{ &{path} }}")
            elif kind == "type_alias":
                parameters, alias = printer.generics(inner["generics"])[0], path + parameter_names(inner["generics"])
                self.add(f"fn f{parameters}(value: *mut {alias}) -> *mut ({printer.type(inner['type'])}) {{ value }}")
            elif kind in ("struct", "enum"):
                self.add(destructuring(printer, path, item))
            elif kind == "trait":
                for check in blanket_calls(printer, inner) or implementation(printer, path, inner):
                    self.add(check)
        if kind in ("struct", "enum", "trait"):
            self.add_impls(path, inner["implementations" if kind == "trait" else "impls"])

    def add_impls(self, path: str, ids: list[int]) -> None:
        # Traits that are implemented under the same conditions share one check.
        bounds_by_head: dict[tuple[str, str, str], list[str]] = {}
        for impl_id in ids:
            impl = self.printer.crate.item(impl_id)["inner"]["impl"]
            if impl_id in self.seen_impls or impl["blanket_impl"] or impl["is_negative"]:
                continue
            self.seen_impls.add(impl_id)
            with self.unless_unnameable(f"an impl for {path}"):
                printer = replace(self.printer, self_type=self.printer.type(impl["for"]))
                if not impl["trait"]:
                    self.add_members(printer, impl)
                elif (trait := impl["trait"]["path"].rpartition("::")[2]) not in UNSTABLE_TRAITS and (path, trait) not in LOST:
                    head = (printer.self_type, *printer.generics(impl["generics"]))
                    bounds_by_head.setdefault(head, []).append(trait_bound(printer, impl))
        for (ty, parameters, where), bounds in bounds_by_head.items():
            self.add(f"fn f{parameters}(value: *mut {ty}) -> *mut (impl ?Sized + {' + '.join(bounds)}){where} {{ value }}")

    def add_members(self, printer: Printer, impl: Json) -> None:
        for item in map(printer.crate.item, impl["items"]):
            path, (kind, inner) = f"<{printer.self_type}>::{identifier(item['name'])}", tagged(item["inner"])
            with self.unless_unnameable(path):
                if item["name"] == "with_interceptor":
                    self.lines.append(f"// Not checked, because tonic's bounds are ambiguous in a free function: {path}")
                elif kind == "function":
                    self.add(wrapper(printer, path, inner, impl["generics"]))
                else:
                    parameters, where = printer.generics(impl["generics"])
                    ty = replace(printer, elided=STATIC).type(inner["type"])
                    self.add(f"const fn f{parameters}() -> {ty}{where} {{ {path} }}")

    @contextmanager
    def unless_unnameable(self, what: str) -> Iterator[None]:
        try:
            yield
        except Unnameable as name:
            self.lines.append(f"// Not checked, because {name} has no public path: {what}")


def api_checks(documentation: Path) -> Iterator[str]:
    crates = {path.stem: Crate(json.loads(path.read_text())) for path in sorted(documentation.glob("*.json"))}
    if (found := {crate.json["format_version"] for crate in crates.values()}) != {FORMAT_VERSION}:
        raise SystemExit(f"rustdoc wrote JSON format {found}; this script reads format {FORMAT_VERSION}")
    exports = {name: sorted(crate.exports(crate.item(crate.json["root"]), name)) for name, crate in crates.items()}
    exports = {name: [item for item in items if UNSTABLE_MODULE not in item[0].split("::")] for name, items in exports.items()}
    public_paths: dict[str, str] = {}
    for name, crate in crates.items():
        for path, item_id in exports[name]:
            public_paths.setdefault(crate.definition(item_id), path)
    for name, crate in crates.items():
        recording, seen = Recording(Printer(crate, public_paths)), set[int]()
        for path, item_id in exports[name]:
            recording.lines.append(f"use {path} as _;")
            if item_id not in seen and str(item_id) in crate.json["index"]:
                seen.add(item_id)
                recording.add_item(path, crate.item(item_id))
        yield from recording.lines


def document(commit: str, directory: Path) -> Path:
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=directory, check=True)
    flags = "-Zunstable-options --output-format=json --document-hidden-items"
    command = ["cargo", "doc", "--workspace", "--lib", "--no-deps", "--target-dir=target"]
    command += [f"--exclude={package}" for package in UNPUBLISHED]
    subprocess.run(command, cwd=directory, env=os.environ | {"RUSTC_BOOTSTRAP": "1", "RUSTDOCFLAGS": flags}, check=True)
    return directory / "target/doc"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("version", help="such as 0.3.0")
    parser.add_argument("revision", help="the released commit or its tag")
    parser.add_argument("--json", type=Path, metavar="DIR", help="read rustdoc's output from DIR instead of running it")
    options = parser.parse_args()
    if not released.VERSION.fullmatch(options.version):
        parser.error(f"invalid version {options.version}; expected X.Y.Z")
    if options.version in released.commits():
        parser.error(f"{options.version} is already recorded in {released.RECORDING}")
    commit = subprocess.check_output(["git", "rev-parse", f"{options.revision}^{{commit}}"], cwd=ROOT, text=True).strip()
    with tempfile.TemporaryDirectory() as directory:
        documentation = options.json or document(commit, Path(directory))
        released.append(options.version, commit, api_checks(documentation))


if __name__ == "__main__":
    main()
