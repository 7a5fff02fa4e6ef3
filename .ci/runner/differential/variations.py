"""A request as Java's client writes it, and the ways in which another client might write it."""

import json
import re
from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import frames

# In a list of values: the member is left out.
OMITTED = ...
# The members of a JSON header, other than the code and the fields. The first value is Java's.
ENVELOPE: dict[str, list[Any]] = {
    "flag": [0, OMITTED, "0"],
    "language": ["JAVA", OMITTED, "DOTNET", "ERLANG", "java", "ZIG", 9],
    "opaque": [1, OMITTED, -5, "7"],
    "remark": [OMITTED, None, "text"],
    "serializeTypeCurrentRPC": ["JSON", OMITTED, 0],
    "version": [frames.VERSION, OMITTED, 63, 317, 9999],
}


@dataclass
class Request:
    code: int
    fields: dict[str, Any] = field(default_factory=dict)
    # Bytes, or a value to be sent as JSON.
    body: Any = b""
    # Further values to try, by the name of a field or of a member of the body. A dictionary gives each value a label.
    values: dict[str, list[Any] | dict[str, Any]] = field(default_factory=dict)
    # The names without which the request is not valid, so that they are never left out or empty.
    required: tuple[str, ...] = ("topic", "group", "consumerGroup", "groupName", "clientId", "brokerName")
    version: int = frames.VERSION


@dataclass
class Draft:
    """A request that is being varied."""

    # The `header`, its `fields`, and the `body`.
    parts: dict[str, Any]
    # How the header and the body are written, if not as compact JSON.
    writers: dict[str, Callable[[Any], str]] = field(default_factory=dict)
    is_binary: bool = False

    @staticmethod
    def of(request: Request) -> "Draft":
        header = {"code": request.code} | {name: values[0] for name, values in ENVELOPE.items() if values[0] is not OMITTED}
        header["version"] = request.version
        fields = {name: quoted(value) for name, value in request.fields.items()}
        return Draft({"header": header, "fields": fields, "body": deepcopy(request.body)})

    def encode(self) -> bytes:
        header, fields, body = self.parts.values()
        if not isinstance(body, bytes):
            body = self.writers.get("body", compact)(body).encode()
        if self.is_binary:
            texts = {name: quoted(value) for name, value in fields.items() if value is not None}
            return frames.binary_request(header["code"], texts, body)
        return frames.pack(self.writers.get("header", compact)(header | {"extFields": fields}).encode(), body)


Variation = Callable[[Draft], None]
Path = tuple[str | int, ...]


def variations(request: Request) -> dict[str, Variation]:
    """All variations by name. In this order, any of them can be applied together."""
    found: dict[str, Variation] = {}
    original = {"fields": request.fields, "body": request.body}
    for path, value in members(original, ()):
        if path[-1] not in ("fields", *request.required):
            found |= assignments(path, usual_values(path, value))
        found |= assignments(path, request.values.get(str(path[-1]), []))
    for name, values in ENVELOPE.items():
        found |= assignments(("header", name), values[1:])
    for part, rewrites in [("fields", FIELD_REWRITES), ("body", BODY_REWRITES)]:
        found |= {f"{part}: {name}": partial(rewrite_part, part, rewrite) for name, rewrite in rewrites.items()}
    for part in ["header", "body"]:
        found |= {f"{part}: {name}": partial(choose_writer, part, writer) for name, writer in WRITERS.items()}
    # A binary header has 16 bits for the code.
    if request.code < 1 << 15:
        found["header: binary"] = choose_binary
    return found


def encode(request: Request, names: list[str]) -> bytes:
    """The frame of a request with these variations."""
    draft = Draft.of(request)
    for name, variation in (variations(request) if names else {}).items():
        if name in names:
            variation(draft)
    return draft.encode()


def members(value: Any, path: Path) -> Iterator[tuple[Path, Any]]:
    """The members of all objects in `value`, the inner ones first. Only the first item of a list is entered."""
    if isinstance(value, list) and value:
        yield from members(value[0], (*path, 0))
    elif isinstance(value, dict):
        for name, member in value.items():
            yield from members(member, (*path, name))
            yield (*path, name), member


def usual_values(path: Path, value: Any) -> list[Any]:
    """What clients send for a member that they have not set."""
    if path == ("body",):
        return [b""]
    return [OMITTED, None] if isinstance(value, list | dict) else [OMITTED, None, ""]


