"""Writes the routes and wire types of the client libraries from the OpenAPI document.

`python3 clients/generate.py` writes them, and with `--check` it fails if a file is stale.
Each client has a `render.py`, with the ids of the OPERATIONS that it uses, the OUTPUT path in
its folder, and a function `render(operations, schemas) -> str`.
"""

import json
import runpy
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

CLIENTS = Path(__file__).resolve().parent
DOCUMENT = CLIENTS.parent / "docs/reference/openapi.json"
SCHEMA_PREFIX = "#/components/schemas/"


def references(node: Any) -> Iterator[str]:
    """The names of the schemas that `node` refers to."""
    if isinstance(node, str) and node.startswith(SCHEMA_PREFIX):
        yield node.removeprefix(SCHEMA_PREFIX)
    elif isinstance(node, (dict, list)):
        for child in node.values() if isinstance(node, dict) else node:
            yield from references(child)


def select(document: dict[str, Any], ids: list[str]) -> tuple[dict[str, Any], dict[str, Any]]:
    """The operations `ids`, each with its `method` and `path`, and the schemas that they need."""
    known = {
        operation["operationId"]: {**operation, "method": method.upper(), "path": path}
        for path, item in document["paths"].items()
        for method, operation in item.items()
    }
    operations = {name: known[name] for name in ids}
    schemas: dict[str, Any] = {}
    while missing := set(references([operations, schemas])) - schemas.keys():
        schemas |= {name: document["components"]["schemas"][name] for name in missing}
    return operations, dict(sorted(schemas.items()))


def main(arguments: list[str]) -> None:
    document = json.loads(DOCUMENT.read_text(encoding="utf-8"))
    named = [CLIENTS / name / "render.py" for name in arguments if name != "--check"]
    for path in named or sorted(CLIENTS.glob("*/render.py")):
        renderer = runpy.run_path(str(path))
        output = path.parent / renderer["OUTPUT"]
        text = renderer["render"](*select(document, renderer["OPERATIONS"]))
        if "--check" not in arguments:
            output.write_text(text, encoding="utf-8")
        elif output.read_text(encoding="utf-8") != text:
            sys.exit(f"{output} is stale: run clients/generate.py")


if __name__ == "__main__":
    main(sys.argv[1:])
