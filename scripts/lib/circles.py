#!/usr/bin/env python3
"""Fails if Rust files of the repository in the current directory import each other in a circle.

A file imports another if it names one of its items by a path, in a `use` declaration or in place. A name that a module
hands on also counts for the file that defines it. A module may use those that contain it, as the parts of a type use
the type. Tests are left out, and so are the crates in `scripts`, which only tests use.
"""

import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

Name = tuple[str, ...]
# For each file, the names that it takes from each other file.
Imports = dict[str, dict[str, set[str]]]

FIX = ("Move what both sides need into the file that the other one builds on, or into a file of its own, "
       "so that the imports run in one direction.")
COMMENT_OR_LITERAL = re.compile(
    r"""//.*|/\*(?s:.*?)\*/|r(#+)"(?s:.*?)"\1|r(?<!\wr)"[^"]*"|"(?s:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)'""")
TEST_ONLY = re.compile(r"#\[cfg\(test\)\]")
BRACKET_OR_END = re.compile(r"[][(){};,]")
MODULE = re.compile(r"mod(?<!\wmod) (\w+);")
USE = re.compile(r"use(?<!\wuse) ([\w\s:{},*]+);")
PATH = re.compile(r"(?<![\w:])[a-z_]\w*+(?:::\w+)+")


@dataclass(eq=False)
class Module:
    """A file, as a module of its crate."""

    file: str
    parent: "Module | None"
    children: dict[str, "Module"] = field(default_factory=dict)
    # The paths in its `use` declarations, by the names that they get.
    uses: dict[str, Name] = field(default_factory=dict)
    paths: set[Name] = field(default_factory=set)

    def lineage(self) -> list["Module"]:
        """Returns the modules from the crate's root down to this one."""
        return [*(self.parent.lineage() if self.parent else []), self]

    def follow(self, path: Name, seen: frozenset[Name] = frozenset()) -> Iterator[tuple["Module", str]]:
        """Yields each module of the crate from which a path takes an item, with the item's name."""
        module = self
        for at, part in enumerate(path):
            if part == "crate":
                module = module.lineage()[0]
            elif part == "super" and module.parent:
                module = module.parent
            elif part in module.children:
                module = module.children[part]
            elif part != "self":
                yield module, part
                if part in module.uses and (module.file, part) not in seen:
                    yield from module.follow(module.uses[part] + path[at + 1:], seen | {(module.file, part)})
                return


def without_tests(code: str) -> str:
    """Removes the items, fields and statements that only tests have."""
    while attribute := TEST_ONLY.search(code):
        depth, end = 0, len(code)
        for mark in BRACKET_OR_END.finditer(code, attribute.end()):
            depth += (mark[0] in "[({") - (mark[0] in "])}")
            if depth < 0 or (depth == 0 and mark[0] in "};,"):
                end = mark.start() if depth < 0 else mark.end()
                break
        code = code[:attribute.start()] + code[end:]
    return code


def expand(tree: str) -> Iterator[tuple[str, Name]]:
    """Yields the paths of a `use` declaration, each after the name that it gets."""
    prefixes: list[Name] = [()]
    for text, mark in re.findall(r"([^{},]*)([{},]|$)", tree):
        written, _, alias = text.partition(" as ")
        path = prefixes[-1] + tuple(re.findall(r"[\w*]+", written))
        if mark == "{":
            prefixes.append(path)
        elif written.strip():
            path = path[:-1] if path[-1] == "self" else path
            yield alias.strip() or path[-1], path
        if mark == "}":
            prefixes.pop()


def load(file: str, parent: Module | None, sources: Mapping[str, str]) -> Iterator[Module]:
    """Yields the module of a file, and those within it."""
    code = without_tests(COMMENT_OR_LITERAL.sub("", sources[file]))
    module = Module(file, parent)
    uses = [use for tree in USE.findall(code) for use in expand(tree)]
    module.uses = dict(uses)
    module.paths = {path for _, path in uses} | {tuple(path.split("::")) for path in PATH.findall(USE.sub("", code))}
    if parent:
        parent.children[Path(file.removesuffix("/mod.rs")).stem] = module
    yield module
    directory = re.sub(r"(/(lib|main|mod))?\.rs$", "", file)
    for name in MODULE.findall(code):
        for child in (f"{directory}/{name}.rs", f"{directory}/{name}/mod.rs"):
            if child in sources:
                yield from load(child, module, sources)


def find_imports(sources: Mapping[str, str]) -> Imports:
    """Returns the imports between the files of each crate."""
    roots = [file for file in sources if file.endswith(("src/lib.rs", "src/main.rs"))]
    imports: Imports = defaultdict(lambda: defaultdict(set))
    for module in [module for root in roots for module in load(root, None, sources)]:
        lineage = module.lineage()
        for path in module.paths:
            for target, name in module.follow(path):
                if target not in lineage:
                    imports[module.file][target.file].add(name)
    return imports


def find_circles(imports: Imports) -> list[list[str]]:
    """Returns the groups of files in which each one reaches all others."""
    reached: dict[str, set[str]] = {}
    for file in imports:
        reached[file], new = set(), {file}
        while new := {target for source in new for target in imports.get(source, ())} - reached[file]:
            reached[file] |= new
    groups = {frozenset(other for other in reached[file] if file in reached.get(other, ())) for file in reached}
    return sorted(sorted(group) for group in groups if group)


def describe(sources: Mapping[str, str]) -> list[str]:
    """Returns the lines that name each circle's files and imports."""
    imports = find_imports(sources)
    lines = []
    for circle in find_circles(imports):
        lines.append(f"{len(circle)} files import each other in a circle:")
        lines += [f"  {file} -> {target}: {', '.join(sorted(imports[file][target]))}"
                  for file in circle for target in circle if target in imports[file]]
    return lines


def main() -> None:
    """Checks the files that git tracks or would track."""
    command = ["git", "ls-files", "-zco", "--exclude-standard", "*.rs", ":!scripts"]
    listing = subprocess.check_output(command, text=True)
    sources = {file: Path(file).read_text(encoding="utf-8") for file in listing.split("\0") if Path(file).is_file()}
    if lines := describe(sources):
        sys.exit("\n".join([*lines, FIX]))
    print("no Rust files import each other in a circle")


if __name__ == "__main__":
    main()