def assignments(path: Path, values: list[Any] | dict[str, Any]) -> dict[str, Variation]:
    labeled = values if isinstance(values, dict) else {label(value): value for value in values}
    member = ".".join(step for step in path if isinstance(step, str))
    return {f"{member}={text}": partial(assign, path, value) for text, value in labeled.items()}


def label(value: Any) -> str:
    return "omitted" if value in (OMITTED, b"") else compact(value)


def assign(path: Path, value: Any, draft: Draft) -> None:
    parent: Any = draft.parts
    for step in path[:-1]:
        parent = parent[step]
    if value is OMITTED:
        parent.pop(path[-1], None)
    else:
        parent[path[-1]] = quoted(value) if path[0] == "fields" else value


def rewrite_part(part: str, rewrite: Callable[[Any], Any], draft: Draft) -> None:
    draft.parts[part] = everywhere(rewrite, draft.parts[part])


def choose_writer(part: str, writer: Callable[[Any], str], draft: Draft) -> None:
    draft.writers[part] = writer


def choose_binary(draft: Draft) -> None:
    draft.is_binary = True


def everywhere(rewrite: Callable[[Any], Any], value: Any) -> Any:
    if isinstance(value, dict):
        value = {name: everywhere(rewrite, member) for name, member in value.items()}
    elif isinstance(value, list):
        value = [everywhere(rewrite, item) for item in value]
    return rewrite(value)


def each(kind: type, change: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return lambda value: change(value) if type(value) is kind else value


def each_text(pattern: str, change: Callable[[str], Any]) -> Callable[[Any], Any]:
    return each(str, lambda text: change(text) if re.fullmatch(pattern, text) else text)


def each_name(change: Callable[[str], str]) -> Callable[[Any], Any]:
    return each(dict, lambda entries: {change(name): value for name, value in entries.items()})


def compact(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def quoted(value: Any) -> Any:
    return compact(value) if isinstance(value, int) else value


CAPITALIZED = each_name(lambda name: name[:1].upper() + name[1:])
REVERSED = each(dict, lambda entries: dict(reversed(entries.items())))
NUMBER = r"0|[1-9]\d{0,17}"
FIELD_REWRITES = {
    "unquoted numbers": each_text(f"-1|{NUMBER}", int),
    "plus signs": each_text(NUMBER, lambda text: f"+{text}"),
    "leading zeros": each_text(NUMBER, lambda text: f"0{text}"),
    "unquoted booleans": each_text("true|false", json.loads),
    "capitalized booleans": each_text("true|false", str.title),
    "numeric booleans": each_text("true|false", lambda text: str(int(text == "true"))),
    "unknown member": each(dict, lambda entries: entries | {"OnsChannel": "ALIYUN"}),
    "reversed": REVERSED,
}
BODY_REWRITES = {
    "quoted numbers": each(int, str),
    "decimal points": each(int, float),
    "quoted booleans": each(bool, compact),
    "numeric booleans": each(bool, int),
    "lowercase constants": each_text("CONSUME_.*|CLUSTERING|BROADCASTING|POP", str.lower),
    "repeated items": each(list, lambda items: items * 2),
    "unknown member": each(dict, lambda entries: entries | {"extra": {"list": [1.5, None]}}),
    "reversed": REVERSED,
    "capitalized names": CAPITALIZED,
    "lowercase names": each_name(str.lower),
    "snake case": each_name(lambda name: re.sub("(?<=[a-z])(?=[A-Z])", "_", name).lower()),
}
WRITERS: dict[str, Callable[[Any], str]] = {
    "indented": lambda value: json.dumps(value, indent="\t").replace("\n", "\r\n"),
    "final newline": lambda value: compact(value) + "\n",
    "escapes": lambda value: json.dumps(value).replace("/", r"\/").replace("%", r"\u0025").replace("_", r"\u005F"),
    "raw separators": lambda value: compact(value).replace(r"\u0001", "\x01").replace(r"\u0002", "\x02"),
    "unquoted names": lambda value: re.sub(r'(?<=[{,])"(\w+)":', r"\1:", compact(value)),
    "final comma": lambda value: compact(value)[:-1] + ",}",
    "capitalized outer names": lambda value: compact(CAPITALIZED(value)),
}
